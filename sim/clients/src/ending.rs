//! The end of a run: all is healed, clients have ended, and members must come to rest and be equal.

use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_sim::check::Violation;
use quorate_sim::check::linearizability::{self, Read};
use tokio::time::{Instant, sleep};

use crate::judge::{Judge, MISSED_EVENT};
use crate::witness::Witness;

/// How long members may take.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// When everything must be as it should be.
    pub deadline: Instant,
    /// Between two looks at what has not settled yet.
    pub look: Duration,
    /// For so long nothing may have changed.
    pub rest: Duration,
}

/// A member, with a client of it alone.
#[derive(Debug)]
pub struct Asked {
    /// What people call it.
    pub name: String,
    /// The client.
    pub client: Client,
}

impl Patience {
    /// A violation if it has ended.
    pub fn check(&self, what: impl FnOnce() -> String) -> Result<(), Violation> {
        if Instant::now() < self.deadline {
            return Ok(());
        }
        Err(Violation::new("converge.live", what()))
    }
}

/// Waits until every member takes a write, then until all have applied the same and no lease is left. Gives the index.
pub async fn settle(members: &[Asked], patience: &Patience) -> Result<u64, Violation> {
    for Asked { name, client } in members {
        loop {
            let put = pb::PutRequest {
                key: Bytes::from_static(b"settled"),
                value: Bytes::from(name.clone()),
                ..pb::PutRequest::default()
            };
            match client.put(put).await {
                Ok(_) => break,
                Err(error) => {
                    patience.check(|| {
                        format!(
                            "{name} still does not accept writes after all faults healed: {error}"
                        )
                    })?;
                    sleep(patience.look).await;
                }
            }
        }
    }
    let mut before = Vec::new();
    loop {
        let mut seen = Vec::new();
        for Asked { client, .. } in members {
            if let (Ok(status), Ok(leases)) = (client.status().await, client.lease_leases().await) {
                let leases = leases.leases.len();
                seen.push((status.raft_index, status.raft_applied_index, leases));
            }
        }
        let first = seen.first().copied();
        let at_rest = |one: &(u64, u64, usize)| Some(*one) == first && one.0 == one.1 && one.2 == 0;
        let all_equal = seen.len() == members.len() && seen.iter().all(at_rest);
        // Twice the same, with all calls at an end in between.
        if all_equal && before == seen {
            return Ok(first.map_or(0, |(_, applied, _)| applied));
        }
        patience.check(|| {
            let states = seen.iter().map(|(committed, applied, leases)| {
                format!("committed {committed}, applied {applied}, {leases} leases")
            });
            format!(
                "the members did not converge on one applied index with no leases left; \
                 {} of {} responded: {}",
                seen.len(),
                members.len(),
                states.collect::<Vec<_>>().join("; ")
            )
        })?;
        before = seen;
        sleep(patience.rest).await;
    }
}

/// The last index that any member has committed.
pub async fn newest_index(members: &[Asked]) -> u64 {
    let mut newest = 0;
    for Asked { client, .. } in members {
        let index = client.status().await.map_or(0, |status| status.raft_index);
        newest = newest.max(index);
    }
    newest
}

/// Judges what members hold at the end and what clients saw.
pub async fn judge(
    judge: &mut Judge,
    members: &[Asked],
    witness: &Witness,
    patience: &Patience,
) -> Result<(), Violation> {
    let newest = judge.ledger.model().revision();
    for Asked { name, client } in members {
        let asked =
            |error: ClientError| Violation::new("converge.live", format!("{name}: {error}"));
        let everything = pb::RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            serializable: true,
            ..pb::RangeRequest::default()
        };
        let mut response = client.range(everything.clone()).await.map_err(asked)?;
        let header = response.header.take().unwrap_or_default();
        response.header = Some(pb::ResponseHeader {
            revision: header.revision,
            ..pb::ResponseHeader::default()
        });
        let read = Read {
            request: &everything,
            result: &Ok(response),
            revision: header.revision,
            compacted: -1,
        };
        let facts = &mut judge.facts;
        linearizability::on_read(facts, "converge.equal", &judge.ledger, &read, newest)?;
        let leases = client.lease_leases().await.map_err(asked)?;
        let mut listed: Vec<_> = leases.leases.iter().map(|lease| lease.id).collect();
        listed.sort_unstable();
        let expected: Vec<_> = judge.ledger.model().leases().collect();
        judge
            .facts
            .expect("converge.equal", listed == expected, || {
                format!("{name} lists the leases {listed:?}, but the Raft log implies {expected:?}")
            })?;
    }
    compare_hashes(judge, members, patience).await?;
    loop {
        let history = witness.history().clone();
        match judge.judge(&history) {
            // A watcher may need a moment to connect again.
            Err(violation)
                if violation.property == "watch.delivery"
                    && violation.detail.starts_with(MISSED_EVENT)
                    && Instant::now() < patience.deadline =>
            {
                sleep(patience.look * 10).await;
            }
            judged => return judged,
        }
    }
}

/// `HashKV` of all members must be the same, once all have done a compaction's work.
async fn compare_hashes(
    judge: &mut Judge,
    members: &[Asked],
    patience: &Patience,
) -> Result<(), Violation> {
    loop {
        let mut hashes = Vec::new();
        for Asked { name, client } in members {
            let hash = client.hash_kv(0).await;
            let hash =
                hash.map_err(|error| Violation::new("converge.live", format!("{name}: {error}")))?;
            hashes.push((hash.hash, hash.compact_revision, hash.hash_revision));
        }
        let all_equal = hashes.iter().all(|hash| *hash == hashes[0]);
        let are_comparable = hashes.iter().all(|hash| hash.1 == hashes[0].1);
        if are_comparable || Instant::now() >= patience.deadline {
            return judge.facts.expect("converge.equal", all_equal, || {
                let hashes: Vec<_> = members
                    .iter()
                    .zip(&hashes)
                    .map(|(Asked { name, .. }, (hash, compacted, revision))| {
                        format!(
                            "{name} has {hash:08x} at revision {revision}, compacted at {compacted}"
                        )
                    })
                    .collect();
                format!("HashKV differs between members: {}", hashes.join("; "))
            });
        }
        sleep(patience.look).await;
    }
}
