//! The disk space plan: how many entries a member may accept, and when it must free space.
//!
//! # Model
//!
//! A member stores a *checkpoint*, which is its applied state in one file, and a WAL, which is its
//! Raft log in preallocated files called *segments*. It appends to the *active* segment, and the
//! earlier ones are *closed*. To free space, it writes a new checkpoint next to the old one. Only
//! then can it delete the old one, and purge the closed segments. Freeing space thus needs space,
//! so the plan keeps one invariant: **the next checkpoint fits**.
//!
//! Each measurement of the disk yields a new [`Plan`], from these quantities. All are in bytes.
//!
//! - *Checkpoint* is the size of the current checkpoint, and *data* the size that a new one would
//!   have. *WAL* is the size of the closed segments plus the active one.
//! - *Capacity* is a volume's free space plus the member's own files.
//! - *Expendable files* count as available space, because the member deletes them when it needs
//!   that space. They are the *spare segment* (the preallocated next one), the *optional files*
//!   (copies kept for diagnosis), and the *spools* (backups that are buffered for slow clients).
//! - A segment has 64 MB by default, but at most a sixteenth of the capacity.
//! - The *reserve* is a fixed safety margin, of 16 MB by default.
//! - The *pacing margin* is a tenth of the part of the next checkpoint that is not written yet. The
//!   progress of that checkpoint releases it gradually, so writes continue in the meantime.
//!
//! The formulas below are for one volume. [`Budget::on_two_volumes`] has those for a WAL on its own
//! volume.
//!
//! **How many entries may the member accept?** The *headroom* is the space that would remain
//! after writing the next checkpoint, less both margins. The WAL can also use the unused end of its
//! active segment, but must be able to allocate the next one. The *allowance* is the size of the
//! entries that the member accepts until the next measurement. It is at most half of the WAL's
//! headroom, because a new value is stored twice: in the WAL and in the next checkpoint.
//!
//! ```text
//! headroom     = capacity - checkpoint - WAL - data - pacing margin - reserve
//! WAL headroom = headroom + unused end of the active segment - next segment
//! allowance    = min(headroom, WAL headroom / 2)
//! ```
//!
//! **When must it checkpoint?** A checkpoint is due when it would free more than the *surplus*,
//! which is about when the closed segments have used half of the headroom that the last checkpoint
//! left. The surplus is the headroom minus two further claims: the spools, and the *snapshot
//! excess*, by which a snapshot from the leader would be larger than this member's data. These
//! claims bring a checkpoint forward, but do not reduce the allowance.
//!
//! ```text
//! surplus = min(headroom - snapshot excess, WAL headroom) - spools
//! ```
//!
//! **How large may the data become?** In the long run, each byte of data needs 2.2 bytes: 2 for the
//! old and the new checkpoint, 0.1 for the pacing margin, and 0.1 for the WAL between checkpoints.
//! The *room* is how much the data can still grow. The allowance does not depend on the room, so
//! deletes work without any.
//!
//! ```text
//! data limit = (capacity - active segment - next segment - reserve) / 2.2
//! room       = data limit - data - snapshot excess
//! ```
//!
//! A member is *full* if its disk cannot take more data. That has three causes: the room is
//! negative, checkpoints keep failing while the WAL grows, or no checkpoint can free space, for
//! example because another program has filled the volume.
//!
//! # Example
//!
//! A volume has a capacity of 3400 MB, so the data limit is (3400 - 64 - 64 - 16) / 2.2 = 1480 MB.
//! In each row, the checkpoint is as large as the data, and the WAL ends with an empty segment of
//! 64 MB. "Written" is the finished part of the new checkpoint. In the first row, the headroom is
//! 3400 - 1000 - 64 - 1000 - 100 - 16 = 1220 MB. A test checks this table, whose numbers are in MB.
//!
//! | Moment                   | Data | WAL  | Written | Headroom | Allowance | Room | Checkpoint |
//! |--------------------------|------|------|---------|----------|-----------|------|------------|
//! | After a checkpoint       | 1000 |   64 |       0 |     1220 |       610 |  480 | not wanted |
//! | The WAL grows            | 1000 |  640 |       0 |      644 |       322 |  480 | not wanted |
//! | A purge would free 640   | 1000 |  704 |       0 |      580 |       290 |  480 | wanted     |
//! | The checkpoint is slow   | 1000 | 1280 |     100 |       14 |         7 |  480 | wanted     |
//! | Its progress adds space  | 1000 | 1280 |     900 |       94 |        47 |  480 | wanted     |
//! | It ends and purges 640   | 1000 |  640 |       0 |      644 |       322 |  480 | not wanted |
//! | The data grows too large | 1500 |   64 |       0 |      170 |        85 |  -20 | not wanted |
//!
//! A checkpoint purges only the segments that were closed when it started, which are 640 MB here.
//! Only the last row shows a full member: a long WAL delays entries, but does not reduce the room.
//!
//! The plan does not cover a snapshot that arrives during a checkpoint. One of the two may then
//! fail, and is retried.
//!
//! # Files
//!
//! - `planner` tracks the capacity from one measurement to the next, and makes the plans.
//! - `state` decides what a full member does.
//! - `wal_limit` computes the hard limit for entries, which holds in every state.
//! - `sizing` converts between the size of the data and the size of a volume.

