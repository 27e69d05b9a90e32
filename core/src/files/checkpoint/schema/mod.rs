//! etcd's backend schema: the buckets, keys and value encodings in the `db` file.
//!
//! This module only encodes and decodes. It never acts on the values.
//!
//! ```text
//! alarm            AlarmMember message -> ""
//! auth             authEnabled -> 01 | 00, absent if never enabled;  authRevision -> u64
//! authRoles        name -> Role message
//! authUsers        name -> User message
//! cluster          clusterVersion -> "3.7.0";  downgrade -> JSON, absent if never set
//! key              main i64, '_', sub i64 [, 't' for a tombstone] -> KeyValue message
//! lease            ID i64 -> Lease message
//! members          ID in hex -> JSON
//! members_removed  ID in hex -> "removed"
//! meta             consistent_index -> u64;  term -> u64;  confState -> JSON;
//!                  storageVersion -> "3.7.0";
//!                  scheduledCompactRev, finishedCompactRev -> main i64, '_', sub i64
//! ```
//!
//! Integers are big-endian, so that keys sort numerically. Quorate omits any key that etcd would
//! not have written in the same state.

mod decode;
mod encode;
mod lookup;

use std::ops::Not;

use quorate_proto::authpb::{Role, User};
use quorate_proto::etcdserverpb::AlarmMember;
use quorate_proto::leasepb::Lease;
use quorate_proto::raftpb::ConfState;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use decode::Rows;
pub(crate) use decode::row;
pub(super) use decode::{read, read_membership};
pub(super) use encode::{hash, write};
pub(crate) use lookup::Lookup;

use super::json::{null_is_empty, to_go_json};
use crate::primitives::types::{Index, MemberId, Revision, Term};

/// The initial auth revision, before any user or role has changed.
pub(crate) const AUTH_REVISION_FIRST: u64 = 1;

/// All state in a `db` file except the MVCC history.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Contents {
    /// The index of the last applied Raft entry, or 0 if there is none.
    pub consistent_index: Index,
    /// The term of the last applied Raft entry, or 0 if unknown.
    pub term: Term,
    /// The voter and learner IDs in ascending order. Empty until a membership change is applied.
    pub conf_state: ConfState,
    /// The storage schema version, such as `3.7.0`. Files from etcd 3.5 have none.
    pub storage_version: Option<String>,
    /// The revision of the last requested compaction.
    pub scheduled_compact: Option<Revision>,
    /// The revision of the last compaction that has finished removing old versions of keys.
    pub finished_compact: Option<Revision>,
    /// The leases. After decoding, they are sorted by ID as an unsigned integer.
    pub leases: Vec<Lease>,
    /// The active alarms.
    pub alarms: Vec<AlarmMember>,
    /// Users and roles.
    pub auth: AuthContents,
    /// The cluster version, such as `3.7.0`. `None` until the first leader sets it.
    pub cluster_version: Option<String>,
    /// The downgrade state, or `None` if it has never been set.
    pub downgrade: Option<Downgrade>,
    /// The current cluster members.
    pub members: Vec<MemberRecord>,
    /// The IDs of removed members.
    pub members_removed: Vec<MemberId>,
}

/// The persistent state of the auth store.
#[derive(Clone, Debug, PartialEq)]
pub struct AuthContents {
    /// Whether auth is enabled. `None` means never set, which behaves like `false` but is omitted
    /// from the file.
    pub enabled: Option<bool>,
    /// The auth revision, which increases with each change to users or roles. It starts at
    /// [`AUTH_REVISION_FIRST`].
    pub revision: u64,
    /// The users. After decoding, they are sorted by name.
    pub users: Vec<User>,
    /// The roles. After decoding, they are sorted by name.
    pub roles: Vec<Role>,
}

impl Default for AuthContents {
    fn default() -> Self {
        Self {
            enabled: None,
            revision: AUTH_REVISION_FIRST,
            users: Vec::new(),
            roles: Vec::new(),
        }
    }
}

