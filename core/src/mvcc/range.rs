//! Range reads. The request's options are applied in the same order as in etcd.
//!
//! A read selects the revision, collects the keys in byte order, filters, sorts, applies the limit,
//! and strips values for `keys_only`. The read holds the store's lock only while it collects keys,
//! which it does in short batches. Writes between the batches have higher revisions, so the read
//! does not see them.

use std::cmp::Ordering;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::mvccpb::KeyValue;

use super::arena::Location;
use super::listing::{Listing, Projection};
use super::state::{KeyRange, Shared, State};
use super::stored_record::StoredRecord;
use crate::error::RequestError;

/// A cursor that reads the keys of a range in batches, at a fixed revision. The store's lock can be
/// released between batches.
#[derive(Debug)]
pub(super) struct Scan<'a> {
    shared: &'a Shared,
    keys: KeyRange<'a>,
    revision: i64,
    /// The last key visited; the next batch starts after it.
    resume: Option<Bytes>,
    started: bool,
    pinned: bool,
    /// A reusable buffer for the rows of one batch.
    rows: Vec<Location>,
}

impl<'a> Scan<'a> {
    /// Creates a cursor at the start of `keys`.
    pub(super) fn new(shared: &'a Shared, keys: KeyRange<'a>, revision: i64) -> Self {
        Self {
            shared,
            keys,
            revision,
            resume: None,
            started: false,
            pinned: false,
            rows: Vec::new(),
        }
    }

    /// Reads the next batch of keys and appends their encoded `KeyValue`s to `records`. Stops early
    /// if `records` reaches `max` elements.
    pub(super) fn collect(
        &mut self,
        state: &State,
        max: usize,
        records: &mut Vec<StoredRecord>,
    ) -> Result<(), RequestError> {
        let mut rows = std::mem::take(&mut self.rows);
        rows.clear();
        let wanted = max - records.len();
        self.step(state, |row| {
            rows.push(row);
            rows.len() < wanted
        })?;
        state.arena.share_all(&rows, records);
        self.rows = rows;
        Ok(())
    }

    /// Counts the keys in the scan's next batch, and adds the result to `count`.
    pub(super) fn count(&mut self, state: &State, count: &mut u64) -> Result<(), RequestError> {
        self.check(state)?;
        self.resume = state.count(self.keys, self.resume.as_ref(), self.revision, count);
        self.pin_if_unfinished();
        Ok(())
    }

    /// Returns whether the scan has finished.
    pub(super) fn is_done(&self) -> bool {
        self.started && self.resume.is_none()
    }

    fn step(
        &mut self,
        state: &State,
        visit: impl FnMut(Location) -> bool,
    ) -> Result<(), RequestError> {
        self.check(state)?;
        self.resume = state.walk(self.keys, self.resume.as_ref(), self.revision, visit);
        self.pin_if_unfinished();
        Ok(())
    }

    /// Fails if the store might no longer have key versions that the scan needs. An unfinished scan
    /// stops compaction from removing those versions, so this check fails only if a Raft snapshot
    /// has replaced the store.
    fn check(&self, state: &State) -> Result<(), RequestError> {
        if self.revision < state.floor {
            return Err(RequestError::Compacted);
        }
        Ok(())
    }

    /// If the scan has more batches to read, registers its revision with the store, so that
    /// compaction cannot remove the key versions that those batches need. The caller must hold the
    /// store's lock.
    fn pin_if_unfinished(&mut self) {
        self.started = true;
        if self.resume.is_some() && !self.pinned {
            self.shared.pin(self.revision);
            self.pinned = true;
        }
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        if self.pinned {
            self.shared.unpin(self.revision);
        }
    }
}

/// Whether a range read must count all keys in the range, including those beyond the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TotalCount {
    Exact,
    Optional,
}

/// Executes a range request. `current` overrides the store's current revision. A transaction sets
/// `current` to the transaction's own revision.
pub(super) fn range(
    shared: &Shared,
    current: Option<i64>,
    request: &pb::RangeRequest,
) -> Result<pb::RangeResponse, RequestError> {
    list(shared, current, request, TotalCount::Exact).map(Listing::into_response)
}

