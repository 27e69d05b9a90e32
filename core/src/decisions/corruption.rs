//! Corruption detection: compares the members' key-value hashes by etcd's rules.
//!
//! This module only compares hashes and identifies corrupt members; it never raises an alarm. The
//! node (`node/repair/corruption.rs`) schedules the periodic checks, and the server runs the
//! initial check before the member starts.
//!
//! Two hashes are comparable only if they cover the same key-value history, which requires the same
//! revision and the same compact revision.

use std::collections::BTreeMap;
use std::fmt;

use quorate_proto::errors;

use crate::primitives::repair::Cause;
use crate::primitives::types::{MemberId, Revision};
use crate::state::member::quorum;
use crate::store::mvcc::HashKv;

/// A member's key-value hash, with the revision that the member had reached at the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberHash {
    /// The hash.
    pub hash: HashKv,
    /// The member's latest revision.
    pub newest: Revision,
}

/// The reason that a peer returned no hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerHashError {
    /// The peer has compacted the requested revision.
    Compacted,
    /// The peer has not reached the requested revision.
    FutureRevision,
    /// The peer belongs to another cluster.
    OtherCluster,
    /// The peer is unreachable or sent an invalid response.
    NoAnswer(String),
}

impl fmt::Display for PeerHashError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Compacted => errors::COMPACTED,
            Self::FutureRevision => errors::FUTURE_REV,
            Self::OtherCluster => errors::CLUSTER_ID_MISMATCH,
            Self::NoAnswer(reason) => reason,
        })
    }
}

/// A peer's response to a hash request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerHash {
    /// The peer's ID.
    pub member: MemberId,
    /// The peer's hash, or the reason that it returned none.
    pub answer: Result<MemberHash, PeerHashError>,
}

/// A result of a corruption check that should be reported to the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The affected member, or zero if no single member can be identified.
    pub member: MemberId,
    /// The problem that was found.
    pub kind: FindingKind,
}

/// The kind of corruption check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionCheck {
    /// The initial check, before the member starts.
    Start,
    /// The leader's periodic comparison of each member's hash of the whole key-value store.
    Everything,
    /// The leader's periodic check that compares the hashes that the members computed during
    /// compaction.
    Compaction,
}

/// A problem that a corruption check can detect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FindingKind {
    /// The member's hash differs from the expected hash.
    OtherHash {
        /// The check that found the mismatch.
        look: CorruptionCheck,
        /// The expected hash. In the leader's periodic check of compaction hashes, this is the hash
        /// that a majority of the members reported. In the other checks, it is the local member's
        /// hash.
        own: HashKv,
        /// The hash that differs from the expected hash.
        other: HashKv,
    },
    /// The hashes are not comparable, because the members have different compact revisions.
    OtherCompaction {
        /// The local hash.
        own: HashKv,
        /// The peer's hash.
        other: HashKv,
    },
    /// The peer returned no hash.
    Refused(PeerHashError),
    /// The local member hashed the same key-value history twice and got different results.
    OwnHashChanged {
        /// The earlier hash.
        first: HashKv,
        /// The later hash.
        second: HashKv,
    },
    /// The member is at a revision that the leader has not reached.
    AheadOfLeader {
        /// The member's revision.
        newest: Revision,
        /// The leader's revision.
        leader: Revision,
    },
    /// The member has compacted further than the leader.
    CompactedBeyondLeader {
        /// The member's compact revision.
        compacted: Revision,
        /// The leader's compact revision.
        leader: Revision,
    },
    /// The hashes differ and none has a majority, so the corrupt member cannot be identified.
    NoMajority,
}

impl FindingKind {
    /// Returns whether this finding indicates corrupt data.
    pub fn is_corruption(&self) -> bool {
        !matches!(self, Self::OtherCompaction { .. } | Self::Refused(_))
    }
}

