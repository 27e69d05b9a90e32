//! Tracks the capacity of the volumes from one measurement to the next, and makes plans with it.
//!
//! A file that the member has replaced or deleted keeps its space while it is still open or mapped.
//! A measurement then sees neither the file nor free space, so capacity seems to be lost. The
//! planner ignores such a loss for a limited time. Otherwise, every checkpoint could make the
//! member full.

use std::time::Duration;

use super::{Demand, Plan, is_one_volume, next_segment_bytes, reserve_bytes, signed};
use crate::primitives::types::Time;
use crate::protocol::interface::DiskSpace;

/// A replaced file may keep its space for this long, plus a second for each
/// [`RELEASE_BYTES_PER_SECOND`] of data. Its file-backed values must first move to the new
/// checkpoint.
const RELEASE_TIME_MIN: Duration = Duration::from_secs(10);
const RELEASE_BYTES_PER_SECOND: u64 = 32 << 20;
/// A checkpoint that must not wait, as for a defragmentation, needs only the reserve divided by
/// this number as its margin.
const BARE_MARGIN_DIVISOR: i64 = 4;
/// Rejected writes are a flood once they exceed the reserve divided by this number.
const FLOOD_DIVISOR: i64 = 4;
/// A follower that cannot fit the leader's snapshot still leaves space for a smaller one: its
/// capacity divided by this number. It can then recover once enough keys are deleted.
const SMALL_SNAPSHOT_DIVISOR: u64 = 16;

/// The space that the member's files can use on each volume: the free space plus those files. If
/// the WAL is on the checkpoint's volume, both fields describe that volume.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capacity {
    pub(crate) checkpoint_volume_bytes: i64,
    pub(crate) wal_volume_bytes: i64,
}

impl Capacity {
    pub(crate) fn of(space: &DiskSpace) -> Self {
        let wal_bytes = signed(space.closed_segments + space.active_segment + space.spare_segment);
        let other_files_bytes =
            signed(space.checkpoint + space.unfinished + space.optional + space.spools);
        let without_wal_bytes = signed(space.free) + other_files_bytes;
        match space.wal_free {
            None => Self::of_one_volume(without_wal_bytes + wal_bytes),
            Some(wal_free_bytes) => Self {
                checkpoint_volume_bytes: without_wal_bytes,
                wal_volume_bytes: signed(wal_free_bytes) + wal_bytes,
            },
        }
    }

    fn of_one_volume(bytes: i64) -> Self {
        Self {
            checkpoint_volume_bytes: bytes,
            wal_volume_bytes: bytes,
        }
    }
}

/// The latest measurement, and the capacity that the plans assume.
#[derive(Debug, Default)]
pub(crate) struct Planner {
    /// The latest measurement.
    pub(crate) space: DiskSpace,
    /// The measured capacity, plus the space that replaced files are expected to release.
    capacity: Capacity,
    /// The largest capacity that the checkpoint's volume has had.
    peak_capacity_bytes: i64,
    /// The time by which the replaced files should have released their space.
    release_deadline: Time,
    /// An upper bound on the space that those files hold.
    replaced_bytes_max: i64,
}

impl Planner {
    /// Records that the member is replacing or deleting files.
    pub(crate) fn on_replacing(&mut self, now: Time, data_bytes: u64) {
        let time_for_data = Duration::from_secs(data_bytes / RELEASE_BYTES_PER_SECOND);
        self.release_deadline = now.after(RELEASE_TIME_MIN + time_for_data);
        let space = &self.space;
        let files_bytes =
            space.checkpoint + space.unfinished + space.closed_segments + space.active_segment;
        let replaced_bytes = signed(files_bytes + data_bytes);
        self.replaced_bytes_max = self.replaced_bytes_max.max(replaced_bytes);
    }

    /// Returns whether replaced files may still be about to release their space.
    pub(crate) fn awaits_release(&self, now: Time) -> bool {
        now < self.release_deadline
    }

    pub(crate) fn on_measured(&mut self, now: Time, space: DiskSpace) {
        self.space = space;
        if !self.awaits_release(now) {
            self.replaced_bytes_max = 0;
        }
        let (previous, measured) = (self.capacity, Capacity::of(&space));
        let checkpoint_volume_bytes = self.assumed_capacity_bytes(
            previous.checkpoint_volume_bytes,
            measured.checkpoint_volume_bytes,
        );
        let wal_volume_bytes =
            self.assumed_capacity_bytes(previous.wal_volume_bytes, measured.wal_volume_bytes);
        self.capacity = Capacity {
            checkpoint_volume_bytes,
            wal_volume_bytes,
        };
        self.peak_capacity_bytes = self.peak_capacity_bytes.max(checkpoint_volume_bytes);
    }

