//! The hard limit for new entries: how many bytes the WAL can store at all.
//!
//! The allowance protects the next checkpoint, and a member that the quorum needs may exceed it.
//! This limit always holds, because a WAL write that does not fit would wait for space forever.

use super::{Demand, at_least_zero, is_one_volume, left_to_write_bytes, signed};
use crate::protocol::interface::DiskSpace;

/// The floor is the size of a segment divided by this number, but at least [`FLOOR_BYTES_MIN`].
const FLOOR_DIVISOR: i64 = 32;
const FLOOR_BYTES_MIN: i64 = 1 << 10;

/// Returns the *floor*: the free space that no entry may use, so that the WAL can still record
/// votes and snapshots. It is 2 MB by default, which is also about the size of the largest request.
pub(crate) fn floor_bytes(space: &DiskSpace) -> i64 {
    (signed(space.segment_max) / FLOOR_DIVISOR).max(FLOOR_BYTES_MIN)
}

/// Returns the size of the entries that the WAL can store, even if they arrive as one write.
pub(super) fn limit_bytes(space: &DiskSpace, demand: Demand) -> u64 {
    let floor_bytes = floor_bytes(space);
    let for_checkpoint_bytes = if is_one_volume(space) {
        left_to_write_bytes(space, demand).unwrap_or(0)
    } else {
        0
    };
    let free_bytes = signed(space.wal_free.unwrap_or(space.free));
    let allocatable_bytes = (free_bytes - for_checkpoint_bytes - floor_bytes).max(0);
    let in_new_segments_bytes = signed(space.spare_segment) + allocatable_bytes;
    // Another program can take all free space, so the active segment keeps half a floor of its own.
    let in_active_segment_bytes = signed(space.tail) - floor_bytes / 2;

    // A write that does not fit in the active segment skips that segment's unused end. The end is
    // shorter than the write, so at most half of the total is wasted.
    let across_segments_bytes = (in_active_segment_bytes + in_new_segments_bytes) / 2;
    at_least_zero(in_active_segment_bytes.max(across_segments_bytes))
}
