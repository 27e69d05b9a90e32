//! The generator of key-value requests for all tiers. Every request is valid, but many are unusual.
//! The order of the random choices is part of each seed's trace.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::store::request::check_txn;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::mvccpb::KeyValue;

use super::call::equals;
pub use super::call::{get_key, get_range, numbered_key, operation, put_key};
pub use super::sessions::{contenders, lock_txn};
use crate::runtime::random::{Stream, mix};

/// The probability that a request field gets an extreme or invalid value, in parts per million.
pub(super) const BOUNDARY_PPM: u32 = 40_000;
/// A comparison uses at most this much of a value, so that requests stay small.
const COMPARED_BYTES_MAX: usize = 4_000;
/// The fraction of keys and ranges that have an unusual shape, in parts per million.
const UNUSUAL_PPM: u32 = 80_000;

/// The prefix of a generator's keys, and the end of its open-ended ranges. Deletes stay in between.
pub type KeySpace = (&'static str, &'static str);

/// Generates one client's requests. It takes revisions and operands from the client's reads.
#[derive(Debug)]
pub struct Generator {
    /// The client's randomness.
    pub stream: Stream,
    /// The client's number and the sequence number of its current request.
    pub request_id: (u64, u64),
    /// The highest revision that the client has seen.
    pub revision_seen: i64,
    /// The leases that the client has requested, whether or not they exist.
    pub leases: Vec<i64>,
    key_space: KeySpace,
    keys: u64,
    value_bytes_max: u64,
    /// The last mod revision that the client saw for each key.
    mod_revisions: BTreeMap<Bytes, i64>,
    last_read: KeyValue,
}

impl Generator {
    /// Creates a generator for `keys` numbered keys and the unusual keys between them.
    pub fn new(stream: Stream, key_space: KeySpace, keys: u64, value_bytes_max: u64) -> Self {
        Self {
            stream,
            request_id: (0, 0),
            revision_seen: 1,
            leases: Vec::new(),
            key_space,
            keys,
            value_bytes_max,
            mod_revisions: BTreeMap::new(),
            last_read: KeyValue::default(),
        }
    }

    /// Records the response to a read. Pass the `request` only if the read was linearizable.
    pub fn on_read(&mut self, request: Option<&pb::RangeRequest>, response: &pb::RangeResponse) {
        if let Some(request) = request.filter(|it| it.revision == 0) {
            // The key is absent unless the response contains it.
            self.mod_revisions.insert(request.key.clone(), 0);
        }
        if let Some(kv) = response.kvs.first() {
            self.last_read = kv.clone();
        }
        for kv in &response.kvs {
            self.revision_seen = self.revision_seen.max(kv.mod_revision);
            self.mod_revisions.insert(kv.key.clone(), kv.mod_revision);
        }
    }

    /// Returns a text that is unique to the current request.
    pub fn tag(&self) -> String {
        format!("{}.{}", self.request_id.0, self.request_id.1)
    }

    fn key(&self, number: u64) -> Bytes {
        numbered_key(self.key_space.0, number)
    }

    /// Generates a compaction that is usually less than `behind_max` revisions old.
    pub fn sample_compaction(&mut self, behind_max: u64) -> pb::CompactionRequest {
        let recent = self.revision_seen - self.stream.below(behind_max.max(1)) as i64 + 1;
        let revision = match self.stream.chance(BOUNDARY_PPM) {
            true => *self.stream.pick(&[-1, 0, 1, i64::MAX]),
            false => recent.max(1),
        };
        let physical = self.stream.chance(300_000);
        pb::CompactionRequest { revision, physical }
    }

    /// Generates a put, which may use one of the latest [`Self::leases`].
    pub fn sample_put(&mut self) -> pb::PutRequest {
        let value = self.sample_value();
        // Older leases have often expired, so choose among the last two.
        let recent = &self.leases[self.leases.len().saturating_sub(2)..];
        let lease = match !recent.is_empty() && self.stream.chance(300_000) {
            true => *self.stream.pick(recent),
            false => 0,
        };
        let ignore_value = self.stream.chance(50_000);
        pb::PutRequest {
            key: self.sample_key(),
            value: if ignore_value { Bytes::new() } else { value },
            lease,
            prev_kv: self.stream.chance(200_000),
            ignore_value,
            ignore_lease: lease == 0 && self.stream.chance(60_000),
        }
    }

