//! The messages with which a member fetches a damaged value from its peers.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::FileDamage;
use crate::primitives::types::MemberId;

/// Identifies one version of a key on every member, and verifies a copy of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ValueId {
    /// The revision that wrote the value.
    pub revision: i64,
    /// The length of the encoded `KeyValue`.
    pub length: usize,
    /// The CRC-32C of the encoded `KeyValue`, from before the damage.
    pub checksum: u32,
}

impl ValueId {
    /// Returns whether `copy` is an intact copy of this value.
    pub fn is_repaired_by(&self, copy: &ValueCopy) -> bool {
        matches!(copy, ValueCopy::Found(record)
            if record.len() == self.length && crc32c::crc32c(record) == self.checksum)
    }
}

/// A member's response to a request for a value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValueCopy {
    /// The encoded `KeyValue`.
    Found(Bytes),
    /// The member is healthy, but will never supply the value: it has compacted the revision, or
    /// it lacks this protocol.
    Gone,
    /// The member is unreachable, has not reached the revision, or has damaged values itself.
    Unavailable,
}

/// A value that the driver must request; see [`crate::protocol::interface::Output::FetchValue`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueQuery {
    /// The value.
    pub id: ValueId,
    /// The members to query. They include this member, because a second read can succeed.
    pub members: Vec<MemberId>,
    /// The key and the damage, on the first attempt only.
    pub discovery: Option<(Bytes, FileDamage)>,
}
