//! The first message of `quorateutl backup export`, which `quoratectl undo` reads.

use prost::Message;

/// Describes an exported state. The tags below 16 are those of etcd's `ResponseHeader`.
#[derive(Clone, PartialEq, Message)]
pub struct ExportHeader {
    /// 0 for a snapshot file, which does not record it.
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// The revision of the exported state.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// The highest revision in the backup's timeline, or in the snapshot file.
    #[prost(int64, tag = "16")]
    pub last_revision: i64,
    /// The members in a snapshot file.
    #[prost(uint64, repeated, tag = "17")]
    pub member_ids: Vec<u64>,
}
