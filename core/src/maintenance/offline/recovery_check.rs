//! The safety check for disaster recovery. The check decides whether it is safe to start a new
//! cluster from one member's disk.
//!
//! Starting a second cluster next to a live one causes a split brain, so the check requires
//! positive evidence that the old cluster cannot be serving. A timeout, or any error other than a
//! refused connection, does not prove that a member is down.

use super::DiskSummary;
use crate::files::wal::Metadata;
use crate::primitives::types::{Index, MemberId, Revision, Term};
use crate::state::member::quorum;

/// The result of probing a member's addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Evidence {
    /// Every address refused the connection, or the operator confirmed that the member is down.
    Down,
    /// No address accepted a connection, but at least one failed without an explicit refusal, for
    /// example by timing out. The host may be gone, or may be serving behind a partition.
    Unreachable,
    /// A process accepted a connection but did not report its status.
    Listening,
    /// A server reported its status.
    Running(PeerStatus),
}

/// The status that a running server reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The server's member and cluster IDs. They differ from the expected IDs if another server now
    /// uses the address.
    pub identity: Metadata,
    /// The leader that the server reports.
    pub leader: Option<MemberId>,
    /// The term and index of the last entry in the server's Raft log.
    pub last: (Term, Index),
    /// The server's commit index.
    pub committed: Index,
    /// The revision of the server's store.
    pub revision: Revision,
}

impl PeerStatus {
    /// Creates a status from its fields.
    pub fn new(
        identity: Metadata,
        leader: Option<MemberId>,
        last: (Term, Index),
        committed: Index,
        revision: Revision,
    ) -> Self {
        Self {
            identity,
            leader,
            last,
            committed,
            revision,
        }
    }
}

/// The reason that recovery is unsafe.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The server at the given member's address is not that member. The second field holds the
    /// member ID and cluster ID that the server reported.
    Replaced(MemberId, Metadata),
    /// The cluster needs no disaster recovery, because it would have a quorum if the member being
    /// recovered simply rejoined the running voters.
    QuorumIntact {
        /// The number of running voters, counting the member being recovered if it is a voter.
        available: usize,
        /// The size of a quorum.
        quorum: usize,
    },
    /// The cluster still has a leader, which is the given member.
    HasLeader(MemberId),
    /// These members accept connections but did not report their status.
    Unidentified(Vec<MemberId>),
    /// The given member's Raft log is more up to date than the log on the disk being recovered. The
    /// tuple is the term and index of that member's last entry.
    NewerLog(MemberId, (Term, Index)),
    /// These members could not be reached, so it is unknown whether they are running.
    Unreachable(Vec<MemberId>),
}