mod planner;
mod sizing;
mod state;
mod wal_limit;

pub(crate) use self::planner::{Capacity, Planner};
pub use self::sizing::{migration_bytes_min, volume_bytes_min};
pub(crate) use self::state::Facts;
pub use self::state::SpaceState;
pub(crate) use self::wal_limit::floor_bytes;
use crate::files::wal;
use crate::protocol::interface::DiskSpace;

/// The pacing margin is the unwritten part of the next checkpoint, divided by this number.
const PACING_DIVISOR: i64 = 10;
/// The reserve is the size of a segment divided by this number, but at least [`RESERVE_BYTES_MIN`].
const RESERVE_DIVISOR: i64 = 4;
const RESERVE_BYTES_MIN: i64 = 32 << 10;
/// On one volume, a new value takes space in the WAL and again in the next checkpoint.
const COPIES_PER_VALUE: i64 = 2;
/// While a follower receives the current checkpoint as a snapshot, a new one would make it start
/// over. The new one therefore waits until it would free this many times the surplus.
const SNAPSHOT_WAIT_FACTOR: i64 = 8;
/// Larger sizes count as this one. Some file systems report absurd amounts of free space, which
/// must not overflow a sum.
const SIZE_BYTES_MAX: u64 = 1 << 56;

/// The inputs of a plan that come from the node, and not from a measurement of the disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// The size that a checkpoint of the applied state would have.
    pub(crate) data_bytes: u64,
    /// The size of the leader's data, which may arrive as a snapshot, if the leader reports it.
    pub(crate) leader_data_bytes: Option<u64>,
    /// The final size of the checkpoint that is being written, if there is one.
    pub(crate) writing_bytes: Option<u64>,
    /// How much smaller than the current checkpoint a new one would be.
    pub(crate) shrinkage_bytes: u64,
    /// Whether a follower gets the current checkpoint as a snapshot, and needs the WAL after it.
    pub(crate) serves_snapshot: bool,
    /// The size of the committed writes that the NOSPACE alarm has rejected since the last
    /// checkpoint. They add no data, but take space in the WAL.
    pub(crate) rejected_bytes: u64,
}

/// The decisions for one measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The size of the entries that can be added while the next checkpoint still fits.
    pub(crate) allowance_bytes: u64,
    /// The size of the entries that the WAL can store at all.
    pub(crate) wal_limit_bytes: u64,
    /// How much the data can grow before the member is full. It is negative beyond that.
    pub(crate) room_bytes: i64,
    /// Whether the next checkpoint fits once the expendable files are deleted, and the files that
    /// the last checkpoint replaced have released their space.
    pub(crate) checkpoint_will_fit: bool,
    /// Whether that checkpoint will fit, and would free enough space to be due.
    pub(crate) wants_checkpoint: bool,
    /// Whether to delete the optional files, and to purge without delay the segments that the
    /// current checkpoint covers. Those are otherwise kept for slow followers.
    pub(crate) is_space_low: bool,
    /// Whether to delete the spare segment, because the next checkpoint needs its space.
    pub(crate) deletes_spare_segment: bool,
    /// Whether to delete the spools, because the next checkpoint needs their space.
    pub(crate) deletes_spools: bool,
    /// How much the spools can grow, and still leave a segment for the writes during a checkpoint.
    pub(crate) spool_growth_bytes: u64,
}

