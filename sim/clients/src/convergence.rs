//! Final checks of a run. After faults heal and clients stop, all members must accept writes and
//! converge on the same state.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_sim::engine::check::linearizability::{self, Read};
use quorate_sim::engine::check::symptoms::Symptom;
use quorate_sim::engine::check::{Checked, Violation};
use tokio::time::{Instant, sleep};

use crate::checker::{LogChecker, only_revision};
use crate::recorder::HistoryRecorder;

/// The deadline and polling intervals for the final checks.
#[derive(Clone, Copy, Debug)]
pub struct ConvergenceTimeouts {
    /// The time by which all members must have converged.
    pub deadline: Instant,
    /// The interval between retries of a request or check that has not succeeded yet.
    pub look: Duration,
    /// How long the members' commit and applied indexes must stay unchanged before the cluster
    /// counts as converged.
    pub rest: Duration,
}

/// A member's name and a client that connects only to that member.
#[derive(Debug)]
pub struct MemberClient {
    /// The member's name in failure reports.
    pub name: String,
    /// A client whose only endpoint is this member.
    pub client: Client,
}

impl ConvergenceTimeouts {
    /// Fails if the deadline has passed. The error is a violation of the liveness property
    /// `converge.live`, with the message that `describe` returns.
    pub fn check(&self, describe: impl FnOnce() -> String) -> Checked {
        if Instant::now() < self.deadline {
            return Ok(());
        }
        Err(Violation::new("converge.live", describe()))
    }
}

/// Returns a member's commit index, its applied index and its number of leases.
async fn progress_of(client: &Client) -> Option<(u64, u64, usize)> {
    let status = client.status().await.ok()?;
    let leases = client.lease_leases().await.ok()?.leases.len();
    Some((status.raft_index, status.raft_applied_index, leases))
}

/// Waits until every member accepts a write, all members have the same applied index, and no lease
/// remains. Returns the applied index.
pub async fn wait_for_convergence(
    members: &[MemberClient],
    timeouts: &ConvergenceTimeouts,
) -> Checked<u64> {
    for MemberClient { name, client } in members {
        loop {
            let put = pb::PutRequest {
                key: Bytes::from_static(b"settled"),
                value: Bytes::from(name.clone()),
                ..pb::PutRequest::default()
            };
            match client.put(put).await {
                Ok(_) => break,
                Err(error) => {
                    timeouts.check(|| {
                        format!(
                            "{name} still does not accept writes after all faults healed: {error}"
                        )
                    })?;
                    sleep(timeouts.look).await;
                }
            }
        }
    }
    let mut previous = Vec::new();
    loop {
        // One after another, slow calls would outlast a token, and each login is a Raft entry.
        let polls = join_all(members.iter().map(|it| progress_of(&it.client))).await;
        let progress: Vec<_> = polls.into_iter().flatten().collect();
        let first = progress.first().copied();
        let is_converged = |member: &(u64, u64, usize)| {
            Some(*member) == first && member.0 == member.1 && member.2 == 0
        };
        let all_equal = progress.len() == members.len() && progress.iter().all(is_converged);
        // Requests that are still in flight could change the members' state. To give them time to
        // finish, require the same state in two consecutive polls.
        if all_equal && previous == progress {
            return Ok(first.map_or(0, |(_, applied, _)| applied));
        }
        timeouts.check(|| {
            let states = progress.iter().map(|(committed, applied, leases)| {
                format!("committed {committed}, applied {applied}, {leases} leases")
            });
            format!(
                "the members did not converge on one applied index with no leases left; \
                 {} of {} responded: {}",
                progress.len(),
                members.len(),
                states.collect::<Vec<_>>().join("; ")
            )
        })?;
        previous = progress;
        sleep(timeouts.rest).await;
    }
}

/// Returns the highest commit index that any member reports.
pub async fn max_commit_index(members: &[MemberClient]) -> u64 {
    let mut newest = 0;
    for MemberClient { client, .. } in members {
        let index = client.status().await.map_or(0, |status| status.raft_index);
        newest = newest.max(index);
    }
    newest
}

/// Checks that each member's final keys and leases match the reference model, and that all members
/// return the same `HashKV`. Then checks the recorded client history.
pub async fn check_final_state(
    checker: &mut LogChecker,
    members: &[MemberClient],
    recorder: &HistoryRecorder,
    timeouts: &ConvergenceTimeouts,
) -> Checked {
    let newest = checker.ledger.model().revision();
    for MemberClient { name, client } in members {
        let unavailable =
            |error: ClientError| Violation::new("converge.live", format!("{name}: {error}"));
        let everything = pb::RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            serializable: true,
            ..pb::RangeRequest::default()
        };
        let mut response = client
            .range(everything.clone())
            .await
            .map_err(unavailable)?;
        let header = response.header.take().unwrap_or_default();
        response.header = Some(only_revision(&header));
        let read = Read {
            request: &everything,
            result: &Ok(response),
            revision: header.revision,
            compacted: -1,
        };
        let facts = &mut checker.facts;
        linearizability::check_range(facts, "converge.equal", &checker.ledger, &read, newest)?;
        let leases = client.lease_leases().await.map_err(unavailable)?;
        let mut listed: Vec<_> = leases.leases.iter().map(|lease| lease.id).collect();
        listed.sort_unstable();
        let expected: Vec<_> = checker.ledger.model().leases().collect();
        checker
            .facts
            .check(Symptom::WrongLeaseList, listed == expected, || {
                format!("{name} lists the leases {listed:?}, but the Raft log implies {expected:?}")
            })?;
    }
    compare_hashes(checker, members, timeouts).await?;
    loop {
        let history = recorder.history().clone();
        match checker.check(&history) {
            // A watch client has not received an event yet. The client may be reconnecting, so
            // check again until the deadline.
            Err(violation)
                if violation.diagnosis.symptom == Symptom::UndeliveredEvent
                    && Instant::now() < timeouts.deadline =>
            {
                sleep(timeouts.look * 10).await;
            }
            result => return result,
        }
    }
}

/// Checks that all members return the same `HashKV`, after waiting for their compact revisions to
/// match.
async fn compare_hashes(
    checker: &mut LogChecker,
    members: &[MemberClient],
    timeouts: &ConvergenceTimeouts,
) -> Checked {
    loop {
        let mut hashes = Vec::new();
        for MemberClient { name, client } in members {
            let hash = client.hash_kv(0).await;
            let hash =
                hash.map_err(|error| Violation::new("converge.live", format!("{name}: {error}")))?;
            hashes.push((hash.hash, hash.compact_revision, hash.hash_revision));
        }
        let all_equal = hashes.iter().all(|hash| *hash == hashes[0]);
        let are_comparable = hashes.iter().all(|hash| hash.1 == hashes[0].1);
        if are_comparable || Instant::now() >= timeouts.deadline {
            return checker.facts.check("converge.equal", all_equal, || {
                let hashes: Vec<_> = members
                    .iter()
                    .zip(&hashes)
                    .map(|(MemberClient { name, .. }, (hash, compacted, revision))| {
                        format!(
                            "{name} has {hash:08x} at revision {revision}, compacted at {compacted}"
                        )
                    })
                    .collect();
                format!("HashKV differs between members: {}", hashes.join("; "))
            });
        }
        sleep(timeouts.look).await;
    }
}
