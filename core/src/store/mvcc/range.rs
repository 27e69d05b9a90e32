//! Range reads. The request's options are applied in the same order as in etcd.
//!
//! A read selects the revision, collects the keys in byte order, filters, sorts, applies the limit,
//! and strips values for `keys_only`. It works in short batches, so that it neither blocks the
//! store's writer nor, inside a write transaction, delays Raft heartbeats.

use crate::primitives::error::RequestError;
use std::sync::{Arc, RwLockReadGuard};
use std::task::Poll;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::budget::Budget;
use super::listing::{Listing, Projection};
use super::scan::{Locked, Scan};
use super::selection::{Selection, is_in_order};
use super::state::{KeyRange, Shared, State};
use super::stored_record::StoredRecord;

/// Whether a range read must count all keys in the range, including those beyond the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TotalCount {
    Exact,
    Optional,
}

/// Executes a range request. `current` overrides the store's current revision. A transaction sets
/// `current` to the transaction's own revision.
pub(super) fn range(
    shared: &Arc<Shared>,
    current: Option<i64>,
    request: &pb::RangeRequest,
) -> Result<pb::RangeResponse, RequestError> {
    let listing = list(shared, current, request, TotalCount::Exact)?;
    shared.damage.check(listing.decode())
}

/// Executes a range request like [`range`], but returns the key-value pairs in their stored form.
/// Values are read only if the request sorts by value.
pub(super) fn list(
    shared: &Arc<Shared>,
    current: Option<i64>,
    request: &pb::RangeRequest,
    total: TotalCount,
) -> Result<Listing, RequestError> {
    let mut budget = Budget::UNLIMITED;
    let mut read = RangeRead::start(shared, current, request, total, &mut budget)?;
    loop {
        match read {
            RangeRead::Scanning(scan) => {
                let state = shared.read();
                read = if state.epoch == scan.epoch {
                    scan.step(shared, state, request, &mut budget)?
                } else {
                    // A snapshot has replaced the store, and may lack the scan's revision.
                    drop(state);
                    RangeRead::start(shared, current, request, total, &mut budget)?
                };
            }
            RangeRead::Listed(listing, _) => return Ok(listing),
        }
    }
}

/// An unfinished range read. Every call must pass the same request.
#[derive(Debug)]
pub(crate) struct PausedRange(RangeRead);

/// Executes a range request like [`range`], but pauses once `budget` is spent. The progress is then
/// left in `paused`, from where the next call continues.
pub(super) fn poll_range(
    shared: &Arc<Shared>,
    current: i64,
    request: &pb::RangeRequest,
    paused: &mut Option<PausedRange>,
    budget: &mut Budget,
) -> Poll<Result<pb::RangeResponse, RequestError>> {
    while !budget.is_spent() {
        let read = match paused.take().map(|it| it.0) {
            None => RangeRead::start(shared, Some(current), request, TotalCount::Exact, budget)?,
            Some(RangeRead::Scanning(scan)) => scan.step(shared, shared.read(), request, budget)?,
            Some(RangeRead::Listed(mut listing, mut kvs)) => {
                shared.damage.check(listing.decode_into(&mut kvs, budget))?;
                if listing.is_empty() {
                    return Poll::Ready(Ok(listing.response(kvs)));
                }
                RangeRead::Listed(listing, kvs)
            }
        };
        *paused = Some(PausedRange(read));
    }
    Poll::Pending
}

#[derive(Debug)]
enum RangeRead {
    Scanning(Box<RangeScan>),
    /// The scan is complete. The rows move from the listing to the vector as they are decoded.
    Listed(Listing, Vec<KeyValue>),
}

/// A range read that is still collecting or counting keys.
#[derive(Debug)]
struct RangeScan {
    scan: Scan,
    /// The store's epoch when the scan started.
    epoch: u64,
    /// The result, still without rows.
    listing: Listing,
    selection: Selection,
    /// The records that `selection` has yet to take.
    batch: Vec<StoredRecord>,
    /// Whether all records are collected, and the scan has started over to count the keys.
    is_counting: bool,
    /// The number of keys that the scan has seen since it last started.
    seen: u64,
    /// The number of keys in the range, if the index could provide it without a scan.
    known_count: Option<u64>,
    total: TotalCount,
}

impl RangeRead {
    /// Selects the revision and reads the first batch, both under one acquisition of the lock, so
    /// that no compaction can come in between.
    fn start(
        shared: &Arc<Shared>,
        current: Option<i64>,
        request: &pb::RangeRequest,
        total: TotalCount,
        budget: &mut Budget,
    ) -> Result<Self, RequestError> {
        let state = shared.read();
        let current = current.unwrap_or(state.revision);
        let revision = state.resolve_revision(request.revision, current)?;
        let mut listing = Listing::new(current, projection(request));
        if request.range_end.is_empty() && !request.count_only && is_in_order(request) {
            // Fast path for a single key: one index lookup instead of separate ones to count and
            // to scan.
            let found = state.find(&request.key, revision);
            listing.count = i64::from(found.is_some());
            let listing = listing.with_rows(Vec::from_iter(found));
            return Ok(Self::Listed(listing, Vec::new()));
        }
        let keys = KeyRange::new(&request.key, &request.range_end);
        let known_count = state.count_without_scan(keys, revision, budget);
        if let Some(count) = known_count.filter(|_| request.count_only) {
            listing.count = count.cast_signed();
            return Ok(Self::Listed(listing, Vec::new()));
        }
        let scan = Box::new(RangeScan {
            scan: Scan::new(revision),
            epoch: state.epoch,
            listing,
            selection: Selection::new(request, known_count.unwrap_or(0)),
            batch: Vec::new(),
            is_counting: request.count_only,
            seen: 0,
            known_count,
            total,
        });
        scan.step(shared, state, request, budget)
    }
}

impl RangeScan {
    /// Processes one batch of keys, and releases the lock that `state` holds.
    fn step(
        mut self: Box<Self>,
        shared: &Arc<Shared>,
        state: RwLockReadGuard<'_, State>,
        request: &pb::RangeRequest,
        budget: &mut Budget,
    ) -> Result<RangeRead, RequestError> {
        let keys = KeyRange::new(&request.key, &request.range_end);
        let store = Locked {
            shared,
            state: &state,
        };
        if !self.is_counting && self.batch.is_empty() {
            let wanted = self.selection.wanted(request);
            self.scan
                .collect(store, keys, wanted, &mut self.batch, budget)?;
            self.seen += self.batch.len() as u64;
            let lacks_count = self.known_count.is_none() && self.total == TotalCount::Exact;
            if self.batch.len() == wanted && lacks_count {
                self.scan.rewind();
                self.is_counting = true;
                self.seen = 0;
            }
        }
        if self.is_counting {
            self.seen += self.scan.count(store, keys, budget)?;
        }
        drop(state);
        let added = self.selection.add(request, &mut self.batch, budget);
        shared.damage.check(added)?;
        if !self.scan.is_done() || !self.batch.is_empty() {
            return Ok(RangeRead::Scanning(self));
        }
        let (records, more) = self.selection.finish();
        let mut listing = self.listing.with_rows(records);
        listing.more = more;
        listing.count = self.known_count.unwrap_or(self.seen).cast_signed();
        Ok(RangeRead::Listed(listing, Vec::new()))
    }
}

/// A `keys_only` range keeps the lease, as in etcd 3.6. etcd 3.7 omits it, which breaks clients
/// such as Vitess that find their lock keys by lease.
fn projection(request: &pb::RangeRequest) -> Projection {
    if request.keys_only {
        Projection::WithoutValue
    } else {
        Projection::Record
    }
}
