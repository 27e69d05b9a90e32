//! Checks quorum intersection across membership changes.
//!
//! Single-server changes are safe under two rules (Raft thesis, section 4.1). First, every quorum
//! before a change overlaps every quorum after it. Second, a leader proposes no change until it has
//! applied the previous one, so only adjacent configurations are ever in use at the same time.

use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::{Entry, EntryType};

use super::members::Members;
use super::shadow::ShadowLog;
use super::{Checked, Facts, show};

/// Checks that the quorums before and after the membership change at `index` overlap.
pub(crate) fn check_step(
    facts: &mut Facts,
    index: u64,
    before: &Members,
    after: &Members,
) -> Checked {
    let quorum = |members: &Members| members.voters.len() / 2 + 1;
    let all = before.voters.union(&after.voters).count();
    let intersect = quorum(before) + quorum(after) > all;
    facts.check("members.intersection", intersect, || {
        format!(
            "entry {index} changed the membership from {before} to {after}, so an old and a new \
             quorum need not overlap"
        )
    })
}

/// Checks an `entry` that the leader is appending to its `log`. `applied` is the leader's applied
/// index. A membership change must not use joint consensus, and the leader must already have
/// applied all earlier membership changes. Other entries always pass.
pub(crate) fn check_proposed(
    facts: &mut Facts,
    leader: MemberId,
    log: &ShadowLog,
    applied: u64,
    entry: &Entry,
) -> Checked {
    if !is_conf_change(entry) {
        return Ok(());
    }
    let pending = (applied + 1..entry.index).find(|&it| log.entry(it).is_some_and(is_conf_change));
    let is_single = entry.kind() == Ok(EntryType::EntryConfChange);
    let is_safe = pending.is_none() && is_single;
    facts.check("members.intersection", is_safe, || {
        let (leader, index) = (show::member(leader), entry.index);
        match pending {
            Some(pending) => format!(
                "{leader} proposed a second membership change at index {index} before it applied \
                 the change at index {pending} (it had applied up to {applied})"
            ),
            None => format!(
                "{leader} proposed a joint membership change at index {index}, but members must \
                 change one at a time"
            ),
        }
    })
}

fn is_conf_change(entry: &Entry) -> bool {
    entry.kind() != Ok(EntryType::EntryNormal)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_non_overlapping_quorums() {
        let members = |ids: &[u64]| {
            let voters = ids.iter().copied().map(MemberId);
            Members::new(voters.collect(), Default::default())
        };
        let check = |before: &[u64], after: &[u64]| {
            let (before, after) = (members(before), members(after));
            check_step(&mut Facts::new(), 9, &before, &after).is_ok()
        };
        assert!(check(&[1, 2, 3], &[1, 2, 3, 4]) && check(&[1, 2], &[1]));
        assert!(!check(&[1, 2, 3], &[1, 2, 3, 4, 5]), "adds two voters");
        assert!(!check(&[1, 2, 3], &[1, 2, 4]), "replaces a voter");
    }

    #[test]
    fn detects_change_proposed_while_another_is_pending() {
        let change = |index| Entry::conf_change(1, index, &Default::default());
        let mut log = ShadowLog::default();
        let entries = [change(1), Entry::normal(1, 2, "".into()), change(3)];
        assert!(log.append(&entries));
        let check = |applied, entry: &Entry| {
            check_proposed(&mut Facts::new(), A, &log, applied, entry).is_ok()
        };
        assert!(check(1, &entries[2]) && check(0, &entries[1]));
        assert!(!check(0, &entries[2]));
        let mut joint = change(3);
        joint.r#type = Some(EntryType::EntryConfChangeV2 as i32);
        assert!(!check(2, &joint), "joint change");
    }
}
