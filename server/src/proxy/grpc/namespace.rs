//! Key namespacing (`--namespace`): adds a prefix to the keys in requests, and strips it from the
//! keys in responses.
//!
//! An empty prefix changes nothing.

use bytes::{Bytes, BytesMut};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::response_op::Response as TxnOpResponse;
use quorate_proto::mvccpb::{Event, KeyValue};

/// etcd's special `range_end`, which selects every key from `key` onward.
const OPEN_RANGE_END: &[u8] = b"\0";

/// A key prefix that is hidden from clients. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Namespace {
    prefix: Bytes,
    /// The exclusive end of the namespace: the first key after all keys with the prefix.
    end: Bytes,
}

impl Namespace {
    pub(super) fn new(prefix: &str) -> Self {
        // UTF-8 never contains the byte 0xff, so the increment cannot overflow.
        let end = match prefix.as_bytes() {
            [] => Bytes::from_static(OPEN_RANGE_END),
            [start @ .., last] => [start, &[last + 1]].concat().into(),
        };
        Self {
            prefix: Bytes::copy_from_slice(prefix.as_bytes()),
            end,
        }
    }

    pub(super) fn is_root(&self) -> bool {
        self.prefix.is_empty()
    }

    pub(super) fn prefix_key(&self, key: &mut Bytes) {
        let mut prefixed = BytesMut::with_capacity(self.prefix.len() + key.len());
        prefixed.extend_from_slice(&self.prefix);
        prefixed.extend_from_slice(key);
        *key = prefixed.freeze();
    }

    /// Adds the prefix to a key range. An open-ended range stops at the end of the namespace.
    pub(super) fn prefix_range(&self, key: &mut Bytes, range_end: &mut Bytes) {
        if self.is_root() {
            return;
        }
        self.prefix_key(key);
        if range_end.as_ref() == OPEN_RANGE_END {
            *range_end = self.end.clone();
        } else if !range_end.is_empty() {
            self.prefix_key(range_end);
        }
    }

    pub(super) fn prefix_put(&self, request: &mut pb::PutRequest) {
        if !self.is_root() {
            self.prefix_key(&mut request.key);
        }
    }

    /// Removes the prefix from `key`, if present.
    pub(super) fn strip(&self, key: &mut Bytes) {
        if key.starts_with(&self.prefix) {
            *key = key.slice(self.prefix.len()..);
        }
    }

    pub(super) fn strip_all<'a>(&self, kvs: impl IntoIterator<Item = &'a mut KeyValue>) {
        if self.is_root() {
            return;
        }
        for kv in kvs {
            self.strip(&mut kv.key);
        }
    }

    pub(super) fn strip_events(&self, events: &mut [Event]) {
        for event in events {
            self.strip_all(event.kv.iter_mut().chain(&mut event.prev_kv));
        }
    }

    /// Strips the prefix from a lease's attached keys, and drops the keys outside the namespace.
    pub(super) fn strip_keys(&self, keys: &mut Vec<Bytes>) {
        keys.retain(|key| key.starts_with(&self.prefix));
        for key in keys {
            self.strip(key);
        }
    }

    pub(super) fn strip_txn(&self, response: &mut pb::TxnResponse) {
        for operation in &mut response.responses {
            match &mut operation.response {
                Some(TxnOpResponse::ResponseRange(range)) => self.strip_all(&mut range.kvs),
                Some(TxnOpResponse::ResponsePut(put)) => self.strip_all(&mut put.prev_kv),
                Some(TxnOpResponse::ResponseDeleteRange(delete)) => {
                    self.strip_all(&mut delete.prev_kvs)
                }
                Some(TxnOpResponse::ResponseTxn(txn)) => self.strip_txn(txn),
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefixed_range(prefix: &str, key: &str, end: &str) -> (Bytes, Bytes) {
        let mut key = Bytes::copy_from_slice(key.as_bytes());
        let mut end = Bytes::copy_from_slice(end.as_bytes());
        Namespace::new(prefix).prefix_range(&mut key, &mut end);
        (key, end)
    }

    #[test]
    fn ranges_are_confined_to_the_prefix() {
        assert_eq!(prefixed_range("p/", "a", ""), ("p/a".into(), "".into()));
        assert_eq!(prefixed_range("p/", "a", "c"), ("p/a".into(), "p/c".into()));
        assert_eq!(
            prefixed_range("p/", "\0", "\0"),
            ("p/\0".into(), "p0".into())
        );
        assert_eq!(prefixed_range("", "a", "\0"), ("a".into(), "\0".into()));
    }

    #[test]
    fn range_end_is_the_successor_of_the_prefix() {
        for (prefix, end) in [("a", "b"), ("a/", "a0"), ("", "\0")] {
            assert_eq!(Namespace::new(prefix).end, end);
        }
    }
}
