//! The records that responses of several services contain.

pub use quorate_proto::mvccpb::event::EventType;
use quorate_proto::{etcdserverpb as pb, mvccpb};

#[cfg(doc)]
use crate::Error;
use crate::error::Result;

messages! {
    /// The member that sent a response, and its state at that time.
    ResponseHeader(pb::ResponseHeader) {
        /// The ID of the cluster.
        cluster_id: copy<u64>,
        /// The ID of the member.
        member_id: copy<u64>,
        /// The revision of the store.
        revision: copy<i64>,
        /// The member's Raft term.
        raft_term: copy<u64>,
        /// The ID of the leader, or zero if the member does not report it.
        leader_id: copy<u64>,
    }
    /// A key with its value and revisions.
    KeyValue(mvccpb::KeyValue) {
        /// The key.
        key: bytes,
        /// The value.
        value: bytes,
        /// The revision that created the key.
        create_revision: copy<i64>,
        /// The revision that last changed the key.
        mod_revision: copy<i64>,
        /// The number of puts since the key's creation, including the first.
        version: copy<i64>,
        /// The ID of the key's lease, or zero.
        lease: copy<i64>,
    }
}

impl From<ResponseHeader> for pb::ResponseHeader {
    fn from(header: ResponseHeader) -> Self {
        Self {
            cluster_id: header.cluster_id,
            member_id: header.member_id,
            revision: header.revision,
            raft_term: header.raft_term,
            leader_id: header.leader_id,
        }
    }
}

impl KeyValue {
    /// The key as UTF-8.
    ///
    /// # Errors
    /// Returns [`Error::Utf8Error`] if the bytes are not valid UTF-8.
    pub fn key_str(&self) -> Result<&str> {
        Ok(str::from_utf8(&self.key)?)
    }

    /// The value as UTF-8.
    ///
    /// # Errors
    /// Returns [`Error::Utf8Error`] if the bytes are not valid UTF-8.
    pub fn value_str(&self) -> Result<&str> {
        Ok(str::from_utf8(&self.value)?)
    }

    /// Returns the key and the value, detached from the buffer of their response.
    pub fn into_key_value(self) -> (Vec<u8>, Vec<u8>) {
        (self.key.to_vec(), self.value.to_vec())
    }
}

impl From<KeyValue> for mvccpb::KeyValue {
    fn from(kv: KeyValue) -> Self {
        Self {
            key: kv.key,
            value: kv.value,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
        }
    }
}

/// A change to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    event_type: EventType,
    kv: Option<KeyValue>,
    prev_kv: Option<KeyValue>,
}

impl Event {
    /// Whether the key was put or deleted.
    pub fn event_type(&self) -> EventType {
        self.event_type
    }

    /// The key after the change. A deleted key has only its name and its mod revision.
    pub fn kv(&self) -> Option<&KeyValue> {
        self.kv.as_ref()
    }

    /// The key before the change, if the watch requested it.
    pub fn prev_kv(&self) -> Option<&KeyValue> {
        self.prev_kv.as_ref()
    }
}

impl From<mvccpb::Event> for Event {
    fn from(event: mvccpb::Event) -> Self {
        Self {
            event_type: event.r#type(),
            kv: event.kv.map(Into::into),
            prev_kv: event.prev_kv.map(Into::into),
        }
    }
}
