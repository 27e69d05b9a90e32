//! The previous plan, unchanged. It is kept only for `differential`.

mod state;

use std::time::Duration;

pub(crate) use self::state::Facts;
pub(crate) use self::state::SpaceState;
use crate::files::wal;
use crate::primitives::types::Time;
use crate::protocol::interface::DiskSpace;

/// The unwritten part of a checkpoint counts a tenth more than its size. Writing the checkpoint
/// releases that tenth to the WAL, so clients slow down instead of stalling until the end.
const PACING_DIVISOR: i64 = 10;
/// The reserve is a quarter of a WAL segment, or at least this much. It covers the error of the
/// size estimate, and the entries that are admitted between two measurements.
const RESERVE_BYTES_MIN: i64 = 32 << 10;
/// The space that no entry may use is 1/32 of a WAL segment, or at least this much. It is for votes
/// and snapshot records.
const FLOOR_BYTES_MIN: i64 = 1 << 10;
/// How long a replaced file may take to free its space, plus a second for each
/// [`RELEASE_BYTES_PER_SECOND`] of data. Its values must first be pointed at the new checkpoint.
const RELEASE_TIME_MIN: Duration = Duration::from_secs(10);
const RELEASE_BYTES_PER_SECOND: u64 = 32 << 20;
/// A member that no snapshot fits leaves space for one of this fraction of its volume.
const SMALL_SNAPSHOT_DIVISOR: u64 = 16;
/// A checkpoint normally starts when the WAL has used half of its space. It would cost a follower
/// its snapshot, so it then waits until the WAL is this many times as large as the rest.
const SNAPSHOT_WAIT_FACTOR: i64 = 8;

/// The sizes that a member has to store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// The size of a checkpoint of the applied state.
    pub(crate) data: u64,
    /// The size of the leader's data, which may arrive as a snapshot, if the leader reports it.
    pub(crate) leader_data: Option<u64>,
    /// The size of the checkpoint that is being written.
    pub(crate) writing: Option<u64>,
    /// How much smaller than the current checkpoint a new one would be.
    pub(crate) shrinkage: u64,
    /// Whether a follower gets the current checkpoint as a snapshot, and needs the WAL after it.
    pub(crate) serves_snapshot: bool,
    /// The size of the writes that NOSPACE has rejected since the last checkpoint.
    pub(crate) rejected: u64,
}

/// The decisions for one measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The bytes of entries that can be added while the next checkpoint still fits.
    pub(crate) allowance: u64,
    /// The bytes of entries that the WAL can store at all.
    pub(crate) wal_limit: u64,
    /// How much the data can grow before the member is full. It is negative beyond that.
    pub(crate) room: i64,
    /// Whether a checkpoint fits once pending deletions are done.
    pub(crate) will_fit: bool,
    /// Whether it would also free enough space.
    pub(crate) wants_checkpoint: bool,
    /// Whether to give up the optional files, and the WAL that a checkpoint covers.
    pub(crate) is_short: bool,
    /// Whether the next checkpoint needs the space of the preallocated segment.
    pub(crate) drops_spare: bool,
    /// Whether it needs the space of the spools.
    pub(crate) drops_spools: bool,
    /// How much the spools can grow, and still leave a segment for the writes during a checkpoint.
    pub(crate) spool_room: u64,
}

/// Makes plans. It remembers the capacity of the volumes while replaced files still use space.
#[derive(Debug, Default)]
pub(crate) struct Planner {
    pub(crate) space: DiskSpace,
    /// The space that the member's files can use on the checkpoint's volume and on the WAL's.
    capacity: [i64; 2],
    /// The largest capacity that the checkpoint's volume has had.
    capacity_max: i64,
    /// Until this time, a sudden loss of capacity is attributed to the member's own deleted files.
    releases_until: Time,
    /// The most space that those files can hold.
    releasable: i64,
}

/// Returns the smallest volume on which a member can keep `data_bytes` up to date.
pub(crate) fn volume_bytes_min(data_bytes: u64) -> u64 {
    let segment_max = wal::Options::default().segment_bytes;
    let without_wal = checkpoint_bytes_min(data_bytes);
    // On a small volume, each of the two segments takes a sixteenth.
    without_wal + 2 * wal::segment_bytes(segment_max, without_wal.div_ceil(7).saturating_mul(8))
}

