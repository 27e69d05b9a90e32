//! Reading ranges: etcd's options in etcd's order.
//!
//! Pick the revision, collect the keys in byte order, filter, sort, cut, blank the values. Only collecting holds the
//! lock, and only in slices; between them writes go on, which a reader at its revision does not see.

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

/// A walk over the keys of a range at one revision, over several holds of the lock.
#[derive(Debug)]
pub(super) struct Scan<'a> {
    shared: &'a Shared,
    keys: KeyRange<'a>,
    revision: i64,
    /// The key to go on after.
    resume: Option<Bytes>,
    started: bool,
    pinned: bool,
    /// Room for the rows of a slice.
    rows: Vec<Location>,
}

impl<'a> Scan<'a> {
    /// A walk that has not begun.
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

    /// Adds the records of the next slice, until there are `max` of them.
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

    /// Adds the number of keys of the next slice.
    pub(super) fn count(&mut self, state: &State, count: &mut u64) -> Result<(), RequestError> {
        self.check(state)?;
        self.resume = state.count(self.keys, self.resume.as_ref(), self.revision, count);
        self.pin_if_unfinished();
        Ok(())
    }

    /// Whether nothing is left.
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

    /// Fails only if the whole store was replaced: everything else the pin prevents.
    fn check(&self, state: &State) -> Result<(), RequestError> {
        if self.revision < state.floor {
            return Err(RequestError::Compacted);
        }
        Ok(())
    }

    /// Called under the lock. The next part of the range must find what is there now.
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

/// Whether the number of keys in the range is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TotalCount {
    Exact,
    Optional,
}

/// Answers a range. `current` is the revision that counts as the current one, by default the store's.
pub(super) fn range(
    shared: &Shared,
    current: Option<i64>,
    request: &pb::RangeRequest,
    total: TotalCount,
) -> Result<pb::RangeResponse, RequestError> {
    list(shared, current, request, total).map(Listing::into_response)
}

/// The same without opening values, unless they decide.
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
        // A get: one search, where counting and walking would make one each.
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

/// How many keys to collect: one more than the limit, if nothing needs to see the others.
fn fetch_max(request: &pb::RangeRequest) -> usize {
    if request.limit <= 0 || !is_in_order(request) {
        return usize::MAX;
    }
    usize::try_from(request.limit)
        .unwrap_or(usize::MAX)
        .saturating_add(1)
}

/// Whether the answer has the keys of the range as they are stored, from the first one on.
pub fn is_in_order(request: &pb::RangeRequest) -> bool {
    is_default_order(request) && !has_filters(request)
}

/// Whether the keys come in the right order by themselves. With another target, order `NONE` means upwards: etcd cuts
/// such an answer before it sorts it, so that its first keys are missing.
pub(crate) fn is_default_order(request: &pb::RangeRequest) -> bool {
    request.sort_target() == SortTarget::Key && request.sort_order() != SortOrder::Descend
}

/// Whether any bound on revisions is set.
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

/// A row that may be in the answer, with what filters and orders look at: many rows may leave few, whose values alone are
/// opened.
#[derive(Debug)]
struct Candidate {
    kv: KeyValue,
    record: StoredRecord,
}

/// The rows that pass the filters, in the wanted order.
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
    candidates
        .into_iter()
        .map(|candidates| candidates.record)
        .collect()
}

fn filter(candidates: &mut Vec<Candidate>, request: &pb::RangeRequest) {
    if !has_filters(request) {
        return;
    }
    let within = |number: i64, min: i64, max: i64| {
        (max == 0 || number <= max) && (min == 0 || number >= min)
    };
    candidates.retain(|Candidate { kv, .. }| {
        within(
            kv.mod_revision,
            request.min_mod_revision,
            request.max_mod_revision,
        ) && within(
            kv.create_revision,
            request.min_create_revision,
            request.max_create_revision,
        )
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

/// Whether there were more than the limit, which are gone now.
fn apply_limit(rows: &mut Vec<StoredRecord>, request: &pb::RangeRequest) -> bool {
    let limit = usize::try_from(request.limit).unwrap_or(0);
    let exceeds_limit = limit > 0 && rows.len() > limit;
    if exceeds_limit {
        rows.truncate(limit);
    }
    exceeds_limit
}