/// The state of a cluster downgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downgrade {
    /// The version to downgrade to. Empty if no downgrade is in progress.
    #[serde(rename = "target-version", default)]
    pub target_version: String,
    /// Whether a downgrade is in progress.
    #[serde(default)]
    pub enabled: bool,
}

/// A cluster member. Its JSON encoding is stored in the `members` bucket, and also in the `context`
/// field of the `ConfChange` that adds the member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRecord {
    /// The member ID.
    pub id: MemberId,
    /// The URLs at which peers reach the member.
    pub peer_urls: Vec<String>,
    /// The member's name. Empty until the member has started and published its name through Raft.
    pub name: String,
    /// The URLs at which clients reach the member. Empty until the member has started and published
    /// them through Raft.
    pub client_urls: Vec<String>,
    /// Whether the member is a non-voting learner.
    pub is_learner: bool,
}

impl MemberRecord {
    /// Encodes the member as JSON, with etcd's field order.
    pub fn to_json(&self) -> Vec<u8> {
        to_go_json(self)
    }

    /// Decodes a member from JSON, ignoring unknown fields.
    pub fn from_json(json: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(json)
    }
}

impl Serialize for MemberRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        MemberJson::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for MemberRecord {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        MemberJson::deserialize(deserializer)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "MemberId")]
struct MemberIdJson(u64);

/// The JSON layout of a [`MemberRecord`]. The fields are declared in the order in which etcd writes
/// them.
#[derive(Serialize, Deserialize)]
#[serde(remote = "MemberRecord")]
struct MemberJson {
    #[serde(with = "MemberIdJson")]
    id: MemberId,
    #[serde(rename = "peerURLs", default, deserialize_with = "null_is_empty")]
    peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "Not::not")]
    is_learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(
        rename = "clientURLs",
        default,
        deserialize_with = "null_is_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    client_urls: Vec<String>,
}

/// The value of the `confState` key.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct ConfStateJson(#[serde(with = "ConfStateFields")] ConfState);

#[derive(Serialize, Deserialize)]
#[serde(remote = "ConfState")]
struct ConfStateFields {
    #[serde(
        default,
        deserialize_with = "null_is_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    voters: Vec<u64>,
    #[serde(
        default,
        deserialize_with = "null_is_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    learners: Vec<u64>,
    #[serde(
        default,
        deserialize_with = "null_is_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    voters_outgoing: Vec<u64>,
    #[serde(
        default,
        deserialize_with = "null_is_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    learners_next: Vec<u64>,
    #[serde(default)]
    auto_leave: bool,
}

mod bucket {
    //! Bucket names, in sort order.

    pub(super) const ALARM: &str = "alarm";
    pub(super) const AUTH: &str = "auth";
    pub(super) const AUTH_ROLES: &str = "authRoles";
    pub(super) const AUTH_USERS: &str = "authUsers";
    pub(super) const CLUSTER: &str = "cluster";
    pub(super) const KEY: &str = "key";
    pub(super) const LEASE: &str = "lease";
    pub(super) const MEMBERS: &str = "members";
    pub(super) const MEMBERS_REMOVED: &str = "members_removed";
    pub(super) const META: &str = "meta";
}

mod name {
    //! Fixed key names in the `auth`, `cluster` and `meta` buckets.

    pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
    pub(super) const AUTH_REVISION: &[u8] = b"authRevision";
    pub(super) const CLUSTER_VERSION: &[u8] = b"clusterVersion";
    pub(super) const CONF_STATE: &[u8] = b"confState";
    pub(super) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
    pub(super) const DOWNGRADE: &[u8] = b"downgrade";
    pub(super) const FINISHED_COMPACT: &[u8] = b"finishedCompactRev";
    pub(super) const SCHEDULED_COMPACT: &[u8] = b"scheduledCompactRev";
    pub(super) const STORAGE_VERSION: &[u8] = b"storageVersion";
    pub(super) const TERM: &[u8] = b"term";
}

/// The byte between the main and sub parts of an encoded revision.
const REVISION_SEPARATOR: u8 = b'_';

/// The suffix that marks a revision key as a tombstone.
const TOMBSTONE: u8 = b't';

#[cfg(test)]
mod tests;