/// Returns the smallest volume on which a member can take over from etcd. etcd's `db` file, of
/// `file_bytes`, and its last WAL segment stay until the first checkpoint has replaced them.
pub(crate) fn migration_bytes_min(data_bytes: u64, file_bytes: u64, holds_wal: bool) -> u64 {
    let segment_max = wal::Options::default().segment_bytes;
    let files =
        checkpoint_bytes_min(data_bytes).saturating_add(file_bytes.saturating_sub(data_bytes));
    if !holds_wal {
        return files;
    }
    let files = files.saturating_add(segment_max);
    files.saturating_add(wal::segment_bytes(
        segment_max,
        files.div_ceil(15).saturating_mul(16),
    ))
}

fn checkpoint_bytes_min(data_bytes: u64) -> u64 {
    let reserve = reserve(wal::Options::default().segment_bytes) as u64;
    data_bytes
        .div_ceil(5)
        .saturating_mul(11)
        .saturating_add(reserve)
}

impl Planner {
    /// Records that the member is replacing or deleting files, which stay allocated while they are
    /// mapped or open.
    pub(crate) fn on_replacing(&mut self, now: Time, data_bytes: u64) {
        let extra = Duration::from_secs(data_bytes / RELEASE_BYTES_PER_SECOND);
        self.releases_until = now.after(RELEASE_TIME_MIN + extra);
        let it = &self.space;
        let files = it.checkpoint + it.unfinished + it.closed_segments + it.active_segment;
        self.releasable = self.releasable.max(signed(files + data_bytes));
    }

    pub(crate) fn was_replacing(&self, now: Time) -> bool {
        now < self.releases_until
    }

    pub(crate) fn on_measured(&mut self, now: Time, space: DiskSpace) {
        if !self.was_replacing(now) {
            self.releasable = 0;
        }
        for (known, measured) in self.capacity.iter_mut().zip(space.capacity()) {
            // The member's files are larger than half a segment. A smaller loss is another
            // program's.
            let loss = *known - measured;
            if loss <= space.next_segment(measured) / 2 || loss > self.releasable {
                *known = measured;
            }
        }
        self.capacity_max = self.capacity_max.max(self.capacity[0]);
        self.space = space;
    }

    /// Returns whether a checkpoint of `data_bytes` fits in the space that is free right now.
    pub(crate) fn fits(&self, data_bytes: u64) -> bool {
        signed(self.space.free) >= signed(data_bytes) + reserve(self.space.segment_max) / 2
    }

    /// Like [`Self::fits`], with only a margin for the error of `data_bytes`.
    pub(crate) fn barely_fits(&self, data_bytes: u64) -> bool {
        let (data, margin) = (signed(data_bytes), reserve(self.space.segment_max) / 4);
        signed(self.space.free) >= data + margin.min(data)
    }

    /// Returns the allowance of a follower without a checkpoint in sight. It leaves the space for
    /// the leader's snapshot. If that does not fit anyway, only entries can keep the member current.
    pub(crate) fn overdraft(&self, demand: Demand) -> u64 {
        let beside = |data| self.plan(Demand { data, ..demand });
        let plan = beside(demand.leader_data.unwrap_or(demand.data));
        match plan.will_fit && (demand.leader_data.is_some() || plan.room >= 0) {
            true => plan.allowance,
            false => beside(self.capacity[0] as u64 / SMALL_SNAPSHOT_DIVISOR).allowance,
        }
    }

    /// Returns the allowance of a member that the quorum needs, although no checkpoint is in sight.
    ///
    /// Deletes may use all space. But etcd keeps proposing the puts that NOSPACE rejects, and those
    /// must leave the space for a checkpoint once the volume has regained its capacity. Otherwise
    /// the WAL could never be purged.
    pub(crate) fn last_resort(&self, demand: Demand) -> u64 {
        let is_flooded = signed(demand.rejected) > reserve(self.space.segment_max) / 4;
        let is_shared = self.space.wal_free.is_none();
        let regained = self.plan_for([self.capacity_max; 2], demand);
        let would_recover = regained.will_fit && regained.room >= 0 && !self.plan(demand).will_fit;
        if is_flooded && is_shared && would_recover {
            regained.allowance
        } else {
            u64::MAX
        }
    }

    pub(crate) fn plan(&self, demand: Demand) -> Plan {
        self.plan_for(self.capacity, demand)
    }

    /// Returns the plan for the case that the replaced files are never released.
    pub(crate) fn plan_without_releases(&self, demand: Demand) -> Plan {
        self.plan_for(self.space.capacity(), demand)
    }