impl fmt::Display for FindingKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherHash { look, .. } => f.write_str(match look {
                CorruptionCheck::Start => "found different hash values from remote peer",
                CorruptionCheck::Everything => "same compact revision then hashes must match",
                CorruptionCheck::Compaction => "Detected compaction hash mismatch",
            }),
            Self::OtherCompaction { .. } => {
                f.write_str("found different compact revision values from remote peer")
            }
            Self::Refused(PeerHashError::FutureRevision) => {
                f.write_str("cannot fetch hash from slow remote peer")
            }
            Self::Refused(PeerHashError::Compacted) => {
                f.write_str("cannot fetch hash from remote peer; local member is behind")
            }
            Self::Refused(PeerHashError::OtherCluster) => f.write_str(errors::PEER_CLUSTER_ID_MISMATCH),
            Self::Refused(PeerHashError::NoAnswer(_)) => f.write_str("failed hash kv request"),
            Self::OwnHashChanged { .. } => f.write_str("found hash mismatch"),
            Self::AheadOfLeader { .. } => {
                f.write_str("revision from follower must be less than or equal to leader's")
            }
            Self::CompactedBeyondLeader { .. } => {
                f.write_str("compact revision from follower must be less than or equal to leader's")
            }
            Self::NoMajority => f.write_str(
                "Detected compaction hash mismatch but cannot identify the corrupted members, so intentionally set \
                 the memberID as 0",
            ),
        }
    }
}

/// Runs the initial check, which compares the local hash with the peers' hashes. The member must
/// not start if any finding [indicates corruption](FindingKind::is_corruption).
pub fn compare_at_start(local: HashKv, peers: &[PeerHash]) -> Vec<Finding> {
    let findings = peers.iter().filter_map(|peer| {
        let look = CorruptionCheck::Start;
        let kind = match peer.answer.as_ref().map(|it| it.hash) {
            Ok(other) if other.hash == local.hash => return None,
            Ok(other) if other.compact_revision == local.compact_revision => {
                FindingKind::OtherHash {
                    look,
                    own: local,
                    other,
                }
            }
            Ok(other) => FindingKind::OtherCompaction { own: local, other },
            Err(error) => FindingKind::Refused(error.clone()),
        };
        let member = peer.member;
        Some(Finding { member, kind })
    });
    findings.collect()
}

/// Returns the reason to rejoin if a quorum of `voters` agrees on a hash that differs from `local`.
/// A single peer that disagrees proves nothing, because that peer could be the corrupt one.
pub fn find_divergence(local: HashKv, peers: &[PeerHash], voters: &[MemberId]) -> Option<Cause> {
    let from_voters = peers.iter().filter(|peer| voters.contains(&peer.member));
    let hashes = from_voters.filter_map(|peer| Some(peer.answer.as_ref().ok()?.hash));
    let differs = |other: &HashKv| {
        *other != local
            && *other
                == HashKv {
                    hash: other.hash,
                    ..local
                }
    };
    let others: Vec<_> = hashes.filter(differs).collect();
    let count = |hash: &HashKv| others.iter().filter(|other| *other == hash).count();
    let agreed = others
        .iter()
        .find(|hash| count(hash) >= quorum(voters.len()))?;
    Some(Cause::Diverged(format!(
        "this member's KV hash at revision {} is {}, but a quorum of voters has {}",
        local.hash_revision.0, local.hash, agreed.hash
    )))
}

/// The hash that the leader computes at the start of a periodic corruption check. The leader then
/// asks its peers for their hashes at the same revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InitialHash {
    /// The leader's hash.
    pub hash: HashKv,
    /// Whether healthy members are guaranteed to have equal hashes at the hashed revision (see
    /// [`crate::store::mvcc::View::is_hash_comparable_at`]). If `false`, the corruption check
    /// compares only revisions: no peer's revision or compact revision is allowed to exceed the
    /// leader's.
    pub is_telling: bool,
}

/// Runs the leader's periodic corruption check, which covers all data.
///
/// `first` and `second` are both hashes of the leader's store. The inputs were obtained in this
/// order:
///
/// 1. The leader computed `first`.
/// 2. The leader requested the hashes in `peers`, at the revision of `first`.
/// 3. The leader performed a linearizable read and then computed `second`. No healthy follower can
///    therefore have reported a revision above that of `second`.
///
/// The caller should raise an alarm for the earliest finding that indicates corruption.
pub(crate) fn compare_with_leader(
    leader: MemberId,
    first: InitialHash,
    second: MemberHash,
    peers: &[PeerHash],
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut record = |member, kind| findings.push(Finding { member, kind });
    let (first, is_comparable) = (first.hash, first.is_telling);
    let same_rows = second.hash.hash_revision == first.hash_revision
        && second.hash.compact_revision == first.compact_revision;
    if is_comparable && same_rows && second.hash.hash != first.hash {
        let second = second.hash;
        record(leader, FindingKind::OwnHashChanged { first, second });
    }
    for peer in peers {
        let other = match &peer.answer {
            Ok(other) => other,
            Err(error) => {
                record(peer.member, FindingKind::Refused(error.clone()));
                continue;
            }
        };
        let compacted = other.hash.compact_revision;
        if other.newest > second.newest {
            let (newest, leader) = (other.newest, second.newest);
            record(peer.member, FindingKind::AheadOfLeader { newest, leader });
        }
        if compacted > second.hash.compact_revision {
            let leader = second.hash.compact_revision;
            record(
                peer.member,
                FindingKind::CompactedBeyondLeader { compacted, leader },
            );
        }
        let same_rows = compacted == first.compact_revision;
        if is_comparable && same_rows && other.hash.hash != first.hash {
            let (look, own, other) = (CorruptionCheck::Everything, first, other.hash);
            record(peer.member, FindingKind::OtherHash { look, own, other });
        }
    }
    findings
}