impl Plan {
    fn new(space: &DiskSpace, capacity: Capacity, demand: Demand) -> Self {
        let sizes = Sizes::new(space, capacity, demand);
        let budget = if is_one_volume(space) {
            Budget::on_one_volume(capacity, &sizes)
        } else {
            Budget::on_two_volumes(capacity, &sizes)
        };
        let room_bytes = budget.data_limit_bytes - sizes.data_bytes - sizes.snapshot_excess_bytes;

        // The margins only hold entries back. A checkpoint itself may use the pacing margin and
        // half of the reserve.
        let usable_margin_bytes = sizes.pacing_bytes + sizes.reserve_bytes / 2;
        let checkpoint_will_fit = budget.headroom_bytes + usable_margin_bytes >= 0;

        let freed_by_checkpoint_bytes = signed(space.closed_segments + demand.shrinkage_bytes);
        let checkpoint_threshold_bytes = if demand.serves_snapshot {
            SNAPSHOT_WAIT_FACTOR * budget.surplus_bytes
        } else {
            budget.surplus_bytes
        };
        let is_checkpoint_due = freed_by_checkpoint_bytes > checkpoint_threshold_bytes.max(0);

        // Space is low if, with the optional files kept, a checkpoint would be due or less than a
        // segment would remain.
        let surplus_after_optional_bytes = budget.surplus_bytes - signed(space.optional);
        let is_surplus_low =
            surplus_after_optional_bytes < freed_by_checkpoint_bytes.max(sizes.next_segment_bytes);

        // The spare segment counts even while it is absent, so that it is not allocated again.
        let spare_bytes = signed(space.spare_segment).max(sizes.next_segment_bytes);
        let is_spare_in_the_way =
            is_one_volume(space) && budget.headroom_bytes - sizes.spools_bytes < spare_bytes;

        let spool_surplus_bytes = budget.checkpoint_volume_surplus_bytes;
        Self {
            allowance_bytes: at_least_zero(budget.allowance_bytes),
            wal_limit_bytes: wal_limit::limit_bytes(space, demand),
            room_bytes,
            checkpoint_will_fit,
            wants_checkpoint: checkpoint_will_fit && is_checkpoint_due,
            is_space_low: is_surplus_low || room_bytes < 0,
            deletes_spare_segment: checkpoint_will_fit && is_spare_in_the_way,
            deletes_spools: sizes.spools_bytes > 0 && spool_surplus_bytes < 0,
            spool_growth_bytes: at_least_zero(spool_surplus_bytes - sizes.next_segment_bytes),
        }
    }
}

/// The operands of the model's formulas.
struct Sizes {
    data_bytes: i64,
    /// The checkpoint that will exist when the next one starts.
    checkpoint_bytes: i64,
    /// The closed segments and the active one.
    wal_bytes: i64,
    active_segment_bytes: i64,
    /// The unused end of the active segment.
    unused_end_bytes: i64,
    next_segment_bytes: i64,
    pacing_bytes: i64,
    reserve_bytes: i64,
    snapshot_excess_bytes: i64,
    spools_bytes: i64,
}

impl Sizes {
    fn new(space: &DiskSpace, capacity: Capacity, demand: Demand) -> Self {
        let data_bytes = signed(demand.data_bytes);
        let unwritten_bytes = left_to_write_bytes(space, demand).unwrap_or(data_bytes);
        // A checkpoint that is being written replaces the current one, and another must fit next
        // to it afterward. The larger of the two therefore counts.
        let checkpoint_bytes = space.checkpoint.max(demand.writing_bytes.unwrap_or(0));
        let snapshot_bytes = demand.leader_data_bytes.unwrap_or(0);
        Self {
            data_bytes,
            checkpoint_bytes: signed(checkpoint_bytes),
            wal_bytes: signed(space.closed_segments + space.active_segment),
            active_segment_bytes: signed(space.active_segment),
            unused_end_bytes: signed(space.tail),
            next_segment_bytes: next_segment_bytes(space, capacity.wal_volume_bytes),
            pacing_bytes: unwritten_bytes / PACING_DIVISOR,
            reserve_bytes: reserve_bytes(space.segment_max),
            snapshot_excess_bytes: signed(snapshot_bytes.saturating_sub(demand.data_bytes)),
            spools_bytes: signed(space.spools),
        }
    }
}

