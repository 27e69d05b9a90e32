//! The size thresholds that have no flag.

use quorate_core::files::wal;

/// A quarter of etcd's segment size. The values of the open segment cannot be evicted from memory,
/// and zero-filling the first segment delays a new member.
const SEGMENT_BYTES: u64 = 16_000_000;

/// Returns the segment size from which the plan for disk space derives its reserves. They must hold
/// the largest request, exceed the disk's own reserve for the WAL, and match `quorateutl sizing`, so
/// they are those of etcd's segments. Only a simulation scales them down.
pub(crate) fn planned_segment_bytes(segment_bytes: u64) -> u64 {
    match segment_bytes {
        SEGMENT_BYTES => wal::Options::default().segment_bytes,
        simulated => simulated,
    }
}

/// Size thresholds of a member. Simulations use smaller values than the defaults.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// The preallocated size of a WAL segment.
    pub segment_bytes: u64,
    /// The minimum WAL growth, in bytes, that triggers a checkpoint. If the store was larger than
    /// this at the previous checkpoint, the WAL must grow by that larger size instead.
    pub checkpoint_bytes_min: u64,
    /// The size limit of the Raft log cache. Followers that need older entries are served from the
    /// WAL.
    pub log_bytes_in_memory_max: usize,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            segment_bytes: SEGMENT_BYTES,
            checkpoint_bytes_min: 64 << 20,
            log_bytes_in_memory_max: 16 << 20,
        }
    }
}
