//! etcd's file formats: the checkpoint and the WAL.

pub(crate) mod checkpoint;
pub(crate) mod wal;
