//! Finds members that disagree about the cluster, its leader, its membership or its data.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use tonic::Code;

use crate::failure::describe_cause;
use crate::health::{Examination, Finding, Member, finding, is_proxy_list, outvoted_by, unchecked};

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

/// One round of queries. A failed call yields no claim.
#[derive(Default)]
struct Round {
    claims: Vec<Claim>,
    /// The reason for each member that gave no hash.
    unhashed: BTreeMap<usize, String>,
}

/// Adds the lasting disagreements to the results of the members that are not in the majority, and
/// records whose data was not compared. `members` pairs an index into `results` with a client.
pub(super) async fn check(members: &[(usize, &Client)], results: &mut [Examination]) {
    let mut round = collect(members).await;
    let mut lasting = dissent(&round.claims);
    for _ in 1..ROUNDS {
        if !lasting.is_empty() {
            tokio::time::sleep(ROUND_INTERVAL).await;
            round = collect(members).await;
            let current = dissent(&round.claims);
            lasting.retain(|key, _| current.contains_key(key));
        }
    }
    for ((member, _), finding) in lasting {
        results[member].findings.push(finding);
    }
    for (member, _) in members {
        let gap = round
            .gap(*member)
            .map(|it| unchecked("data divergence", it));
        results[*member].unchecked.extend(gap);
    }
}

/// Reports two leaders if either serves only metrics, as without a login. [`check`] compares the
/// others.
pub(super) fn check_leaders(members: &[Member], results: &mut [Examination]) {
    let leaders: Vec<_> = (0..members.len())
        .filter(|at| results[*at].role == "leader")
        .map(|at| (at, members[at].id, results[at].state.is_ok()))
        .collect();
    for (at, id, has_status) in &leaders {
        let mut others = leaders.iter().filter(|it| it.1 != *id);
        if let Some((_, other, _)) = others.find(|it| !(it.2 && *has_status)) {
            results[*at].findings.push(finding(
                format!("possible split brain: member {other:x} is also a leader"),
                "run this check again, because a deposed leader steps down within seconds; if \
                 both remain, compare `quoratectl member list` at each endpoint",
            ));
        }
    }
}

impl Round {
    /// Returns why the data of `member` was compared with that of no other member.
    fn gap(&self, member: usize) -> Option<&str> {
        let hashes = || self.claims.iter().filter(|it| it.topic == Topic::Hash);
        let Some(own) = hashes().find(|it| it.member == member) else {
            let reason = self.unhashed.get(&member);
            return Some(reason.map_or("the member has stopped responding", String::as_str));
        };
        let is_compared = hashes().any(|it| it.member != member && it.scope == own.scope);
        (!is_compared).then_some("no other member has a hash for the same range of revisions")
    }
}

async fn collect(members: &[(usize, &Client)]) -> Round {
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
    let mut round = Round::default();
    for (((member, _), _), (claims, error)) in statuses.iter().zip(join_all(calls).await) {
        round.claims.extend(claims);
        round.unhashed.extend(error.map(|it| (*member, it)));
    }
    round
}

/// Also returns the reason if there is no claim about the hash.
async fn claims_of(
    (member, client): (usize, &Client),
    status: &pb::StatusResponse,
    revision: Option<i64>,
) -> (Vec<Claim>, Option<String>) {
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
        return (claims, Some("a learner serves no hash".to_owned()));
    }
    if let Ok(list) = client.member_list(false).await
        && !is_proxy_list(&list)
    {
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
    let Some(revision) = revision else {
        return (claims, Some("no member has a leader".to_owned()));
    };
    let reason = match client.hash_kv(revision).await {
        Ok(it) => {
            let value = format!("hash {} at revision {revision}", it.hash);
            claim(Topic::Hash, it.compact_revision, value);
            return (claims, None);
        }
        Err(error) => match error.code() {
            Code::PermissionDenied => {
                "comparing hashes needs the root role; pass --user root".to_owned()
            }
            Code::DeadlineExceeded => "the hash timed out; raise --command-timeout".to_owned(),
            _ => format!("the hash failed: {}", describe_cause(&error)),
        },
    };
    (claims, Some(reason))
}

fn dissent(claims: &[Claim]) -> BTreeMap<(usize, Topic), Finding> {
    let check = |own: &Claim| {
        let comparable = claims
            .iter()
            .filter(|it| (it.topic, it.scope) == (own.topic, own.scope));
        let other = outvoted_by(&own.value, comparable.map(|it| &it.value))?;
        Some(((own.member, own.topic), describe(own, other)))
    };
    claims.iter().filter_map(check).collect()
}

fn describe(own: &Claim, other: &str) -> Finding {
    let problem = match own.topic {
        Topic::Cluster => "members disagree about the cluster ID",
        Topic::Leader => "split brain: members disagree about the leader",
        Topic::Membership => "members disagree about the membership",
        Topic::Revision | Topic::Hash => "data divergence",
    };
    finding(
        format!(
            "{problem}: this member has {}, but another has {other}",
            own.value
        ),
        "unless this member is only cut off or catching up, save a snapshot of each side and decide \
         which is correct; then stop the wrong members, and replace them as if their disks were lost",
    )
    .needs_quorum()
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
