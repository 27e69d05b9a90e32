//! The bulk workload: clients write, read and delete many keys per request.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use super::call::{Call, delete, get_range, key, operation, put_key, txn};
use super::client::Client;
use crate::case::load::BULK_KEYS;

/// The maximum number of keys in one transaction. This value is below etcd's limit of 128
/// operations.
const TXN_KEYS_MAX: u64 = 100;

impl Client {
    /// Generates a write, delete or read that covers many keys.
    pub(crate) fn sample_bulk_call(&mut self) -> Call {
        let parent = key(self.kv.stream.below(self.group.keys));
        let first = self.kv.stream.below(BULK_KEYS);
        let count = self.kv.stream.between(1, TXN_KEYS_MAX);
        let range_end = child_key(&parent, first + 3 * count);
        let range = get_range(child_key(&parent, first), range_end);
        match self.kv.stream.below(20) {
            0..=12 => txn(self.sample_bulk_put(&parent, first, count)),
            13 => delete(pb::DeleteRangeRequest {
                key: range.key,
                range_end: range.range_end,
                prev_kv: self.kv.stream.chance(300_000),
            }),
            14 | 15 => Call::Read(range),
            shape => {
                let back = self.kv.stream.below(60) as i64;
                let everything = pb::RangeRequest {
                    revision: (self.kv.revision_seen - back).max(0),
                    count_only: shape == 16,
                    limit: if shape == 17 { 200 } else { 0 },
                    ..get_range(key(0), Bytes::from_static(b"\0"))
                };
                Call::SerializableRead(everything)
            }
        }
    }

    /// Generates a transaction that puts `count` numbered keys under `parent`. The numbers start at
    /// `first` and increase by a fixed step, which is chosen at random.
    fn sample_bulk_put(&mut self, parent: &Bytes, first: u64, count: u64) -> pb::TxnRequest {
        let step = self.kv.stream.between(1, 5);
        let length = self.kv.stream.below(self.group.value_bytes_max + 1) as usize;
        let value = Bytes::from(vec![b'0' + (self.operation % 10) as u8; length]);
        let put = |number| put_key(child_key(parent, first + number * step), value.clone(), 0);
        let puts = (0..count).map(put).map(Request::RequestPut);
        pb::TxnRequest {
            success: puts.map(operation).collect(),
            ..pb::TxnRequest::default()
        }
    }
}

/// Returns the key with this number under the prefix `parent`.
fn child_key(parent: &Bytes, number: u64) -> Bytes {
    let mut key = parent.to_vec();
    // Give some keys a long common prefix.
    let infix = if parent.ends_with(b"b") {
        "/further/down/the/tree"
    } else {
        ""
    };
    key.extend_from_slice(format!("{infix}/{number:04}").as_bytes());
    key.into()
}