/// The result of comparing the members' hashes of one compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompactionAgreement {
    /// Every member has a hash for this compaction, and all are equal.
    All,
    /// The available hashes are equal, but some members returned no comparable hash. The caller
    /// should check an earlier compaction next.
    Incomplete,
    /// The hashes differ. Each `Finding` names a member for which the caller should raise an alarm.
    Broken(Vec<Finding>),
}

/// Compares the hashes that the members computed while running the same compaction.
pub(crate) fn compare_compaction(
    leader: MemberId,
    own: HashKv,
    peers: &[PeerHash],
) -> CompactionAgreement {
    let mut members_by_hash: BTreeMap<u32, Vec<(MemberId, HashKv)>> = BTreeMap::new();
    members_by_hash.insert(own.hash, vec![(leader, own)]);
    let mut comparable = 0;
    for peer in peers {
        if let Ok(MemberHash { hash, .. }) = &peer.answer
            && hash.compact_revision == own.compact_revision
        {
            comparable += 1;
            let equal = members_by_hash.entry(hash.hash).or_default();
            equal.push((peer.member, *hash));
        }
    }
    if members_by_hash.len() == 1 {
        return if comparable == peers.len() {
            CompactionAgreement::All
        } else {
            CompactionAgreement::Incomplete
        };
    }
    let is_majority = |members: &Vec<_>| members.len() >= quorum(peers.len() + 1);
    let majority = members_by_hash
        .extract_if(.., |_, it| is_majority(it))
        .next();
    let Some((_, majority)) = majority else {
        let (member, kind) = (MemberId(0), FindingKind::NoMajority);
        return CompactionAgreement::Broken(vec![Finding { member, kind }]);
    };
    let (look, (_, own)) = (CorruptionCheck::Compaction, majority[0]);
    let minority = members_by_hash.into_values().flatten();
    let findings = minority.map(|(member, other)| Finding {
        member,
        kind: FindingKind::OtherHash { look, own, other },
    });
    CompactionAgreement::Broken(findings.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(hash: u32, revision: i64, compacted: i64) -> HashKv {
        HashKv {
            hash,
            compact_revision: Revision(compacted),
            hash_revision: Revision(revision),
        }
    }

    fn peer(member: u64, newest: i64, hash: HashKv) -> PeerHash {
        let newest = Revision(newest);
        PeerHash {
            member: MemberId(member),
            answer: Ok(MemberHash { hash, newest }),
        }
    }

    fn failed_peer(member: u64, error: PeerHashError) -> PeerHash {
        PeerHash {
            member: MemberId(member),
            answer: Err(error),
        }
    }

    fn corrupt_members(findings: &[Finding]) -> Vec<u64> {
        let corrupt = findings.iter().filter(|it| it.kind.is_corruption());
        corrupt.map(|finding| finding.member.0).collect()
    }

    #[test]
    fn initial_check_fails_only_on_a_comparable_hash_mismatch() {
        let own = hash(1, 10, -1);
        let peers = [
            peer(2, 12, hash(1, 10, -1)),
            peer(3, 12, hash(9, 10, 5)),
            failed_peer(4, PeerHashError::FutureRevision),
            failed_peer(5, PeerHashError::Compacted),
            failed_peer(6, PeerHashError::OtherCluster),
            failed_peer(7, PeerHashError::NoAnswer("refused".into())),
        ];
        let findings = compare_at_start(own, &peers);
        assert!(corrupt_members(&findings).is_empty());
        assert_eq!(
            findings.len(),
            5,
            "every peer but the matching one has a finding"
        );
        assert_eq!(
            corrupt_members(&compare_at_start(own, &[peer(2, 12, hash(2, 10, -1))])),
            [2]
        );
    }

    #[test]
    fn periodic_check_flags_diverging_peers_and_a_changed_own_hash() {
        let leader = MemberId(1);
        let first = InitialHash {
            hash: hash(1, 10, 4),
            is_telling: true,
        };
        let later = MemberHash {
            hash: hash(3, 12, 4),
            newest: Revision(12),
        };
        let check = |second, peers: &[PeerHash]| {
            corrupt_members(&compare_with_leader(leader, first, second, peers))
        };
        let equal = peer(2, 12, hash(1, 10, 4));
        assert!(check(later, std::slice::from_ref(&equal)).is_empty());
        assert_eq!(check(later, &[equal, peer(3, 10, hash(2, 10, 4))]), [3]);
        let elsewhere = peer(3, 10, hash(2, 10, 3));
        assert!(
            check(later, &[elsewhere]).is_empty(),
            "hashes with different compact revisions are not compared"
        );
        assert_eq!(
            check(later, &[peer(3, 13, hash(1, 10, 4))]),
            [3],
            "the peer's revision is ahead of the leader's"
        );
        assert_eq!(
            check(later, &[peer(3, 12, hash(5, 10, 6))]),
            [3],
            "the peer has compacted further than the leader"
        );
        let again = MemberHash {
            hash: hash(2, 10, 4),
            newest: Revision(10),
        };
        assert_eq!(check(again, &[]), [1]);
        assert!(check(later, &[failed_peer(2, PeerHashError::Compacted)]).is_empty());
    }

    #[test]
    fn revisions_are_checked_even_if_hashes_are_not_comparable() {
        let first = InitialHash {
            hash: hash(1, 10, 4),
            is_telling: false,
        };
        let second = MemberHash {
            hash: hash(2, 10, 4),
            newest: Revision(10),
        };
        let check =
            |peer| corrupt_members(&compare_with_leader(MemberId(1), first, second, &[peer]));
        assert!(
            check(peer(2, 10, hash(3, 10, 4))).is_empty(),
            "hashes are not compared"
        );
        assert_eq!(
            check(peer(3, 11, hash(1, 10, 4))),
            [3],
            "the peer's revision is ahead of the leader's"
        );
        assert_eq!(
            check(peer(3, 10, hash(1, 10, 5))),
            [3],
            "the peer has compacted further than the leader"
        );
    }

    #[test]
    fn compaction_is_verified_only_when_all_members_have_its_hash() {
        let (own, leader) = (hash(1, 10, 4), MemberId(1));
        let check = |peers: &[PeerHash]| compare_compaction(leader, own, peers);
        let equal = peer(2, 12, own);
        assert_eq!(
            check(&[equal.clone(), peer(3, 12, own)]),
            CompactionAgreement::All
        );
        assert_eq!(
            check(&[equal.clone(), failed_peer(3, PeerHashError::FutureRevision)]),
            CompactionAgreement::Incomplete
        );
        assert_eq!(
            check(&[equal, peer(3, 12, hash(7, 10, 5))]),
            CompactionAgreement::Incomplete,
            "a hash with a different compact revision counts as missing"
        );
    }

    #[test]
    fn compaction_check_blames_the_minority_even_if_it_is_the_leader() {
        let own = hash(1, 10, 4);
        let wrong = |peers: &[PeerHash]| match compare_compaction(MemberId(1), own, peers) {
            CompactionAgreement::Broken(findings) => corrupt_members(&findings),
            other => panic!("{other:?}"),
        };
        let other = hash(2, 10, 4);
        assert_eq!(wrong(&[peer(2, 12, own), peer(3, 12, other)]), [3]);
        assert_eq!(wrong(&[peer(2, 12, other), peer(3, 12, other)]), [1]);
        assert_eq!(
            wrong(&[peer(2, 12, other)]),
            [0],
            "two members that disagree have no majority"
        );
        let unreachable = failed_peer(3, PeerHashError::NoAnswer("down".into()));
        assert_eq!(
            wrong(&[peer(2, 12, other), unreachable]),
            [0],
            "no hash has a majority of the three members"
        );
    }
}
