//! Applies a range request's filters, sort order and limit to records as a scan finds them.
//!
//! Records are kept sorted as they arrive, and those beyond the limit are dropped immediately. A
//! sorted read with a limit, such as a lock's search for its first waiter, thus needs memory only
//! for its result. No step sorts the whole range at once.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::budget::Budget;
use super::damage::Verified;
use super::stored_record::StoredRecord;

/// Returns whether the response lists the range's keys in ascending order, without filters.
pub fn is_in_order(request: &pb::RangeRequest) -> bool {
    is_default_order(request) && !has_filters(request)
}

/// Returns whether the request asks for ascending key order, which needs no sorting.
///
/// If the sort target is not the key, the sort order `NONE` means ascending by that target, so the
/// result must be sorted. For such a request, etcd applies the limit before sorting, and can
/// therefore omit keys that should come first. Quorate sorts first and then applies the limit.
pub(crate) fn is_default_order(request: &pb::RangeRequest) -> bool {
    request.sort_target() == SortTarget::Key && request.sort_order() != SortOrder::Descend
}

/// Returns whether the request filters by create or mod revision.
pub(crate) fn has_filters(request: &pb::RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// The records that a range request has selected so far.
#[derive(Debug)]
pub(super) struct Selection {
    /// The request's limit plus one. The extra record shows whether to set `more`.
    capacity: usize,
    /// The selected records, if the request asks for key order.
    in_key_order: Vec<StoredRecord>,
    /// The selected records otherwise. The arrival number keeps ties in key order.
    sorted: BTreeMap<(Rank, u64), StoredRecord>,
    arrived: u64,
}

/// A record's position in the requested order. One request uses only one variant.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Number(i64),
    NumberDescending(Reverse<i64>),
    Value(Bytes),
    ValueDescending(Reverse<Bytes>),
}

impl Selection {
    /// Creates an empty selection. `keys` is the number of keys in the range, or 0 if unknown.
    pub(super) fn new(request: &pb::RangeRequest, keys: u64) -> Self {
        let limit = usize::try_from(request.limit).ok().filter(|it| *it > 0);
        let capacity = limit.map_or(usize::MAX, |limit| limit.saturating_add(1));
        let expected = usize::try_from(keys).ok().filter(|_| is_in_order(request));
        Self {
            capacity,
            in_key_order: Vec::with_capacity(expected.unwrap_or(0).min(capacity)),
            sorted: BTreeMap::new(),
            arrived: 0,
        }
    }

    /// Returns the number of further keys after which the scan can stop.
    pub(super) fn wanted(&self, request: &pb::RangeRequest) -> usize {
        match is_in_order(request) {
            true => self.capacity - self.in_key_order.len(),
            false => usize::MAX,
        }
    }

    /// Takes the records out of `batch`, which must follow all earlier batches in key order.
    /// Leaves some in `batch` if a cold value pauses the read.
    pub(super) fn add(
        &mut self,
        request: &pb::RangeRequest,
        batch: &mut Vec<StoredRecord>,
        budget: &mut Budget,
    ) -> Verified<()> {
        if has_filters(request) {
            batch.retain(|record| passes_filters(request, record));
        }
        if is_default_order(request) {
            batch.truncate(self.capacity - self.in_key_order.len());
            self.in_key_order.append(batch);
            return Ok(());
        }
        let by_value = request.sort_target() == SortTarget::Value;
        let cold = batch
            .iter()
            .position(|it| by_value && budget.pauses_for(it));
        for record in batch.drain(..cold.unwrap_or(batch.len())) {
            self.arrived += 1;
            let rank = (self.rank(request, &record, budget)?, self.arrived);
            self.sorted.insert(rank, record);
            if self.sorted.len() > self.capacity {
                self.sorted.pop_last();
            }
        }
        Ok(())
    }

    /// Returns the records within the limit, and whether the limit cut off any others.
    pub(super) fn finish(self) -> (Vec<StoredRecord>, bool) {
        let mut records = self.in_key_order;
        records.extend(self.sorted.into_values());
        let more = records.len() == self.capacity;
        records.truncate(self.capacity - 1);
        (records, more)
    }

    /// Reads the record's value only if the request sorts by value.
    fn rank(
        &self,
        request: &pb::RangeRequest,
        record: &StoredRecord,
        budget: &mut Budget,
    ) -> Verified<Rank> {
        let descends = request.sort_order() == SortOrder::Descend;
        let number = match request.sort_target() {
            SortTarget::Key => self.arrived.cast_signed(),
            SortTarget::Version => record.metadata().version,
            SortTarget::Create => record.metadata().create,
            SortTarget::Mod => record.metadata().modified,
            SortTarget::Value => {
                let value = record.clone().decode()?.value;
                budget.spend_bytes(value.len());
                return Ok(match descends {
                    true => Rank::ValueDescending(Reverse(value)),
                    false => Rank::Value(value),
                });
            }
        };
        Ok(match descends {
            true => Rank::NumberDescending(Reverse(number)),
            false => Rank::Number(number),
        })
    }
}

fn passes_filters(request: &pb::RangeRequest, record: &StoredRecord) -> bool {
    // A minimum or maximum revision of 0 means that the request sets no such limit.
    let within = |number, (min, max)| (max == 0 || number <= max) && (min == 0 || number >= min);
    let modified = (request.min_mod_revision, request.max_mod_revision);
    let created = (request.min_create_revision, request.max_create_revision);
    let fields = record.metadata();
    within(fields.modified, modified) && within(fields.create, created)
}