/// Executes a range request like [`range`], but returns the key-value pairs in their stored form.
/// Values are decompressed only if the request sorts by value.
pub(super) fn list(
    shared: &Shared,
    current: Option<i64>,
    request: &pb::RangeRequest,
    total: TotalCount,
) -> Result<Listing, RequestError> {
    let keys = KeyRange::new(&request.key, &request.range_end);
    let state = shared.read();
    let current = current.unwrap_or(state.revision);
    let revision = state.resolve_revision(request.revision, current)?;
    let by_value = request.sort_target() == SortTarget::Value;
    let projection = match (request.keys_only, by_value) {
        (false, _) => Projection::Record,
        (true, false) => Projection::KeyOnly,
        (true, true) => Projection::WithoutValue,
    };
    let mut listing = Listing::new(current, projection);
    if request.range_end.is_empty() && !request.count_only && is_in_order(request) {
        // Fast path for a single key: one index lookup instead of separate ones to count and to
        // scan.
        let found = state.find(&request.key, revision);
        listing.count = i64::from(found.is_some());
        return Ok(listing.with_rows(Vec::from_iter(found)));
    }
    let fast_count = state.count_without_scan(keys, revision);
    if request.count_only {
        drop(state);
        let count = fast_count.map_or_else(|| count_by_scanning(shared, keys, revision), Ok)?;
        listing.count = count.cast_signed();
        return Ok(listing);
    }

    let fetch = fetch_max(request);
    let expected = fast_count.map_or(0, |count| usize::try_from(count).unwrap_or(0));
    let mut records = Vec::with_capacity(expected.min(fetch));
    let mut scan = Scan::new(shared, keys, revision);
    scan.collect(&state, fetch, &mut records)?;
    drop(state);
    while !scan.is_done() && records.len() < fetch {
        scan.collect(&shared.read(), fetch, &mut records)?;
    }
    let count = match fast_count {
        Some(count) => count,
        None if records.len() < fetch || total == TotalCount::Optional => records.len() as u64,
        None => count_by_scanning(shared, keys, revision)?,
    };
    listing.count = count.cast_signed();
    if !is_in_order(request) {
        records = filter_and_sort(records, request);
    }
    listing.more = apply_limit(&mut records, request);
    Ok(listing.with_rows(records))
}

/// Returns the maximum number of keys to collect. This is normally the request's limit plus one,
/// where the extra key shows whether to set `more` in the response. All keys are collected if the
/// request has no limit, or if it filters or sorts.
fn fetch_max(request: &pb::RangeRequest) -> usize {
    if request.limit <= 0 || !is_in_order(request) {
        return usize::MAX;
    }
    usize::try_from(request.limit)
        .unwrap_or(usize::MAX)
        .saturating_add(1)
}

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

fn count_by_scanning(
    shared: &Shared,
    keys: KeyRange<'_>,
    revision: i64,
) -> Result<u64, RequestError> {
    let mut scan = Scan::new(shared, keys, revision);
    let mut count = 0;
    while !scan.is_done() {
        scan.count(&shared.read(), &mut count)?;
    }
    Ok(count)
}

/// A key-value pair in which only the fields needed for filtering and sorting are decoded. The
/// request might discard most pairs, so a value is decompressed here only if the request sorts by
/// value.
#[derive(Debug)]
struct Candidate {
    kv: KeyValue,
    record: StoredRecord,
}

/// Returns the records that pass the request's filters, in the requested order.
fn filter_and_sort(records: Vec<StoredRecord>, request: &pb::RangeRequest) -> Vec<StoredRecord> {
    let decode = if request.sort_target() == SortTarget::Value {
        StoredRecord::decode
    } else {
        StoredRecord::decode_without_value
    };
    let to_candidate = |record: StoredRecord| Candidate {
        kv: decode(record.clone()),
        record,
    };
    let mut candidates: Vec<_> = records.into_iter().map(to_candidate).collect();
    filter(&mut candidates, request);
    sort(&mut candidates, request);
    candidates.into_iter().map(|it| it.record).collect()
}

fn filter(candidates: &mut Vec<Candidate>, request: &pb::RangeRequest) {
    if !has_filters(request) {
        return;
    }
    // A minimum or maximum revision of 0 means that the request sets no such limit.
    let within = |number, (min, max)| (max == 0 || number <= max) && (min == 0 || number >= min);
    let modified = (request.min_mod_revision, request.max_mod_revision);
    let created = (request.min_create_revision, request.max_create_revision);
    candidates.retain(|Candidate { kv, .. }| {
        within(kv.mod_revision, modified) && within(kv.create_revision, created)
    });
}

fn sort(candidates: &mut [Candidate], request: &pb::RangeRequest) {
    let descend = request.sort_order() == SortOrder::Descend;
    let mut by = |order: fn(&KeyValue, &KeyValue) -> Ordering| {
        candidates.sort_by(|a, b| {
            let ordering = order(&a.kv, &b.kv);
            if descend {
                ordering.reverse()
            } else {
                ordering
            }
        });
    };
    match request.sort_target() {
        SortTarget::Key if !descend => {}
        SortTarget::Key => by(|a, b| a.key.cmp(&b.key)),
        SortTarget::Value => by(|a, b| a.value.cmp(&b.value)),
        SortTarget::Version => by(|a, b| a.version.cmp(&b.version)),
        SortTarget::Create => by(|a, b| a.create_revision.cmp(&b.create_revision)),
        SortTarget::Mod => by(|a, b| a.mod_revision.cmp(&b.mod_revision)),
    }
}

/// Truncates `rows` to the request's limit, and returns whether any were dropped.
fn apply_limit(rows: &mut Vec<StoredRecord>, request: &pb::RangeRequest) -> bool {
    let limit = usize::try_from(request.limit).unwrap_or(0);
    let exceeds_limit = limit > 0 && rows.len() > limit;
    if exceeds_limit {
        rows.truncate(limit);
    }
    exceeds_limit
}
