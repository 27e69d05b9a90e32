//! Derives the cluster membership and its quorums from the committed Raft log. Checks that each
//! member reports the membership that the log implies at that member's applied index.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use prost::Message as _;
use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};

use super::{Checked, Facts, show};

/// The cluster membership at one log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The voting members.
    pub voters: BTreeSet<MemberId>,
    /// The non-voting members.
    pub learners: BTreeSet<MemberId>,
    removed: BTreeSet<MemberId>,
}

/// The cluster membership after each log entry that changed it.
#[derive(Debug)]
pub struct MembershipHistory(BTreeMap<u64, Members>);

impl Members {
    /// Creates a membership with these voters and learners, and no removed members.
    pub fn new(voters: BTreeSet<MemberId>, learners: BTreeSet<MemberId>) -> Self {
        Self {
            voters,
            learners,
            removed: BTreeSet::new(),
        }
    }

    /// Returns the membership after `change`, or `None` if the change has no effect. For example,
    /// adding a member has no effect if it was removed earlier or is already a voter.
    fn after_change(&self, change: &ConfChange) -> Option<Self> {
        let member = MemberId(change.node_id);
        let mut after = self.clone();
        let changes = match ConfChangeType::try_from(change.r#type).ok()? {
            ConfChangeType::ConfChangeAddNode => {
                let is_new = !self.removed.contains(&member) && after.voters.insert(member);
                after.learners.remove(&member);
                is_new
            }
            ConfChangeType::ConfChangeAddLearnerNode => {
                let is_known = self.removed.contains(&member) || self.voters.contains(&member);
                !is_known && after.learners.insert(member)
            }
            ConfChangeType::ConfChangeRemoveNode => {
                let was_member = after.voters.remove(&member) | after.learners.remove(&member);
                was_member && after.removed.insert(member)
            }
            ConfChangeType::ConfChangeUpdateNode => false,
        };
        changes.then_some(after)
    }

    /// Returns the IDs of the members that have been removed, ascending.
    pub(crate) fn removed(&self) -> impl Iterator<Item = MemberId> {
        self.removed.iter().copied()
    }

    pub(crate) fn contains(&self, member: MemberId) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }

    /// Returns whether `holds` is true for a majority of the voters.
    pub(crate) fn have_quorum(&self, holds: impl Fn(MemberId) -> bool) -> bool {
        2 * self.voters.iter().filter(|voter| holds(**voter)).count() > self.voters.len()
    }
}

/// Returns the membership change in a committed entry, if it holds one.
pub(super) fn conf_change_of(entry: &Entry) -> Option<ConfChange> {
    let is_change = entry.kind() == Ok(EntryType::EntryConfChange);
    is_change.then(|| ConfChange::decode(entry.payload()).expect("the conf change is valid"))
}

impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [voters, learners] =
            [&self.voters, &self.learners].map(|ids| show::members(ids.iter().copied()));
        write!(f, "voters {voters} and learners {learners}")
    }
}

impl MembershipHistory {
    /// Creates the history of a cluster whose initial members are `voters`.
    pub fn new(voters: &[MemberId]) -> Self {
        let initial = Members::new(voters.iter().copied().collect(), BTreeSet::new());
        Self(BTreeMap::from([(0, initial)]))
    }

    /// Updates the membership with the next committed Raft entry. Returns whether the entry changed
    /// the voters or learners.
    pub fn push(&mut self, entry: &Entry) -> bool {
        let Some(change) = conf_change_of(entry) else {
            return false;
        };
        let after = self.last().after_change(&change);
        let changes = after.is_some();
        self.0.extend(after.map(|after| (entry.index, after)));
        changes
    }

    /// Returns the number of membership changes so far.
    pub fn changes(&self) -> usize {
        self.0.len() - 1
    }

    /// Returns the current membership.
    pub fn last(&self) -> &Members {
        self.at(u64::MAX)
    }

    /// Returns the membership after the entry at `index`.
    pub fn at(&self, index: u64) -> &Members {
        let found = self.0.range(..=index).next_back();
        found.expect("index 0 holds the initial members").1
    }

    /// Returns the membership after the entry at `index`, followed by every later membership.
    pub fn since(&self, index: u64) -> impl Iterator<Item = &Members> {
        let later = self.0.range(index + 1..).map(|(_, members)| members);
        std::iter::once(self.at(index)).chain(later)
    }

    /// Returns the membership that a member should report at applied index `applied`.
    ///
    /// The result differs from [`Self::at`] only at the start of the Raft log. The first entries
    /// add the initial members one at a time, in ID order. A member that joins later receives those
    /// entries from the leader, so for a while it might know only some of the initial members.
    pub(crate) fn known_at(&self, applied: u64) -> Members {
        let initial = &self.at(0).voters;
        let applied_count = usize::try_from(applied).unwrap_or(usize::MAX);
        if !(1..initial.len()).contains(&applied_count) {
            return self.at(applied).clone();
        }
        let voters = initial.iter().take(applied_count).copied();
        Members::new(voters.collect(), BTreeSet::new())
    }

    /// Checks the member list that `member` reports at applied index `applied`.
    pub fn check(
        &self,
        facts: &mut Facts,
        member: MemberId,
        applied: u64,
        found: &Members,
    ) -> Checked {
        let expected = self.known_at(applied);
        let is_same = found.voters == expected.voters && found.learners == expected.learners;
        facts.check("raft.members", is_same, || {
            format!(
                "{} has the wrong member list at index {applied}: {found}, but the committed log \
                 gives {expected}",
                show::member(member)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::check::fixtures::*;

    fn change(index: u64, kind: ConfChangeType, member: u64) -> Entry {
        let change = ConfChange::new(0, kind, member, Default::default());
        Entry::conf_change(1, index, &change)
    }

    #[test]
    fn membership_follows_the_log_and_mismatches_are_detected() {
        use ConfChangeType::{ConfChangeAddLearnerNode, ConfChangeAddNode, ConfChangeRemoveNode};
        let mut history = MembershipHistory::new(&[A, B, C]);
        for entry in [
            change(4, ConfChangeRemoveNode, 3),
            change(5, ConfChangeAddNode, 3),
            change(6, ConfChangeAddLearnerNode, 4),
            change(8, ConfChangeAddNode, 4),
        ] {
            history.push(&entry);
        }
        let voters = |index| {
            let ids = history.at(index).voters.iter().map(|member| member.0);
            ids.collect::<Vec<_>>()
        };
        assert_eq!(voters(3), [1, 2, 3]);
        assert_eq!(voters(5), [1, 2]);
        assert_eq!(voters(7), [1, 2]);
        assert_eq!(voters(9), [1, 2, 4]);
        assert_eq!(history.at(7).learners, BTreeSet::from([MemberId(4)]));
        assert_eq!(history.since(5).count(), 3);
        let mut facts = Facts::new();
        let found = history.at(7).clone();
        history.check(&mut facts, A, 7, &found).unwrap();
        let wrong = history.check(&mut facts, A, 8, &found);
        assert_eq!(violated(wrong), "raft.members");
        assert!(found.have_quorum(|member| member.0 <= 2));
        assert!(!found.have_quorum(|member| member.0 != 2));

        let partial = Members::new([A, B].into(), BTreeSet::new());
        history.check(&mut facts, MemberId(4), 2, &partial).unwrap();
        assert!(history.check(&mut facts, MemberId(4), 3, &partial).is_err());
        assert!(history.check(&mut facts, MemberId(4), 1, &partial).is_err());
    }
}
