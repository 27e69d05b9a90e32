//! The numbered keys under the prefix `k/`, with which most fixtures are filled.

use std::ops::Range;
use std::sync::LazyLock;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_testkit::requests;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::http2::Connection;

/// The limits on one transaction that writes a dataset.
const TXN_PUTS_MAX: usize = 1_000;
const TXN_BYTES_MAX: usize = 1 << 20;
const TXNS_IN_FLIGHT: usize = 4;
/// The size of each pool in [`VALUE_POOLS`]. It exceeds the largest value at the largest scale.
const POOL_BYTES: usize = 4 << 20;

/// Random bytes and random hexadecimal digits, from which values are sliced. Quorate stores large
/// values differently depending on whether they compress, so a dataset has both kinds.
static VALUE_POOLS: LazyLock<[Bytes; 2]> = LazyLock::new(|| {
    let mut random = vec![0_u8; POOL_BYTES];
    StdRng::seed_from_u64(1).fill(&mut random[..]);
    let digit = |byte: &u8| b"0123456789abcdef"[usize::from(byte % 16)];
    let digits: Vec<_> = random.iter().map(digit).collect();
    [random.into(), digits.into()]
});

/// The number and size of a fixture's keys.
#[derive(Clone, Copy)]
pub(crate) struct Dataset {
    pub(super) keys: usize,
    /// The number of bytes between the prefix and a key's number. All keys share these bytes, which
    /// is the worst case for comparisons.
    pub(super) key_padding: usize,
    pub(super) value_bytes: usize,
}

impl Dataset {
    pub(crate) fn small(keys: usize) -> Self {
        Self {
            keys,
            key_padding: 0,
            value_bytes: 16,
        }
    }

    pub(super) fn key(&self, index: usize) -> String {
        format!("k/{}{index:08}", "x".repeat(self.key_padding))
    }

    /// Maps consecutive numbers to indexes that are spread over the dataset.
    pub(super) fn scatter(&self, number: usize) -> usize {
        const PRIME: usize = 104_729;
        number * PRIME % self.keys
    }

    pub(super) fn get(&self, index: usize) -> pb::RangeRequest {
        requests::get(&self.key(index))
    }

    pub(super) fn range(&self, indexes: Range<usize>) -> pb::RangeRequest {
        requests::range(&self.key(indexes.start), &self.key(indexes.end))
    }

    /// Builds a request for all keys.
    pub(super) fn all(&self) -> pb::RangeRequest {
        self.range(0..self.keys)
    }

    pub(super) fn put(&self, index: usize) -> pb::PutRequest {
        const PRIME: usize = 100_003;
        let start = index * PRIME % (POOL_BYTES - self.value_bytes);
        pb::PutRequest {
            key: self.key(index).into(),
            value: VALUE_POOLS[index % 2].slice(start..start + self.value_bytes),
            ..Default::default()
        }
    }

    /// Writes every key once.
    pub(super) fn write(&self, connection: &mut Connection) -> Result<(), String> {
        self.write_with_leases(connection, |_| 0)
    }

    /// Writes every key once, and attaches it to the lease that `lease` returns for its index.
    pub(super) fn write_with_leases(
        &self,
        connection: &mut Connection,
        lease: impl Fn(usize) -> i64,
    ) -> Result<(), String> {
        let put_bytes = self.key_padding + self.value_bytes;
        let per_txn = (TXN_BYTES_MAX / put_bytes).clamp(1, TXN_PUTS_MAX);
        let put = |index| {
            Request::RequestPut(pb::PutRequest {
                lease: lease(index),
                ..self.put(index)
            })
        };
        let txn = |number: usize| {
            let first = number * per_txn;
            requests::txn((first..self.keys.min(first + per_txn)).map(put))
        };
        let txns = self.keys.div_ceil(per_txn);
        let responses = connection.call_each("KV/Txn", txns, TXNS_IN_FLIGHT, txn);
        responses.map(drop)
    }
}

/// Makes `request` read at `revision`.
pub(super) fn at(revision: i64, request: pb::RangeRequest) -> pb::RangeRequest {
    pb::RangeRequest {
        revision,
        ..request
    }
}

/// Builds a request that deletes the keys that `range` covers.
pub(super) fn delete(range: pb::RangeRequest, prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: range.key,
        range_end: range.range_end,
        prev_kv,
    }
}
