//! The state of one watch: its key range, its options and its cursor.

use std::collections::VecDeque;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;

use super::StreamId;
use super::backlog::Backlog;
use super::ranges::KeyRange;
use crate::bugs::failpoint;
use crate::store::mvcc::{Reach, StoredRow};

/// An internal ID of a watcher. The ID is unique within a `Hub`, which manages all watch streams of
/// one thread. Unlike a client-visible watch ID, it is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatcherKey(pub(super) u64);

#[derive(Debug)]
pub(crate) struct Watcher {
    pub(super) stream: StreamId,
    /// The client-visible watch ID.
    pub(super) id: i64,
    pub(crate) keys: KeyRange,
    pub(super) source: Source,
    pub(super) fragment: bool,
    pub(super) progress_notify: bool,
    /// True if no event has been sent to this watcher since its stream's timer for progress
    /// notifications last fired.
    pub(super) idle: bool,
    /// Whether a progress notification for this watcher is already queued. At most one is queued at
    /// a time.
    pub(super) progress_queued: bool,
    /// The lowest revision whose events can be sent to this watcher.
    pub(crate) first_revision: i64,
    /// The lowest revision that a progress notification is allowed to report. It is the higher of
    /// the watch's start revision and the store's revision when the watch was created, or the last
    /// revision that the watcher read while it was behind.
    pub(super) progress_min: i64,
    /// Whether this watcher is listed in its stream's queue of pending responses. Always true while
    /// the watcher has something that it can send now.
    pub(super) queued: bool,
    pub(super) state: WatchState,
}

/// The delivery state of a watcher.
#[derive(Debug)]
pub(super) enum WatchState {
    /// The watcher is synced: each new event that matches its keys is dispatched to it. The queue
    /// holds the dispatched events that have not been sent to the client yet.
    Live(VecDeque<PendingEvent>),
    /// The watcher is unsynced: new events are not dispatched to it. It reads its events from the
    /// MVCC history when its client can accept more.
    Behind(Box<Backlog>),
    /// The watcher was canceled because its next revision was compacted or is damaged. It remains
    /// only to keep its watch ID in use until the client sends a cancel request.
    Compacted,
}

/// An event that is waiting to be sent to a watcher. The event itself is stored in a shared cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingEvent {
    pub(super) main: i64,
    /// The event's sequence number in the `EventCache` that the watchers share.
    pub(super) number: u64,
}

impl Watcher {
    /// Creates a watcher for `request`. `current` is the store's current revision.
    pub(super) fn new(
        stream: StreamId,
        id: i64,
        keys: KeyRange,
        request: &pb::WatchCreateRequest,
        current: i64,
    ) -> Self {
        let filters = |filter| request.filters.contains(&(filter as i32));
        let first = if request.start_revision == 0 {
            current + 1
        } else {
            request.start_revision
        };
        Self {
            stream,
            id,
            keys,
            source: Source {
                no_put: filters(FilterType::Noput),
                no_delete: filters(FilterType::Nodelete),
                prev_kv: request.prev_kv,
                reach: Reach::Uncompacted,
            },
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            idle: true,
            progress_queued: false,
            first_revision: first,
            progress_min: request.start_revision.max(current),
            queued: false,
            state: WatchState::Behind(Backlog::new(first, 0)),
        }
    }

    pub(crate) fn is_live(&self) -> bool {
        matches!(self.state, WatchState::Live(_))
    }

    pub(super) fn backlog_mut(&mut self) -> Option<&mut Backlog> {
        match &mut self.state {
            WatchState::Behind(backlog) => Some(backlog),
            WatchState::Live(_) | WatchState::Compacted => None,
        }
    }

    /// Returns whether serving this watcher can make progress. `dispatched` is the last revision
    /// that has been fully dispatched to live watchers.
    pub(super) fn is_servable(&self, dispatched: i64) -> bool {
        match &self.state {
            WatchState::Live(pending) => pending.front().is_some_and(|it| it.main <= dispatched),
            WatchState::Behind(backlog) => backlog.is_readable(),
            WatchState::Compacted => false,
        }
    }

    /// Returns whether this watcher can be sent a progress notification for `revision`. The watcher
    /// must have caught up with the store (etcd's "synced"). Also, `revision` must not be lower
    /// than the watch's start revision, or than the store's revision when the watch was created.
    pub(super) fn can_report_progress(&self, revision: i64) -> bool {
        #[cfg(test)]
        super::steps::count(|steps| steps.visits += 1);
        let is_reached = self.progress_min <= revision;
        failpoint!(ProgressBeforeStart if self.is_live() && !is_reached => return true);
        self.is_live() && is_reached
    }

    /// Returns the revision of the first unsent event or, for a watcher that is behind, the next
    /// revision to read from the history. Returns `None` if there is nothing to send.
    pub(super) fn next_revision(&self) -> Option<i64> {
        match &self.state {
            WatchState::Live(pending) => pending.front().map(|pending| pending.main),
            WatchState::Behind(backlog) => Some(backlog.next()),
            WatchState::Compacted => None,
        }
    }
}

/// The options that turn rows into one watcher's events.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    no_put: bool,
    no_delete: bool,
    pub(super) prev_kv: bool,
    /// [`Reach::Retained`] once the watcher has been live.
    pub(super) reach: Reach,
}

impl Source {
    pub(super) fn wants(self, keys: &KeyRange, row: &StoredRow) -> bool {
        self.passes_filters(row) && keys.contains(row.key())
    }

    pub(super) fn passes_filters(self, row: &StoredRow) -> bool {
        match row.tombstone {
            true => !self.no_delete,
            false => !self.no_put,
        }
    }
}
