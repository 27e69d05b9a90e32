//! The committed entries that wait to be applied, because one request needs more than one flush.
//!
//! Deleting millions of keys takes seconds. Each call to `Node::flush` therefore applies
//! only a budget of rows, and Raft keeps running in between. A paused request has no visible
//! effect: its rows are above the store's revision, and the applied index is still that of the
//! previous entry. The node starts no checkpoint and serves no lease query until the batch of
//! entries is complete. It does renew the leases that no waiting entry revokes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use raft::eraftpb::Entry;

use crate::primitives::repair::FileDamage;
use crate::primitives::types::{Index, LeaseId, Time};
use crate::state::apply::kv::ResponseMode;
use crate::state::apply::{Applying, entry};
use crate::store::mvcc::Budget;

/// Each entry adds this many rows to the budget, so that ordinary requests never use it up.
const ROWS_PER_ENTRY: usize = 32;

#[derive(Debug)]
pub(super) struct Backlog {
    rows_per_flush: usize,
    /// The remainder of the current flush's budget.
    pub(super) budget: Budget,
    /// The rest of a batch whose first entry is partly applied, and the time when the batch began.
    paused: Option<(Vec<Entry>, Time)>,
    /// The progress of that first entry.
    pub(super) request: Option<Box<PausedRequest>>,
    /// The entries that were committed after the batch began. They form the next batch.
    waiting: Vec<Entry>,
    /// The last entry that has been in the backlog.
    last: Index,
    /// The leases that the backlog's entries revoke, each with the last such entry.
    revocations: BTreeMap<LeaseId, Index>,
}

/// A partly applied request.
#[derive(Debug)]
pub(super) struct PausedRequest {
    pub(super) applying: Applying,
    /// The request, once it has paused. Decoding a large one can take longer than a step.
    pub(super) decoded: Option<Arc<pb::InternalRaftRequest>>,
    /// The stopwatch reading when the request began, for metrics.
    pub(super) started_at: Option<Duration>,
    /// Whether a compaction was running when the request began, and was checked against the quota.
    pub(super) was_compacting: bool,
}

impl Backlog {
    pub(super) fn new(rows_per_flush: usize) -> Self {
        Self {
            rows_per_flush,
            budget: Budget::new(rows_per_flush),
            paused: None,
            request: None,
            waiting: Vec::new(),
            last: Index(0),
            revocations: BTreeMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.paused.is_none() && self.waiting.is_empty()
    }

    /// Whether an entry is partly applied.
    pub(super) fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    /// Whether the partly applied entry waits for a damaged value.
    pub(super) fn is_stalled(&self) -> bool {
        self.stalled_on().is_some()
    }

    pub(super) fn stalled_on(&self) -> Option<&FileDamage> {
        self.request
            .as_ref()?
            .applying
            .progress
            .stalled_on
            .as_deref()
    }

    /// Returns when the batch with the partly applied entry began.
    pub(super) fn paused_since(&self) -> Option<Time> {
        self.paused.as_ref().map(|(_, began_at)| *began_at)
    }

    /// Lets a stalled entry repeat its read. Unless the value `is_repaired`, the entry gives up its
    /// response, which may be all that needs the value.
    pub(super) fn retry_stalled(&mut self, is_repaired: bool) {
        if let Some(request) = &mut self.request
            && request.applying.progress.stalled_on.take().is_some()
            && !is_repaired
        {
            request.applying.mode = ResponseMode::Unwanted;
        }
    }

    /// Renews the budget. Returns the batch to continue or begin, and the time when it began.
    pub(super) fn begin_flush(&mut self, now: Time) -> (Vec<Entry>, Time) {
        if self.is_empty() {
            self.revocations.clear();
        }
        self.budget = Budget::new(self.rows_per_flush);
        let next = || (std::mem::take(&mut self.waiting), now);
        self.paused.take().unwrap_or_else(next)
    }

    pub(super) fn begin_entry(&mut self) {
        let rows = self.budget.rows().saturating_add(ROWS_PER_ENTRY);
        self.budget = Budget::new(rows.min(self.rows_per_flush));
    }

    pub(super) fn pause(&mut self, rest: Vec<Entry>, began_at: Time) {
        assert!(self.paused.is_none(), "only one batch is applied at a time");
        self.note_revocations(&rest);
        self.paused = Some((rest, began_at));
    }

    pub(super) fn push(&mut self, entries: Vec<Entry>) {
        self.note_revocations(&entries);
        self.waiting.extend(entries);
    }

    /// Returns whether the backlog holds all entries after `applied` up to `index`, and none of its
    /// entries revokes `lease`.
    pub(super) fn spares(&self, lease: LeaseId, applied: Index, index: Index) -> bool {
        let revoked_at = self.revocations.get(&lease);
        index <= self.last && revoked_at.is_none_or(|at| *at <= applied)
    }

    fn note_revocations(&mut self, entries: &[Entry]) {
        let known = entries.partition_point(|it| it.index <= self.last.0);
        for entry in &entries[known..] {
            self.last = Index(entry.index);
            if let Some(lease) = entry::revoked_lease(&entry.data) {
                self.revocations.insert(lease, self.last);
            }
        }
    }

    /// Checks that the backlog holds exactly the entries after `applied`, up to `delivered`.
    pub(super) fn check(&self, applied: Index, delivered: u64) {
        assert_eq!(
            self.paused.is_some(),
            self.request.is_some(),
            "paused_batch_has_a_paused_request"
        );
        let entries = || self.paused.iter().flat_map(|it| &it.0).chain(&self.waiting);
        assert!(
            entries().map(|it| it.index).eq(applied.0 + 1..=delivered),
            "backlog_holds_the_unapplied_entries"
        );
        for entry in entries() {
            assert!(entry.index <= self.last.0, "backlog_knows_its_last_entry");
            if let Some(lease) = entry::revoked_lease(&entry.data) {
                assert!(
                    self.revocations.get(&lease) >= Some(&Index(entry.index)),
                    "backlog_knows_its_revocations"
                );
            }
        }
    }
}
