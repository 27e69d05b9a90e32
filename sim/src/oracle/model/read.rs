//! Read path of the reference model: range queries at any revision, and transaction comparisons.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::primitives::error::RequestError;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response as ResponseOf;
use quorate_proto::mvccpb::KeyValue;

use super::{Change, Model, branch, header, in_range};

impl Model {
    /// Returns the key-value pair of `key` at `revision`, if the key existed then.
    pub fn get(&self, key: &[u8], revision: i64) -> Option<&KeyValue> {
        let mut versions = self.keys.get(key)?.iter();
        let newest = versions.rfind(|change| change.kv.mod_revision <= revision)?;
        (!newest.deleted).then_some(&newest.kv)
    }

    /// Returns whether the store had no keys at `revision`.
    pub fn is_empty_at(&self, revision: i64) -> bool {
        self.keys_at(revision).next().is_none()
    }

    /// Returns whether the hash at `revision` is the same before and after a compaction to it. That
    /// needs a key which this revision cannot have deleted and put again.
    pub(crate) fn has_stable_hash_at(&self, revision: i64) -> bool {
        let first = self.changes_from(revision).first();
        let first_put = first.filter(|it| !it.deleted).map(|it| &it.kv);
        self.keys_at(revision)
            .any(|it| it.mod_revision < revision || Some(it) == first_put)
    }

    /// Returns the changes that a store at `revision` still holds after it has been fully compacted
    /// to `compacted`. Each item is (main revision, sub revision, change).
    ///
    /// All changes above `compacted` are retained. At or below `compacted`, only the newest change
    /// of each key is retained. If that change is a deletion, it is dropped too, unless its
    /// revision is exactly `compacted`.
    pub fn kept(&self, revision: i64, compacted: i64) -> impl Iterator<Item = (i64, i64, &Change)> {
        let is_below = move |change: &&Change| change.kv.mod_revision <= compacted;
        let newest = self.keys.iter().filter_map(move |(key, versions)| {
            let newest = versions.iter().rev().find(is_below)?;
            let is_kept = !newest.deleted || newest.kv.mod_revision == compacted;
            is_kept.then_some((key, newest.kv.mod_revision))
        });
        let newest: BTreeMap<_, _> = newest.collect();
        let all = (1..=revision).flat_map(|main| {
            let changes = self.changes_from(main).iter();
            let same_revision = changes.take_while(move |change| change.kv.mod_revision == main);
            (0..)
                .zip(same_revision)
                .map(move |(sub, change)| (main, sub, change))
        });
        all.filter(move |(main, sub, change)| {
            let key = &change.kv.key;
            let is_last = || {
                let later = self.changes_from(*main).iter().skip(*sub as usize + 1);
                let mut same_revision = later.take_while(|other| other.kv.mod_revision == *main);
                same_revision.all(|other| other.kv.key != key)
            };
            *main > compacted || newest.get(key) == Some(main) && is_last()
        })
    }

    /// Returns the expected response to a range request from a store at revision `current` with
    /// compact revision `compacted`. As in etcd, `count` covers the whole range, ignoring the
    /// revision filters and the limit.
    pub fn range(
        &self,
        request: &pb::RangeRequest,
        current: i64,
        compacted: i64,
    ) -> Result<pb::RangeResponse, RequestError> {
        if request.revision > current {
            return Err(RequestError::FutureRev);
        }
        let revision = match request.revision {
            ..=0 => current,
            revision => revision,
        };
        if revision < compacted {
            return Err(RequestError::Compacted);
        }
        let mut kvs = self.range_at(&request.key, &request.range_end, revision);
        let count = kvs.len() as i64;
        let limit = if request.count_only { 0 } else { request.limit };
        kvs.retain(|kv| is_within_revision_bounds(request, kv));
        sort(request, &mut kvs);
        let more = limit > 0 && kvs.len() as i64 > limit;
        if limit > 0 {
            kvs.truncate(limit as usize);
        }
        if request.count_only {
            kvs.clear();
        }
        if request.keys_only {
            for kv in &mut kvs {
                kv.value = Bytes::new();
            }
        }
        Ok(pb::RangeResponse {
            header: Some(header(current)),
            kvs,
            more,
            count,
        })
    }

