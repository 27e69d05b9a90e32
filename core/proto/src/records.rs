//! Constructors and enum field accessors for protobuf messages that must be encoded exactly as in
//! etcd.
//!
//! As in etcd, the constructors omit an empty `Bytes` or a zero request ID from the encoding. The
//! accessors return an error if the field holds an unknown enum value.

use bytes::Bytes;
use prost::{Message as _, UnknownEnumValue};

use crate::raftpb::{
    ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Message, MessageType,
    Snapshot, SnapshotMetadata,
};
use crate::walpb::Record;

impl Record {
    /// Type of the record whose data is an encoded `etcdserverpb::Metadata`.
    pub const METADATA: i64 = 1;
    /// Type of the record whose data is an encoded `raftpb::Entry`.
    pub const ENTRY: i64 = 2;
    /// Type of the record whose data is an encoded `raftpb::HardState`.
    pub const STATE: i64 = 3;
    /// Type of the first record in each WAL segment. It has no data, and its `crc` field is the
    /// initial value of the segment's rolling CRC.
    pub const CRC: i64 = 4;
    /// Type of the record whose data is an encoded `walpb::Snapshot`.
    pub const SNAPSHOT: i64 = 5;

    /// Creates a record. `crc` is the rolling CRC up to and including `data`.
    pub fn new(record_type: i64, crc: u32, data: Bytes) -> Self {
        Self {
            r#type: record_type,
            crc,
            data: some_unless_empty(data),
        }
    }
}

impl Entry {
    /// Creates a normal entry. With empty `data`, this is the no-op that a new leader appends.
    pub fn normal(term: u64, index: u64, data: Bytes) -> Self {
        Self {
            r#type: None,
            term,
            index,
            data: some_unless_empty(data),
        }
    }

    /// Creates a membership change entry.
    pub fn conf_change(term: u64, index: u64, change: &ConfChange) -> Self {
        let data = Bytes::from(change.encode_to_vec());
        Self {
            r#type: Some(EntryType::EntryConfChange as i32),
            term,
            index,
            data: some_unless_empty(data),
        }
    }

    /// Returns the entry type. Fails if the stored type number is not one that etcd defines.
    pub fn kind(&self) -> Result<EntryType, UnknownEnumValue> {
        self.r#type
            .map_or(Ok(EntryType::EntryNormal), EntryType::try_from)
    }

    /// Returns the data without copying, or empty bytes if there is none.
    pub fn payload(&self) -> Bytes {
        self.data.clone().unwrap_or_default()
    }
}

impl HardState {
    /// Whether term, vote and commit index are all zero. etcd does not write such a state to the
    /// WAL.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl ConfState {
    /// Creates a configuration that is not in joint consensus. etcd never uses joint consensus.
    pub fn simple(voters: Vec<u64>, learners: Vec<u64>) -> Self {
        Self {
            voters,
            learners,
            ..Self::default()
        }
    }
}

impl Snapshot {
    /// Creates a snapshot that covers all entries up to `index`.
    pub fn new(index: u64, term: u64, conf_state: ConfState, data: Bytes) -> Self {
        Self {
            data: some_unless_empty(data),
            metadata: SnapshotMetadata {
                conf_state,
                index,
                term,
            },
        }
    }
}

impl ConfChange {
    /// Creates a membership change. An `id` of 0 means that no request is waiting for the result.
    pub fn new(id: u64, kind: ConfChangeType, node_id: u64, context: Bytes) -> Self {
        Self {
            id: (id != 0).then_some(id),
            r#type: kind as i32,
            node_id,
            context: some_unless_empty(context),
        }
    }

    /// Returns the type of the conf change, or an error if `type` holds an enum value that etcd
    /// does not define.
    pub fn kind(&self) -> Result<ConfChangeType, UnknownEnumValue> {
        ConfChangeType::try_from(self.r#type)
    }
}

impl Message {
    /// Returns the message type, or an error if etcd does not define its number.
    pub fn kind(&self) -> Result<MessageType, UnknownEnumValue> {
        MessageType::try_from(self.r#type)
    }
}

fn some_unless_empty(bytes: Bytes) -> Option<Bytes> {
    (!bytes.is_empty()).then_some(bytes)
}