    /// Returns a volume's measured capacity, or its previous one if replaced files can explain the
    /// loss. A replaced file exceeds half a segment, so a smaller loss is due to another program.
    fn assumed_capacity_bytes(&self, previous_bytes: i64, measured_bytes: i64) -> i64 {
        let lost_bytes = previous_bytes - measured_bytes;
        let half_segment_bytes = next_segment_bytes(&self.space, measured_bytes) / 2;
        if half_segment_bytes < lost_bytes && lost_bytes <= self.replaced_bytes_max {
            previous_bytes
        } else {
            measured_bytes
        }
    }

    pub(crate) fn plan(&self, demand: Demand) -> Plan {
        Plan::new(&self.space, self.capacity, demand)
    }

    /// Returns the plan for the case that the replaced files never release their space.
    pub(crate) fn plan_without_releases(&self, demand: Demand) -> Plan {
        Plan::new(&self.space, Capacity::of(&self.space), demand)
    }

    /// Returns whether a checkpoint or snapshot of `data_bytes` fits in the space that is free
    /// right now, and leaves half of the reserve.
    pub(crate) fn fits_now(&self, data_bytes: u64) -> bool {
        let margin_bytes = reserve_bytes(self.space.segment_max) / 2;
        signed(self.space.free) >= signed(data_bytes) + margin_bytes
    }

    /// Like [`Self::fits_now`], with only a margin for the error in `data_bytes`.
    pub(crate) fn barely_fits_now(&self, data_bytes: u64) -> bool {
        let data_bytes = signed(data_bytes);
        let margin_bytes = reserve_bytes(self.space.segment_max) / BARE_MARGIN_DIVISOR;
        signed(self.space.free) >= data_bytes + margin_bytes.min(data_bytes)
    }

    /// Returns the allowance in [`WalOnly`](super::SpaceState::WalOnly). The follower leaves space
    /// for the leader's snapshot instead of its own checkpoint, because installing a snapshot also
    /// frees the WAL.
    pub(crate) fn wal_only_allowance_bytes(&self, demand: Demand) -> u64 {
        let plan_with_space_for = |snapshot_bytes| {
            self.plan(Demand {
                data_bytes: snapshot_bytes,
                ..demand
            })
        };
        let plan = plan_with_space_for(demand.leader_data_bytes.unwrap_or(demand.data_bytes));
        // Without a report from the leader, the follower guesses that the snapshot is as large as
        // its own data. It holds no space back for a guess that exceeds its data limit.
        let is_size_credible = demand.leader_data_bytes.is_some() || plan.room_bytes >= 0;
        if plan.checkpoint_will_fit && is_size_credible {
            return plan.allowance_bytes;
        }
        // Only entries can keep this follower up to date, so they get most of the space.
        let capacity_bytes = self.capacity.checkpoint_volume_bytes as u64;
        plan_with_space_for(capacity_bytes / SMALL_SNAPSHOT_DIVISOR).allowance_bytes
    }

    /// Returns the allowance in [`LastResort`](super::SpaceState::LastResort).
    ///
    /// It is normally unlimited, so that deletes can commit. It is limited only if all of these hold:
    ///
    /// - Another program has taken so much of the volume that no checkpoint fits.
    /// - The WAL is flooded with puts that NOSPACE rejects. Peers that run etcd propose those.
    /// - The member would recover if the volume returned to its peak capacity.
    ///
    /// The allowance is then the one at that capacity, so that the flood cannot prevent a recovery.
    pub(crate) fn last_resort_allowance_bytes(&self, demand: Demand) -> u64 {
        let flood_bytes_min = reserve_bytes(self.space.segment_max) / FLOOD_DIVISOR;
        let is_flooded = signed(demand.rejected_bytes) > flood_bytes_min;
        if !is_flooded || !is_one_volume(&self.space) || self.plan(demand).checkpoint_will_fit {
            return u64::MAX;
        }
        let peak_capacity = Capacity::of_one_volume(self.peak_capacity_bytes);
        let at_peak = Plan::new(&self.space, peak_capacity, demand);
        let would_recover = at_peak.checkpoint_will_fit && at_peak.room_bytes >= 0;
        if would_recover {
            at_peak.allowance_bytes
        } else {
            u64::MAX
        }
    }
}