    /// Returns the expected response to a transaction that contains only ranges, from a store at
    /// revision `current` with compact revision `compacted`.
    pub fn read_txn(
        &self,
        request: &pb::TxnRequest,
        current: i64,
        compacted: i64,
    ) -> Result<pb::TxnResponse, RequestError> {
        let holds = |compare| self.holds_at(compare, current);
        let succeeded = request.compare.iter().all(holds);
        let ranges = branch(request, succeeded).filter_map(|operation| match operation {
            Request::RequestRange(range) => Some(self.range(range, current, compacted)),
            _ => None,
        });
        let responses = ranges.map(|range| {
            Ok(pb::ResponseOp {
                response: Some(ResponseOf::ResponseRange(range?)),
            })
        });
        Ok(pb::TxnResponse {
            header: Some(header(current)),
            succeeded,
            responses: responses.collect::<Result<_, RequestError>>()?,
        })
    }

    /// Returns all key-value pairs that existed at `revision`.
    pub fn keys_at(&self, revision: i64) -> impl Iterator<Item = &KeyValue> {
        let keys = self.keys.keys();
        keys.filter_map(move |key| self.get(key, revision))
    }

    /// Returns the key-value pairs in a range at `revision`.
    fn range_at(&self, first: &Bytes, end: &[u8], revision: i64) -> Vec<KeyValue> {
        let from = self.keys.range(first.clone()..).map(|(key, _)| key);
        let keys = from.take_while(|key| in_range(first, end, key));
        let kvs = keys.filter_map(|key| self.get(key, revision));
        kvs.cloned().collect()
    }

    /// Evaluates a transaction comparison at the current revision.
    pub(super) fn holds(&self, compare: &pb::Compare) -> bool {
        self.holds_at(compare, self.revision)
    }

    /// Evaluates a transaction comparison at `revision`. A comparison on a key range must hold for
    /// every key in the range. If the range contains no keys, a comparison of the value always
    /// fails. Any other comparison then treats the version, revision or lease as zero.
    fn holds_at(&self, compare: &pb::Compare, revision: i64) -> bool {
        let kvs = self.range_at(&compare.key, &compare.range_end, revision);
        if kvs.is_empty() {
            return compare.target() != CompareTarget::Value
                && holds_for(compare, &KeyValue::default());
        }
        kvs.iter().all(|kv| holds_for(compare, kv))
    }
}

/// Returns whether `kv` passes the request's mod and create revision filters. A bound of 0 is
/// ignored.
fn is_within_revision_bounds(request: &pb::RangeRequest, kv: &KeyValue) -> bool {
    let within = |number, min, max| (min == 0 || number >= min) && (max == 0 || number <= max);
    let (min, max) = (request.min_mod_revision, request.max_mod_revision);
    let is_modified_within = within(kv.mod_revision, min, max);
    let (min, max) = (request.min_create_revision, request.max_create_revision);
    is_modified_within && within(kv.create_revision, min, max)
}

/// Sorts `kvs`, which must be in key order, by the request's sort target and order.
fn sort(request: &pb::RangeRequest, kvs: &mut [KeyValue]) {
    let compare = |one: &KeyValue, other: &KeyValue| match request.sort_target() {
        SortTarget::Key => one.key.cmp(&other.key),
        SortTarget::Version => one.version.cmp(&other.version),
        SortTarget::Create => one.create_revision.cmp(&other.create_revision),
        SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
        SortTarget::Value => one.value.cmp(&other.value),
    };
    match request.sort_order() {
        // A sort target without a sort order means ascending.
        SortOrder::None | SortOrder::Ascend => kvs.sort_by(compare),
        SortOrder::Descend => kvs.sort_by(|one, other| compare(other, one)),
    }
}

fn holds_for(compare: &pb::Compare, kv: &KeyValue) -> bool {
    // An operand that is missing or belongs to another target counts as zero.
    let mut other = KeyValue::default();
    match compare.target_union.clone() {
        Some(TargetUnion::Version(version)) => other.version = version,
        Some(TargetUnion::CreateRevision(revision)) => other.create_revision = revision,
        Some(TargetUnion::ModRevision(revision)) => other.mod_revision = revision,
        Some(TargetUnion::Value(value)) => other.value = value,
        Some(TargetUnion::Lease(lease)) => other.lease = lease,
        None => {}
    }
    let ordering = match compare.target() {
        CompareTarget::Version => kv.version.cmp(&other.version),
        CompareTarget::Create => kv.create_revision.cmp(&other.create_revision),
        CompareTarget::Mod => kv.mod_revision.cmp(&other.mod_revision),
        CompareTarget::Value => kv.value.cmp(&other.value),
        CompareTarget::Lease => kv.lease.cmp(&other.lease),
    };
    match compare.result() {
        CompareResult::Equal => ordering == Ordering::Equal,
        CompareResult::NotEqual => ordering != Ordering::Equal,
        CompareResult::Greater => ordering == Ordering::Greater,
        CompareResult::Less => ordering == Ordering::Less,
    }
}
