//! Runs the members as the server would: their processes, node steps, disk threads and peer links,
//! and the background tasks of each.

pub(super) mod auto_compaction;
pub(super) mod availability;
pub(super) mod batching;
pub(super) mod hash_queries;
pub(super) mod lifecycle;
pub(super) mod links;
pub(super) mod node_step;
pub(super) mod rejoin;
pub(super) mod slow_disk;
pub(super) mod snapshots;
pub(super) mod storage;
pub(super) mod volumes;
