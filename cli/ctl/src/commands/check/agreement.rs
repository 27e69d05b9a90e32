//! Finds members that disagree about the cluster, its leader, its membership or its data.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;

use crate::health::diagnosis::{Finding, finding};

/// Members disagree briefly during an election or a change, so a disagreement must last this many
/// rounds.
const ROUNDS: usize = 3;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// A subject on which all members must agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Cluster,
    Leader,
    Membership,
    Revision,
    Hash,
}

/// One member's value for a topic. Only claims with the same `scope` are comparable.
#[derive(Debug)]
struct Claim {
    member: usize,
    topic: Topic,
    scope: i64,
    value: String,
}

/// Returns the lasting disagreements, each with the index of a member that is not in the majority.
pub(super) async fn check(members: &[(usize, &Client)]) -> Vec<(usize, Finding)> {
    if members.len() < 2 {
        return Vec::new();
    }
    let mut lasting = dissent(&collect(members).await);
    for _ in 1..ROUNDS {
        if !lasting.is_empty() {
            tokio::time::sleep(ROUND_INTERVAL).await;
            let current = dissent(&collect(members).await);
            lasting.retain(|key, _| current.contains_key(key));
        }
    }
    lasting
        .into_iter()
        .map(|((member, _), it)| (member, it))
        .collect()
}

/// Queries all members. A failed call yields no claim.
async fn collect(members: &[(usize, &Client)]) -> Vec<Claim> {
    let statuses = join_all(members.iter().map(|(_, client)| client.status())).await;
    let statuses: Vec<_> = members
        .iter()
        .zip(statuses)
        .filter_map(|(it, status)| Some((*it, status.ok()?)))
        .collect();
    // Learners serve no hashes, and a member without a leader can be behind the others' compaction.
    let current = statuses
        .iter()
        .filter(|(_, it)| !it.is_learner && it.leader != 0);
    let revision = current
        .filter_map(|(_, it)| Some(it.header?.revision))
        .min();
    let calls = statuses
        .iter()
        .map(|(member, status)| claims_of(*member, status, revision));
    join_all(calls).await.into_iter().flatten().collect()
}

async fn claims_of(
    (member, client): (usize, &Client),
    status: &pb::StatusResponse,
    revision: Option<i64>,
) -> Vec<Claim> {
    let mut claims = Vec::new();
    let mut claim = |topic, scope, value| {
        claims.push(Claim {
            member,
            topic,
            scope,
            value,
        })
    };
    let (header, applied) = (status.header.unwrap_or_default(), status.raft_applied_index);
    claim(Topic::Cluster, 0, format!("{:x}", header.cluster_id));
    claim(
        Topic::Revision,
        applied.cast_signed(),
        format!("revision {} at Raft index {applied}", header.revision),
    );
    if status.leader != 0 {
        claim(Topic::Leader, 0, format!("{:x}", status.leader));
    }
    if status.is_learner {
        return claims;
    }
    if let Ok(list) = client.member_list(false).await {
        let describe = |it: &pb::Member| {
            format!(
                "{:x}{}",
                it.id,
                if it.is_learner { " (learner)" } else { "" }
            )
        };
        let mut ids: Vec<_> = list.members.iter().map(describe).collect();
        ids.sort_unstable();
        claim(Topic::Membership, 0, format!("[{}]", ids.join(", ")));
    }
    if let Some(revision) = revision
        && let Ok(it) = client.hash_kv(revision).await
    {
        claim(
            Topic::Hash,
            it.compact_revision,
            format!("hash {} at revision {revision}", it.hash),
        );
    }
    claims
}

fn dissent(claims: &[Claim]) -> BTreeMap<(usize, Topic), Finding> {
    let check = |own: &Claim| {
        let comparable = claims
            .iter()
            .filter(|it| (it.topic, it.scope) == (own.topic, own.scope));
        let (equal, others): (Vec<_>, Vec<_>) = comparable.partition(|it| it.value == own.value);
        let other = others.first().filter(|_| others.len() >= equal.len())?;
        Some(((own.member, own.topic), describe(own, other)))
    };
    claims.iter().filter_map(check).collect()
}

fn describe(own: &Claim, other: &Claim) -> Finding {
    let problem = match own.topic {
        Topic::Cluster => "members disagree about the cluster ID",
        Topic::Leader => "split brain: members disagree about the leader",
        Topic::Membership => "members disagree about the membership",
        Topic::Revision | Topic::Hash => "data divergence",
    };
    finding(
        format!(
            "{problem}: this member has {}, but another has {}",
            own.value, other.value
        ),
        "unless this member is only cut off or catching up, save a snapshot of each side and decide \
         which is correct; then stop the wrong members, and replace them as if their disks were lost",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blamed(values: &[(i64, &str)]) -> Vec<usize> {
        let claim = |(member, (scope, value)): (usize, &(i64, &str))| Claim {
            member,
            topic: Topic::Hash,
            scope: *scope,
            value: value.to_string(),
        };
        let claims: Vec<_> = values.iter().enumerate().map(claim).collect();
        dissent(&claims).into_keys().map(|it| it.0).collect()
    }

    #[test]
    fn the_minority_is_blamed_and_both_sides_of_a_tie() {
        assert_eq!(blamed(&[(0, "a"), (0, "b"), (0, "a")]), [1]);
        assert_eq!(blamed(&[(0, "a"), (0, "b")]), [0, 1]);
        assert!(blamed(&[(0, "a"), (0, "a"), (7, "b")]).is_empty());
    }
}
