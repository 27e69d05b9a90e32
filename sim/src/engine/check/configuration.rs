//! Checks each member's Raft configuration, which is the set of voters and learners that the member
//! uses. The configuration must equal the membership that results from applying the committed log
//! up to the member's applied index.

use std::collections::BTreeSet;

use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::ConfState;

use super::members::Members;
use super::{Checked, Facts, show};

/// Checks a member's Raft configuration `found` against `expected`, the membership that the
/// committed log gives at index `applied`.
pub fn check(
    facts: &mut Facts,
    member: MemberId,
    applied: u64,
    found: &ConfState,
    expected: &Members,
) -> Checked {
    // Raft's ID lists have no duplicates, so equal length and inclusion imply equality.
    let same_members = |ids: &[u64], members: &BTreeSet<MemberId>| {
        ids.len() == members.len() && ids.iter().all(|id| members.contains(&MemberId(*id)))
    };
    // Membership changes add or remove one member at a time, so a joint configuration is always a
    // violation.
    let is_joint = !found.voters_outgoing.is_empty() || !found.learners_next.is_empty();
    let is_same = !is_joint
        && same_members(&found.voters, &expected.voters)
        && same_members(&found.learners, &expected.learners);
    facts.check("raft.conf-state", is_same, || {
        let ids = |ids: &[u64]| show::members(ids.iter().copied().map(MemberId));
        let joint = is_joint.then_some(" in a joint configuration");
        format!(
            "{} has a Raft configuration with voters {} and learners {}{} at index \
             {applied}, but the committed log gives {expected}",
            show::member(member),
            ids(&found.voters),
            ids(&found.learners),
            joint.unwrap_or_default()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_wrong_raft_configuration() {
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect::<BTreeSet<_>>();
        let expected = Members::new(ids(&[1, 2]), ids(&[3]));
        let check = |found: &ConfState| check(&mut Facts::new(), A, 7, found, &expected).is_ok();
        let simple = ConfState::simple;
        assert!(check(&simple(vec![2, 1], vec![3])));
        assert!(!check(&simple(vec![1, 2, 3], vec![])), "promoted too early");
        assert!(!check(&simple(vec![1, 2], vec![])), "learner is missing");
        let mut joint = simple(vec![1, 2], vec![3]);
        joint.voters_outgoing = vec![1, 2];
        assert!(!check(&joint));
    }
}
