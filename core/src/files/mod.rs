//! etcd's file formats: the checkpoint and the WAL.

pub mod checkpoint;
pub mod wal;
