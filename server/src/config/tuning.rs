//! The size thresholds that have no flag.

/// A quarter of etcd's segment size. The values of the open segment cannot be evicted from memory,
/// and zero-filling the first segment delays a new member.
const SEGMENT_BYTES: u64 = 16_000_000;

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