/// The results of the model's formulas. Each is negative if the space is overcommitted.
struct Budget {
    headroom_bytes: i64,
    allowance_bytes: i64,
    /// The surplus of the volume that has less.
    surplus_bytes: i64,
    /// The surplus of the checkpoint's volume, which also holds the spools.
    checkpoint_volume_surplus_bytes: i64,
    data_limit_bytes: i64,
}

impl Budget {
    fn on_one_volume(capacity: Capacity, sizes: &Sizes) -> Self {
        let headroom_bytes = capacity.checkpoint_volume_bytes
            - sizes.checkpoint_bytes
            - sizes.wal_bytes
            - sizes.data_bytes
            - sizes.pacing_bytes
            - sizes.reserve_bytes;
        let wal_headroom_bytes = headroom_bytes + sizes.unused_end_bytes - sizes.next_segment_bytes;
        let after_snapshot_bytes = headroom_bytes - sizes.snapshot_excess_bytes;
        let surplus_bytes = after_snapshot_bytes.min(wal_headroom_bytes) - sizes.spools_bytes;

        // A small active segment counts at the size of the one that will replace it.
        let active_segment_bytes = sizes.active_segment_bytes.max(sizes.next_segment_bytes);
        let for_data_bytes = capacity.checkpoint_volume_bytes
            - active_segment_bytes
            - sizes.next_segment_bytes
            - sizes.reserve_bytes;
        Self {
            headroom_bytes,
            allowance_bytes: headroom_bytes.min(wal_headroom_bytes / COPIES_PER_VALUE),
            surplus_bytes,
            checkpoint_volume_surplus_bytes: surplus_bytes,
            data_limit_bytes: sizing::data_limit_bytes(for_data_bytes),
        }
    }

    /// Each volume has its own headroom and reserve, and stores one copy of a new value. Only the
    /// checkpoint's volume limits the data.
    fn on_two_volumes(capacity: Capacity, sizes: &Sizes) -> Self {
        let headroom_bytes = capacity.checkpoint_volume_bytes
            - sizes.checkpoint_bytes
            - sizes.data_bytes
            - sizes.pacing_bytes
            - sizes.reserve_bytes;
        let wal_headroom_bytes = capacity.wal_volume_bytes - sizes.wal_bytes - sizes.reserve_bytes
            + sizes.unused_end_bytes
            - sizes.next_segment_bytes;
        let checkpoint_volume_surplus_bytes =
            headroom_bytes - sizes.snapshot_excess_bytes - sizes.spools_bytes;

        let for_data_bytes = capacity.checkpoint_volume_bytes - sizes.reserve_bytes;
        Self {
            headroom_bytes,
            allowance_bytes: headroom_bytes.min(wal_headroom_bytes),
            surplus_bytes: checkpoint_volume_surplus_bytes.min(wal_headroom_bytes),
            checkpoint_volume_surplus_bytes,
            data_limit_bytes: sizing::data_limit_bytes(for_data_bytes),
        }
    }
}

/// Returns whether the WAL is on the checkpoint's volume.
fn is_one_volume(space: &DiskSpace) -> bool {
    space.wal_free.is_none()
}

/// Returns the unwritten part of the checkpoint that is being written, if there is one.
fn left_to_write_bytes(space: &DiskSpace, demand: Demand) -> Option<i64> {
    let final_bytes = signed(demand.writing_bytes?);
    Some((final_bytes - signed(space.unfinished)).max(0))
}

/// Returns an upper bound on the size of a new segment. Segments are smaller on a small volume.
fn next_segment_bytes(space: &DiskSpace, capacity_bytes: i64) -> i64 {
    signed(wal::segment_bytes(space.segment_max, capacity_bytes as u64))
}

/// Returns the reserve. It covers the error in the estimate of the data's size, and the entries
/// that exceed the allowance before the next measurement.
fn reserve_bytes(segment_bytes_max: u64) -> i64 {
    (signed(segment_bytes_max) / RESERVE_DIVISOR).max(RESERVE_BYTES_MIN)
}

fn signed(bytes: u64) -> i64 {
    bytes.min(SIZE_BYTES_MAX) as i64
}

fn at_least_zero(bytes: i64) -> u64 {
    bytes.max(0) as u64
}

#[cfg(test)]
mod tests;
