//! The threads that run the sans-IO Raft node and perform its I/O. The consensus thread owns the
//! node, and hands work to the WAL, checkpoint, snapshot and eviction threads.

mod availability;
pub(crate) mod checkpointer;
pub(crate) mod consensus;
pub(crate) mod corruption_check;
mod elections;
mod events;
pub(crate) mod eviction;
pub(crate) mod incremental_sync;
pub(crate) mod peers;
mod repair;
pub(crate) mod scrubber;
mod segments;
pub(crate) mod snapshots;
pub(crate) mod space;
#[cfg(test)]
mod tests;
pub(crate) mod tickets;
pub(crate) mod wal_writer;