    /// Generates a delete within the key space.
    pub fn sample_delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, range_end) = self.sample_key_range();
        pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.stream.chance(300_000),
        }
    }

    pub(crate) fn sample_range(&mut self) -> pb::RangeRequest {
        match self.stream.chance(150_000) {
            true => self.sample_filtered_range(),
            false => self.sample_plain_range(),
        }
    }

    /// Generates a range for a read outside a transaction, where any negative revision means the
    /// current one.
    pub fn sample_read(&mut self) -> pb::RangeRequest {
        let mut range = self.sample_range();
        if self.stream.chance(BOUNDARY_PPM) {
            range.revision = *self.stream.pick(&[-1, 1, i64::MIN, i64::MAX]);
        }
        if self.stream.chance(BOUNDARY_PPM) {
            range.key = Bytes::from_static(b"\0");
        }
        range
    }

    fn sample_plain_range(&mut self) -> pb::RangeRequest {
        let (key, range_end) = self.sample_key_range();
        let is_old = self.stream.chance(250_000);
        let revision = self.revision_seen - (self.stream.below(20) as i64 - 2);
        let has_limit = self.stream.chance(200_000);
        let limit = has_limit.then(|| *self.stream.pick(&[1, 1, 2, 2, 3, 4, -1, i64::MAX]));
        pb::RangeRequest {
            key,
            range_end,
            limit: limit.unwrap_or(0),
            revision: if is_old { revision.max(0) } else { 0 },
            keys_only: self.stream.chance(100_000),
            count_only: self.stream.chance(100_000),
            ..pb::RangeRequest::default()
        }
    }

    /// Generates a range read with random revision filters and sort options.
    pub(super) fn sample_filtered_range(&mut self) -> pb::RangeRequest {
        let mut range = self.sample_plain_range();
        // Sorting and filtering are trivial for a single key.
        if self.stream.chance(600_000) {
            range.key = self.key(0);
            range.range_end = self.key(self.keys);
        }
        let seen = self.revision_seen.max(1);
        let known: Vec<_> = self.mod_revisions.values().copied().chain([seen]).collect();
        let mut bound = || match self.stream.below(6) {
            0 => self.stream.between(1, seen as u64) as i64,
            1 => *self.stream.pick(&known),
            _ => 0,
        };
        pb::RangeRequest {
            min_mod_revision: bound(),
            max_mod_revision: bound(),
            min_create_revision: bound(),
            max_create_revision: bound(),
            sort_order: self.stream.below(3) as i32,
            sort_target: self.stream.below(5) as i32,
            ..range
        }
    }

    pub(super) fn sample_get(&mut self) -> pb::RangeRequest {
        get_key(self.sample_key())
    }

    /// Returns a transaction that executes `put` if the key is unchanged since the client last read
    /// it, and otherwise reads the key.
    pub fn compare_and_swap(&self, put: pb::PutRequest) -> pb::TxnRequest {
        let read = get_key(put.key.clone());
        pb::TxnRequest {
            compare: vec![self.unchanged_since_read(put.key.clone())],
            success: vec![operation(Request::RequestPut(put))],
            failure: vec![operation(Request::RequestRange(read))],
        }
    }

    /// Returns a comparison that succeeds if the key's mod revision is the one that the client last
    /// read.
    pub(super) fn unchanged_since_read(&self, key: Bytes) -> pb::Compare {
        let seen = self.mod_revisions.get(&key).copied().unwrap_or(0);
        equals(key, TargetUnion::ModRevision(seen))
    }

    /// Generates a read-only transaction. On average, at least half of the generated transactions
    /// have no operations, only comparisons.
    pub fn sample_read_txn(&mut self) -> pb::TxnRequest {
        let compares = self.stream.below(3);
        let compare = (0..compares).map(|_| self.sample_compare()).collect();
        let ranges_max = 3 * self.stream.below(2);
        let serializable = self.stream.chance(300_000);
        let mut ranges = || -> Vec<_> {
            let count = self.stream.below(ranges_max + 1);
            let range = |_| pb::RangeRequest {
                serializable,
                ..self.sample_range()
            };
            let ranges = (0..count).map(range).map(Request::RequestRange);
            ranges.map(operation).collect()
        };
        pb::TxnRequest {
            compare,
            success: ranges(),
            failure: ranges(),
        }
    }

    /// Generates a random, possibly nested transaction that is valid and contains a write.
    pub fn sample_txn(&mut self) -> pb::TxnRequest {
        loop {
            let txn = self.sample_any_txn(2);
            if check_txn(&txn, 128).is_ok() && !quorate_core::store::request::is_read_only(&txn) {
                return txn;
            }
        }
    }

    fn sample_any_txn(&mut self, depth: u32) -> pb::TxnRequest {
        let compares = self.stream.below(3);
        pb::TxnRequest {
            compare: (0..compares).map(|_| self.sample_compare()).collect(),
            success: self.sample_operations(depth),
            failure: self.sample_operations(depth),
        }
    }

    fn sample_operations(&mut self, depth: u32) -> Vec<pb::RequestOp> {
        let count = self.stream.below(4);
        let mut operations = Vec::new();
        for _ in 0..count {
            operations.push(operation(match self.stream.below(10) {
                0..=4 => Request::RequestPut(self.sample_put()),
                5 | 6 => Request::RequestDeleteRange(self.sample_delete()),
                7 if depth > 0 => Request::RequestTxn(self.sample_any_txn(depth - 1)),
                _ => Request::RequestRange(self.sample_range()),
            }));
        }
        operations
    }

    fn sample_compare(&mut self) -> pb::Compare {
        let (mut key, range_end) = self.sample_key_range();
        // Operands at or next to a key's real fields are the ones that tell the operators apart.
        let known = &self.last_read;
        if !known.key.is_empty() && self.stream.chance(400_000) {
            key = known.key.clone();
        }
        let offset = *self.stream.pick(&[-1, 0, 0, 1]);
        let operand = match self.stream.below(8) {
            0 => TargetUnion::Version(self.stream.below(4) as i64),
            1 => TargetUnion::Version(known.version + offset),
            2 => TargetUnion::CreateRevision(known.create_revision + offset),
            3 => TargetUnion::ModRevision(self.mod_revisions.get(&key).unwrap_or(&0) + offset),
            4 => TargetUnion::Value(Bytes::from_static(if offset == 0 { b"" } else { b"1" })),
            5 => TargetUnion::Value(
                known
                    .value
                    .slice(..known.value.len().min(COMPARED_BYTES_MAX)),
            ),
            6 => TargetUnion::Lease(known.lease),
            _ => TargetUnion::Lease(self.leases.last().copied().unwrap_or(0)),
        };
        let results = [
            CompareResult::Equal,
            CompareResult::NotEqual,
            CompareResult::Greater,
            CompareResult::Less,
        ];
        let mut compare = pb::Compare {
            result: *self.stream.pick(&results) as i32,
            range_end,
            ..equals(key, operand)
        };
        // An operand that is missing or belongs to another target counts as zero.
        if self.stream.chance(BOUNDARY_PPM) {
            compare.target = self.stream.below(5) as i32;
            compare
                .target_union
                .take_if(|_| self.stream.chance(500_000));
        }
        compare
    }

    /// Samples one of the shared keys, or occasionally a key that sorts between two of them.
    pub fn sample_key(&mut self) -> Bytes {
        let number = self.stream.below(self.keys);
        let plain = self.key(number);
        if !self.stream.chance(UNUSUAL_PPM) {
            return plain;
        }
        // These are the immediate successor, a key that is not UTF-8, and two keys that differ only
        // after a long common prefix. Their length also needs a two-byte varint.
        let suffix = match self.stream.below(4) {
            0 => vec![0],
            1 => vec![0xff, 0xff],
            last => [&[b'/'; 130][..], &[last as u8]].concat(),
        };
        [&plain[..], &suffix].concat().into()
    }

    /// Samples a (key, range end) pair that covers one key, a few keys, all keys from a start key
    /// on, or no key.
    pub(crate) fn sample_key_range(&mut self) -> (Bytes, Bytes) {
        if self.stream.chance(UNUSUAL_PPM) {
            // The end is the start itself, lies before it, or is as unusual as the start.
            return (self.sample_key(), self.sample_key());
        }
        let first = self.stream.below(self.keys);
        match self.stream.below(10) {
            0..=6 => (self.sample_key(), Bytes::new()),
            7 | 8 => {
                let end = first + self.stream.between(1, 4);
                (self.key(first), self.key(end))
            }
            _ => (self.key(first), self.key_space.1.into()),
        }
    }

    /// Samples a value. The store keeps a large value compressed, as a delta against an earlier
    /// version, or in a file if it is incompressible, so the contents vary accordingly.
    fn sample_value(&mut self) -> Bytes {
        let length_max = self.value_bytes_max as usize;
        let length = self.stream.below(length_max as u64 + 1) as usize;
        let tag = self.tag();
        match self.stream.below(10) {
            0 => noise(self.stream.next_u64(), length),
            1 | 2 => {
                let mut document = noise(0, length_max);
                let tail = document[length..].iter_mut();
                tail.zip(tag.bytes()).for_each(|(old, new)| *old = new);
                document
            }
            _ => tag.bytes().cycle().take(length).collect(),
        }
        .into()
    }
}

/// Returns `length` incompressible bytes, which depend only on `seed`.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let words = (1..=length.div_ceil(8) as u64).map(|word| mix(seed ^ word).to_le_bytes());
    let mut bytes = words.collect::<Vec<_>>().into_flattened();
    bytes.truncate(length);
    bytes
}
