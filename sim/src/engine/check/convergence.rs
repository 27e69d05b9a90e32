//! Checks convergence and liveness: after all faults heal, the cluster serves requests and all
//! members hold the same state.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::primitives::types::MemberId;
use quorate_proto::etcdserverpb::AlarmMember;

use super::symptoms::Symptom;
use super::{Checked, Facts, Violation, show};

const NO_MEMBERS: &str = "the cluster has no members";

/// A member's state at the end of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalState {
    /// The applied index.
    pub applied: u64,
    /// The store's revision.
    pub revision: i64,
    /// The compact revision.
    pub compacted: i64,
    /// The `HashKV` result at `revision`.
    pub hash: u32,
    /// A revision halfway between `compacted` and `revision`, and the `HashKV` result at that
    /// revision. `None` if there is no such revision whose hash can be compared across members.
    pub earlier: Option<(i64, u32)>,
    /// The alarms that the member reports.
    pub alarms: Vec<AlarmMember>,
}

/// Checks that a stall is justified. Call this function when the cluster makes no progress although
/// all faults have ended. The stall is justified only if at most half of the members have intact
/// disks, because then no quorum can hold the whole Raft log.
pub(crate) fn check_stall_is_justified(
    facts: &mut Facts,
    intact: usize,
    members: usize,
) -> Checked {
    facts.check("converge.live", 2 * intact <= members, || {
        format!(
            "the cluster is not making progress, although {intact} of its {members} members have \
             intact disks"
        )
    })
}

/// Checks that all members have the same final state.
pub(crate) fn compare_states(
    facts: &mut Facts,
    states: &BTreeMap<MemberId, FinalState>,
) -> Checked {
    let Some((reference, first)) = states.first_key_value() else {
        return Err(Violation::new("converge.equal", NO_MEMBERS));
    };
    for (member, state) in states {
        let position = |it: &FinalState| (it.applied, it.revision, it.compacted);
        let symptom = match position(state) == position(first)
            && (state.hash, state.earlier) != (first.hash, first.earlier)
        {
            true => Symptom::FinalHashMismatch,
            false => "converge.equal".into(),
        };
        facts.check(symptom, state == first, || {
            format!(
                "{} ended in a different state than {}: {}",
                show::member(*member),
                show::member(*reference),
                show::difference(state, first)
            )
        })?;
    }
    Ok(())
}

/// Checks that the checkpoints that all members wrote at one applied index are byte-identical.
pub(crate) fn compare_checkpoints(
    facts: &mut Facts,
    checkpoints: &BTreeMap<MemberId, Bytes>,
) -> Checked {
    let Some((first, checkpoint)) = checkpoints.first_key_value() else {
        return Err(Violation::new("converge.images", NO_MEMBERS));
    };
    for (member, other) in checkpoints {
        let is_equal = !other.is_empty() && other == checkpoint;
        let symptom = match other.is_empty() {
            true => Symptom::MissingCheckpoint,
            false => "converge.images".into(),
        };
        facts.check(symptom, is_equal, || {
            let mismatch = checkpoint.iter().zip(other).position(|(left, right)| left != right);
            let (length, other_length) = (checkpoint.len(), other.len());
            let offset = mismatch.unwrap_or(length.min(other_length));
            match other_length {
                0 => format!("{} has no checkpoint on its disk", show::member(*member)),
                _ => format!(
                    "the checkpoints of {} ({length} bytes) and {} ({other_length} bytes) differ from \
                     byte offset {offset}",
                    show::member(*first),
                    show::member(*member)
                ),
            }
        })?;
    }
    Ok(())
}

/// Checks the lease IDs that a member lists against `expected`, the leases that exist according to
/// the committed Raft log.
pub fn check_leases(
    facts: &mut Facts,
    member: MemberId,
    listed: &[i64],
    expected: &[i64],
) -> Checked {
    facts.check("converge.equal", listed == expected, || {
        format!(
            "{} lists the leases {}, but the committed log gives {}",
            show::member(member),
            show::list(listed),
            show::list(expected)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn stall_is_justified_only_without_a_majority_of_intact_disks() {
        let mut facts = Facts::new();
        check_stall_is_justified(&mut facts, 1, 3).unwrap();
        check_stall_is_justified(&mut facts, 2, 4).unwrap();
        let refused = check_stall_is_justified(&mut facts, 2, 3);
        assert_eq!(violated(refused), "converge.live");
        assert!(check_stall_is_justified(&mut facts, 3, 5).is_err());
    }

    #[test]
    fn detects_differing_checkpoints() {
        let mut facts = Facts::new();
        let mut checkpoints = BTreeMap::from([(A, Bytes::from_static(b"same"))]);
        checkpoints.insert(B, Bytes::from_static(b"same"));
        compare_checkpoints(&mut facts, &checkpoints).unwrap();
        checkpoints.insert(C, Bytes::from_static(b"sane"));
        assert!(compare_checkpoints(&mut facts, &checkpoints).is_err());
        assert!(compare_checkpoints(&mut facts, &BTreeMap::new()).is_err());
    }

    #[test]
    fn detects_differing_final_states() {
        let state = FinalState {
            applied: 7,
            revision: 5,
            compacted: -1,
            hash: 9,
            earlier: Some((3, 4)),
            alarms: Vec::new(),
        };
        let mut states = BTreeMap::from([(A, state.clone())]);
        states.insert(B, state.clone());
        let mut facts = Facts::new();
        compare_states(&mut facts, &states).unwrap();
        let changes: [fn(&mut FinalState); 6] = [
            |it| it.hash = 8,
            |it| it.applied = 8,
            |it| it.revision = 6,
            |it| it.compacted = 2,
            |it| it.alarms.push(AlarmMember::default()),
            |it| it.earlier = Some((3, 5)),
        ];
        for change in changes {
            let mut other = state.clone();
            change(&mut other);
            states.insert(C, other);
            assert!(compare_states(&mut facts, &states).is_err());
        }
        assert!(compare_states(&mut facts, &BTreeMap::new()).is_err());
        check_leases(&mut facts, A, &[3], &[3]).unwrap();
        assert!(check_leases(&mut facts, A, &[3], &[]).is_err());
    }
}