/// Decides whether it is safe to create a new cluster from one member's disk. `summary` describes
/// that disk, and `others` holds what is known about each of the other members.
///
/// # Errors
/// Returns the reason why recovery is refused. If several reasons apply, returns the first in
/// the declaration order of `Refusal`.
pub fn check_recovery(
    summary: &DiskSummary,
    others: &[(MemberId, Evidence)],
) -> Result<(), Refusal> {
    let running: Vec<(MemberId, &PeerStatus)> = others
        .iter()
        .filter_map(|(id, evidence)| match evidence {
            Evidence::Running(status) => Some((*id, status)),
            _ => None,
        })
        .collect();
    for (id, status) in &running {
        if status.identity.cluster != summary.own.cluster || status.identity.member != *id {
            return Err(Refusal::Replaced(*id, status.identity));
        }
    }

    let voters = summary.members.iter().filter(|member| !member.is_learner);
    let quorum = quorum(voters.clone().count());
    let is_available =
        |id: MemberId| id == summary.own.member || running.iter().any(|(other, _)| *other == id);
    let available = voters.filter(|voter| is_available(voter.id)).count();
    if available >= quorum {
        return Err(Refusal::QuorumIntact { available, quorum });
    }

    // Refuse the recovery if a running member reports itself as the leader, or reports a leader
    // that is not in the member list. A report that another listed member is the leader proves
    // nothing: a learner never starts an election, so it can keep reporting a dead leader.
    let is_known =
        |id: MemberId| id == summary.own.member || others.iter().any(|(other, _)| *other == id);
    for (id, status) in &running {
        if let Some(leader) = status.leader
            && (leader == *id || !is_known(leader))
        {
            return Err(Refusal::HasLeader(leader));
        }
    }

    let members_with = |wanted: Evidence| -> Vec<MemberId> {
        let found = others.iter().filter(|(_, evidence)| *evidence == wanted);
        found.map(|(id, _)| *id).collect()
    };
    let listening = members_with(Evidence::Listening);
    if !listening.is_empty() {
        return Err(Refusal::Unidentified(listening));
    }
    if let Some((id, status)) = running.iter().max_by_key(|(_, status)| status.last)
        && status.last > (summary.last_term, summary.last)
    {
        return Err(Refusal::NewerLog(*id, status.last));
    }
    let unreachable = members_with(Evidence::Unreachable);
    if !unreachable.is_empty() {
        return Err(Refusal::Unreachable(unreachable));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::checkpoint::MemberRecord;
    use crate::primitives::types::ClusterId;

    fn identity(member: u64, cluster: u64) -> Metadata {
        Metadata {
            member: MemberId(member),
            cluster: ClusterId(cluster),
        }
    }

    /// Runs the check for member 1 of cluster 7, whose log ends at term 3, index 100. `others` is
    /// the evidence about members 2, 3 and so on.
    fn check(others: &[Evidence]) -> Result<(), Refusal> {
        let record = |id| MemberRecord {
            id: MemberId(id),
            ..MemberRecord::default()
        };
        let summary = DiskSummary {
            own: identity(1, 7),
            term: Term(3),
            committed: Index(90),
            last: Index(100),
            last_term: Term(3),
            revision: Revision(50),
            members: (1..=others.len() as u64 + 1).map(record).collect(),
        };
        let others: Vec<_> = (2..).map(MemberId).zip(others.iter().cloned()).collect();
        check_recovery(&summary, &others)
    }

    fn running(identity: Metadata, leader: Option<u64>, last: (u64, u64)) -> Evidence {
        let (leader, last) = (leader.map(MemberId), (Term(last.0), Index(last.1)));
        let status = PeerStatus::new(identity, leader, last, Index(0), Revision(0));
        Evidence::Running(status)
    }

    /// Runs the check in a cluster of five, where `second` is the evidence about member 2, and
    /// members 3, 4 and 5 are down.
    fn check_second(second: Evidence) -> Result<(), Refusal> {
        check(&[second, Evidence::Down, Evidence::Down, Evidence::Down])
    }

    #[test]
    fn only_members_that_are_known_to_be_down_count_as_lost() {
        assert_eq!(check_second(Evidence::Down), Ok(()));
        assert_eq!(
            check_second(Evidence::Listening),
            Err(Refusal::Unidentified(vec![MemberId(2)]))
        );
        assert_eq!(
            check_second(Evidence::Unreachable),
            Err(Refusal::Unreachable(vec![MemberId(2)]))
        );
    }

    #[test]
    fn cluster_with_a_quorum_is_refused() {
        let second = running(identity(2, 7), None, (3, 100));
        let intact = Refusal::QuorumIntact {
            available: 2,
            quorum: 2,
        };
        assert_eq!(check(&[second, Evidence::Down]), Err(intact));
    }

    #[test]
    fn another_cluster_or_member_at_a_known_address_is_refused() {
        for found in [identity(9, 8), identity(2, 8), identity(9, 7)] {
            assert_eq!(
                check_second(running(found, None, (1, 1))),
                Err(Refusal::Replaced(MemberId(2), found))
            );
        }
    }

    #[test]
    fn a_leader_is_refused_unless_it_is_known_to_be_down() {
        for (leader, is_refused) in [(2, true), (9, true), (3, false), (1, false)] {
            let verdict = check_second(running(identity(2, 7), Some(leader), (3, 100)));
            let refusal = is_refused.then_some(Refusal::HasLeader(MemberId(leader)));
            assert_eq!(verdict.err(), refusal, "leader {leader}");
        }
    }

    #[test]
    fn logs_are_compared_as_in_an_election() {
        for (term, index, is_newer) in [
            (3, 101, true),
            (4, 20, true),
            (3, 100, false),
            (2, 900, false),
        ] {
            let verdict = check_second(running(identity(2, 7), None, (term, index)));
            let newer = Refusal::NewerLog(MemberId(2), (Term(term), Index(index)));
            assert_eq!(verdict.err(), is_newer.then_some(newer));
        }
    }
}