    fn plan_for(&self, [capacity, wal_capacity]: [i64; 2], demand: Demand) -> Plan {
        let space = &self.space;
        let (data, reserve) = (signed(demand.data), reserve(space.segment_max));
        let writing = demand.writing.map(signed);
        let unwritten = writing.map_or(data, |it| (it - signed(space.unfinished)).max(0));
        let (segment, tail) = (space.next_segment(wal_capacity), signed(space.tail));
        let wal = signed(space.closed_segments + space.active_segment);
        let is_shared = space.wal_free.is_none();
        let if_shared = |bytes: i64| if is_shared { bytes } else { 0 };

        // The file that is being written replaces the checkpoint, and the next one must fit too.
        let files = signed(space.checkpoint).max(writing.unwrap_or(0)) + if_shared(wal);
        let slack = capacity - files - data - unwritten / PACING_DIVISOR - reserve;
        let wal_slack = match is_shared {
            true => slack,
            false => wal_capacity - wal - reserve,
        } + (tail - segment);
        // On one volume, a new value takes space twice: in the WAL and in the next checkpoint.
        let allowance = slack.min(wal_slack / if is_shared { 2 } else { 1 });
        let will_fit = slack + unwritten / PACING_DIVISOR + reserve / 2 >= 0;
        let snapshot_excess = signed(demand.leader_data.unwrap_or(0).saturating_sub(demand.data));
        // A spool makes the member purge its WAL sooner, but never delays an entry.
        let spools = signed(space.spools);
        let checkpoint_left = slack - snapshot_excess - spools;
        let left = checkpoint_left.min(wal_slack - if_shared(spools));
        let beside_spools = if is_shared { left } else { checkpoint_left };
        let reclaimable = signed(space.closed_segments + demand.shrinkage);
        let reclaimable_min = if demand.serves_snapshot {
            SNAPSHOT_WAIT_FACTOR * left
        } else {
            left
        };

        let segments = if_shared(signed(space.active_segment).max(segment) + segment);
        let room = (capacity - segments - reserve) / 11 * 5 - data - snapshot_excess;
        Plan {
            allowance: allowance.max(0) as u64,
            wal_limit: space.wal_limit(if_shared(writing.map_or(0, |_| unwritten))),
            room,
            will_fit,
            wants_checkpoint: will_fit && reclaimable > reclaimable_min.max(0),
            is_short: left - signed(space.optional) < reclaimable.max(segment) || room < 0,
            drops_spare: is_shared
                && will_fit
                && slack - spools < segment.max(signed(space.spare_segment)),
            drops_spools: spools > 0 && beside_spools < 0,
            spool_room: (beside_spools - segment).max(0) as u64,
        }
    }
}

impl DiskSpace {
    /// Returns the space that the member's files can use on the checkpoint's volume and on the
    /// WAL's.
    pub(crate) fn capacity(&self) -> [i64; 2] {
        let wal = signed(self.closed_segments + self.active_segment + self.spare_segment);
        let files = self.checkpoint + self.unfinished + self.optional + self.spools;
        let rest = signed(self.free) + signed(files);
        match self.wal_free {
            None => [rest + wal; 2],
            Some(wal_free) => [rest, signed(wal_free) + wal],
        }
    }

    /// Returns an upper bound on the size of a new segment, on a volume with this `capacity`.
    fn next_segment(&self, capacity: i64) -> i64 {
        signed(wal::segment_bytes(self.segment_max, capacity as u64))
    }

    /// Returns the space that no entry may use, which is also about the largest request.
    pub(crate) fn floor(&self) -> i64 {
        (signed(self.segment_max) / 32).max(FLOOR_BYTES_MIN)
    }

    /// Returns the bytes of entries that the WAL can store, if `promised` bytes stay free.
    fn wal_limit(&self, promised: i64) -> u64 {
        let floor = self.floor();
        let free = signed(self.wal_free.unwrap_or(self.free)) - promised - floor;
        let (tail, rest) = (
            signed(self.tail) - floor / 2,
            signed(self.spare_segment) + free.max(0),
        );
        // A write that does not fit in the active segment wastes its end, which is shorter than
        // that write. The WAL would wait forever for a write that was admitted on that space.
        tail.max((tail + rest) / 2).max(0) as u64
    }
}

fn reserve(segment_max: u64) -> i64 {
    (signed(segment_max) / 4).max(RESERVE_BYTES_MIN)
}

/// Some file systems report absurd amounts of free space, which must not overflow a sum.
fn signed(bytes: u64) -> i64 {
    bytes.min(1 << 56) as i64
}
