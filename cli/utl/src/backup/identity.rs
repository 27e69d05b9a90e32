//! The first revision and the IDs that `backup restore` gives a cluster by default, so that it
//! shares neither with an earlier one. Every host derives them from the backup, and so gets the same.

use quorate_backup::Moment;
use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal::Metadata;
use quorate_core::primitives::types::{ClusterId, Revision};
use quorate_core::state::member::{cluster_id, member_id};

/// More revisions than a cluster issues in 100 days at 1,000 writes per second.
const REVISION_STEP: i64 = 10_000_000_000;

/// The step for a cluster that has recently started at the time in microseconds, as after
/// `recover`. A full step would put it hours ahead of the clock, and so above the next such start.
const SMALL_REVISION_STEP: i64 = 100_000_000;

/// A restored cluster keeps these bits of its predecessor's ID, which shows where it came from.
const FAMILY_BITS: u64 = 0xffff_ffff_0000_0000;

/// Returns a revision that is at least one step above `highest`. It is rounded, so that hosts agree
/// on it although the backup grows between their restores. `end` is the time of the backup's end.
pub(super) fn first_revision(highest: i64, end: Moment) -> Option<Revision> {
    let is_near_clock = highest.abs_diff(microseconds(end)) < 2 * REVISION_STEP.unsigned_abs();
    let step = match is_near_clock {
        true => SMALL_REVISION_STEP,
        false => REVISION_STEP,
    };
    (highest / step + 2).checked_mul(step).map(Revision)
}

/// Returns the [`first_revision`] of a cluster that has recently reached `revision`.
pub(super) fn round_to_first(revision: i64) -> i64 {
    revision - revision % SMALL_REVISION_STEP
}

pub(super) fn microseconds(time: Moment) -> i64 {
    time.0.saturating_mul(1000)
}

/// Gives `members` and `own` the IDs of a cluster that starts at `first`. `source` is the ID of the
/// cluster that wrote the backup, which a snapshot file does not record.
pub(super) fn assign_new_ids(
    members: &mut [MemberRecord],
    own: &mut Metadata,
    source: Option<u64>,
    first: Revision,
) {
    let token = format!("restored-{:x}-{}", source.unwrap_or(0), first.0);
    let own_id = own.member;
    for member in members.iter_mut() {
        let id = member_id(&member.peer_urls, &token, None);
        if member.id == own_id {
            own.member = id;
        }
        member.id = id;
    }
    members.sort_by_key(|it| it.id);
    let ids: Vec<_> = members.iter().map(|it| it.id).collect();
    let id = cluster_id(&ids).0;
    own.cluster = ClusterId((source.unwrap_or(id) & FAMILY_BITS) | (id & !FAMILY_BITS));
}

/// Returns whether both clusters descend from one cluster through [`assign_new_ids`].
pub(super) fn is_same_family(a: u64, b: u64) -> bool {
    a & FAMILY_BITS == b & FAMILY_BITS
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Moment = Moment(1_800_000_000_000);

    fn first(highest: i64) -> Option<i64> {
        first_revision(highest, NOW).map(|it| it.0)
    }

    #[test]
    fn the_first_revision_leaves_a_full_step_and_ignores_small_growth() {
        assert_eq!(first(1), first(5_000_000));
        assert!(first(REVISION_STEP - 1) > Some(2 * REVISION_STEP - 1));
        assert_eq!(first(i64::MAX - REVISION_STEP), None);
    }

    #[test]
    fn a_revision_from_the_clock_does_not_overtake_the_clock() {
        for minutes_ago in [4, 60, 330, 340, 10_000] {
            let highest = microseconds(NOW) - minutes_ago * 60_000_000;
            let first = first(highest).unwrap();
            assert!(
                highest < first && first <= microseconds(NOW),
                "{minutes_ago}"
            );
        }
    }
}
