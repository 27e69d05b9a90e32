//! How events reach watchers: following the store, and answering a pull.

use quorate_proto::{etcdserverpb as pb, mvccpb};

use super::*;
use crate::museum::{self, Bug};

impl Hub {
    /// The next response of a stream, if it has one. Call it only while the client can take more, and until there is
    /// none; if that came from reading far enough for one call, [`Hub::ready`] names the stream again.
    pub fn next(&mut self, id: StreamId, view: &View) -> Option<pb::WatchResponse> {
        let mut rows_left = PULL_ROWS_MAX;
        loop {
            let stream = self.streams.get_mut(&id)?;
            if let Some(fragment) = stream.fragments.pop_front() {
                return Some(fragment);
            }
            let response = match stream.pop()? {
                QueueItem::Control(response) => Some(*response),
                QueueItem::Progress { watcher, revision } => self.progress(watcher, revision),
                QueueItem::Events(key) if rows_left == 0 => {
                    stream.push_front(key);
                    self.mark_ready(id);
                    return None;
                }
                QueueItem::Events(key) => self.serve(id, key, view, &mut rows_left),
            };
            if response.is_some() {
                return response;
            }
        }
    }

    /// Shows live watchers what is new in the store.
    pub(super) fn dispatch_new_revisions(&mut self, view: &View) {
        if view.revision().0 <= self.revision {
            self.lagging = false;
            return;
        }
        // Pinned before anything is read, so that what comes after these rows cannot go before the next call.
        let pin = view.pin_current();
        let target = pin.revision.0;
        if self.index.is_empty() {
            self.skip_to_current(view);
            self.pin = None;
            return;
        }
        if self.pending == 0 {
            self.recent.clear();
        }
        #[cfg(feature = "museum")]
        self.inject_snapshot_bugs();
        let first = self.revision + 1;
        let (rows, next) = events::read_revisions(view, first, target, ADVANCE_ROWS_MAX);
        let pinned = self
            .pin
            .as_ref()
            .is_some_and(|pin| pin.holds() && pin.revision.0 < first);
        let compacted = view.compact_revision().0;
        if !pinned && first < compacted {
            self.on_history_lost(compacted);
            self.lagging = true;
            return;
        }
        let mut found = Vec::new();
        for row in rows {
            found.clear();
            self.index.find(row.key(), &mut found);
            self.dispatch_row(view, row, &found);
        }
        self.revision = next - 1;
        self.lagging = self.revision < target;
        if !self.lagging {
            self.pin = Some(pin);
        }
    }

    /// Goes to the present without looking at what came meanwhile: for a hub without live watchers.
    pub(super) fn skip_to_current(&mut self, view: &View) {
        assert!(self.index.is_empty(), "nobody misses what is skipped");
        let pin = view.pin_current();
        self.revision = self.revision.max(pin.revision.0);
        self.pin = Some(pin);
        self.lagging = false;
        self.recent.clear();
    }

    /// Gives a watcher that has been shown everything below some revision its place.
    pub(super) fn sync_or_queue(&mut self, key: WatcherKey) {
        let watcher = self
            .watchers
            .get_mut(&key)
            .expect("only a watcher that exists is settled");
        let WatchState::Behind(next) = watcher.state else {
            panic!("a watcher is settled when it is behind")
        };
        if next > self.revision {
            watcher.first_revision = next;
            watcher.state = WatchState::Live(VecDeque::new());
            self.index.insert(&watcher.keys, key);
        } else {
            self.queue(key);
        }
    }

    /// The store was replaced by one that has forgotten what live watchers have not been shown. They are behind now,
    /// and will be told when they are pulled; watches of later revisions miss nothing.
    fn on_history_lost(&mut self, compacted: i64) {
        let dispatched = self.revision;
        let next = |watcher: &Watcher| {
            watcher
                .next_revision()
                .unwrap_or(watcher.first_revision.max(dispatched + 1))
        };
        let affected: Vec<_> = (self.watchers.iter())
            .filter(|(_, watcher)| {
                matches!(watcher.state, WatchState::Live(_))
                    && watcher.first_revision.max(dispatched + 1) < compacted
            })
            .map(|(key, watcher)| (*key, next(watcher)))
            .collect();
        for (key, next) in affected {
            self.fall_behind(key, next);
            self.queue(key);
        }
        self.revision = compacted - 1;
        self.pin = None;
    }

    /// Lets the live watchers of a row's key have its event.
    fn dispatch_row(&mut self, view: &View, row: StoredRow, found: &[WatcherKey]) {
        let is_interested = |key: &&WatcherKey| {
            let watcher = &self.watchers[key];
            watcher.first_revision <= row.main && watcher.passes_filters(row.tombstone)
        };
        let recipients: Vec<_> = found.iter().filter(is_interested).copied().collect();
        if recipients.is_empty() {
            return;
        }
        let main = row.main;
        let event = events::to_event(row);
        let needs_prev_kv = recipients.iter().any(|key| self.watchers[key].prev_kv);
        let previous = if needs_prev_kv {
            events::previous(view, &event)
        } else {
            None
        };
        let cache_bytes = RECENT_RESPONSES.saturating_mul(self.config.response_bytes_max);
        let bytes_max = RECENT_BYTES_MAX.min(cache_bytes);
        let number = self.recent.push(event, previous, bytes_max);
        for key in recipients {
            let watcher = self
                .watchers
                .get_mut(&key)
                .expect("an indexed watcher exists");
            let WatchState::Live(pending) = &mut watcher.state else {
                panic!("an indexed watcher is live")
            };
            pending.push_back(PendingEvent { main, number });
            self.pending += 1;
            if pending.len() > PENDING_MAX {
                let next = pending[0].main;
                self.fall_behind(key, next);
            }
            self.queue(key);
        }
    }

    /// Makes a live watcher one that reads the history itself.
    pub(super) fn fall_behind(&mut self, key: WatcherKey, next: i64) {
        let watcher = self.watchers.get_mut(&key).expect("a live watcher exists");
        let WatchState::Live(pending) = &watcher.state else {
            panic!("only a live watcher falls behind")
        };
        self.pending -= pending.len();
        watcher.state = WatchState::Behind(next);
        self.index.remove(&watcher.keys, key);
    }

    /// Makes sure that the watcher's turn comes.
    pub(super) fn queue(&mut self, key: WatcherKey) {
        let watcher = self
            .watchers
            .get_mut(&key)
            .expect("only a watcher that exists is queued");
        if !watcher.queued {
            watcher.queued = true;
            let id = watcher.stream;
            self.enqueue(id, QueueItem::Events(key));
        }
    }

    /// A progress message whose turn has come: everything up to this revision was sent.
    fn progress(
        &mut self,
        watcher: Option<WatcherKey>,
        revision: i64,
    ) -> Option<pb::WatchResponse> {
        let mut watch_id = NO_WATCH;
        if let Some(key) = watcher {
            // A watch that was cancelled meanwhile hears nothing.
            let watcher = self.watchers.get_mut(&key)?;
            watcher.progress_queued = false;
            if matches!(watcher.state, WatchState::Compacted) {
                return None;
            }
            assert!(
                watcher.next_revision().is_none_or(|next| next > revision),
                "progress does not overtake events"
            );
            watch_id = watcher.id;
        }
        Some(pb::WatchResponse {
            watch_id,
            ..with_revision(revision)
        })
    }

    /// A watcher's turn: a response if it has one, and its next turn if anything is left.
    fn serve(
        &mut self,
        id: StreamId,
        key: WatcherKey,
        view: &View,
        rows_left: &mut usize,
    ) -> Option<pb::WatchResponse> {
        let barrier = self.streams[&id].barrier();
        // A watcher that was cancelled meanwhile has no turn.
        let watcher = self.watchers.get_mut(&key)?;
        watcher.queued = false;
        let response = match watcher.next_revision() {
            Some(next) if next <= barrier => match watcher.state {
                WatchState::Live(_) => self.take_pending(key, barrier, view, rows_left),
                _ => self.catch_up(key, barrier, view, rows_left),
            },
            _ => None,
        };
        let watcher = self.watchers.get_mut(&key).expect("a turn ends no watcher");
        let stream = self.streams.get_mut(&id).expect("a turn ends no stream");
        if let Some(next) = watcher.next_revision() {
            watcher.queued = true;
            stream.requeue(key, next);
        }
        let response = response?;
        watcher.idle &= response.events.is_empty();
        if !watcher.fragment {
            return Some(response);
        }
        stream.fragments = stream::fragments(response, self.config.response_bytes_max);
        stream.fragments.pop_front()
    }

    /// What waits for a live watcher.
    fn take_pending(
        &mut self,
        key: WatcherKey,
        barrier: i64,
        view: &View,
        rows_left: &mut usize,
    ) -> Option<pb::WatchResponse> {
        let watcher = self
            .watchers
            .get_mut(&key)
            .expect("it is this watcher's turn");
        let WatchState::Live(pending) = &mut watcher.state else {
            panic!("only a live watcher has pending events")
        };
        let next = pending.front()?;
        if self.recent.get(next.number).is_none() {
            let next = next.main;
            self.fall_behind(key, next);
            return self.catch_up(key, barrier, view, rows_left);
        }
        let mut batch = Batch::new(self.config.response_bytes_max);
        while let Some(next) = pending
            .front()
            .filter(|next| next.main <= barrier && batch.accepts(next.main))
        {
            let shared = self
                .recent
                .get(next.number)
                .expect("the recent events are the newest");
            let mut event = shared.event.clone();
            if watcher.prev_kv {
                event.prev_kv = shared.previous.clone();
            }
            batch.add(next.main, event);
            pending.pop_front();
            self.pending -= 1;
        }
        let revision = batch.last_revision;
        Some(pb::WatchResponse {
            watch_id: watcher.id,
            events: batch.events,
            ..with_revision(revision)
        })
    }

    /// What the history has for a watcher that is behind, as far as one call reads.
    fn catch_up(
        &mut self,
        key: WatcherKey,
        barrier: i64,
        view: &View,
        rows_left: &mut usize,
    ) -> Option<pb::WatchResponse> {
        let watcher = self
            .watchers
            .get_mut(&key)
            .expect("it is this watcher's turn");
        let WatchState::Behind(first) = watcher.state else {
            panic!("only a watcher that is behind catches up")
        };
        let last = self.revision.min(barrier);
        let (rows, mut next) = events::read_revisions(view, first, last, *rows_left);
        *rows_left = rows_left.saturating_sub(rows.len().max(1));
        // Asked after reading: had rows gone before they were read, it would show.
        let compacted = view.compact_revision().0;
        if first < compacted && !museum::strikes(Bug::SlowWatchSkips) {
            watcher.state = WatchState::Compacted;
            self.compacted += 1;
            let canceled = pb::WatchResponse {
                watch_id: watcher.id,
                canceled: true,
                ..with_revision(0)
            };
            return Some(pb::WatchResponse {
                compact_revision: compacted,
                ..canceled
            });
        }
        let mut batch = Batch::new(self.config.response_bytes_max);
        for row in rows {
            if !watcher.passes_filters(row.tombstone) || !watcher.keys.contains(row.key()) {
                continue;
            }
            if !batch.accepts(row.main) {
                next = row.main;
                break;
            }
            let main = row.main;
            let mut event = events::to_event(row);
            if watcher.prev_kv {
                event.prev_kv = events::previous(view, &event);
            }
            batch.add(main, event);
        }
        if next > first + 1 && next <= last && museum::strikes(Bug::RevisionDeliveredTwice) {
            next -= 1;
        }
        watcher.state = WatchState::Behind(next);
        let watch_id = watcher.id;
        if next > self.revision {
            self.sync_or_queue(key);
        }
        // All of this watch up to here is in this response and those before it. etcd reports the
        // store's revision instead, so a client that resumes from the header skips the rest.
        let response = pb::WatchResponse {
            watch_id,
            events: batch.events,
            ..with_revision(next - 1)
        };
        (!response.events.is_empty()).then_some(response)
    }
}

/// Events of one response: whole revisions, and not too many.
pub(super) struct Batch {
    events: Vec<mvccpb::Event>,
    /// The revision of the last event.
    last_revision: i64,
    revisions: usize,
    bytes_left: usize,
}

impl Batch {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            events: Vec::new(),
            last_revision: 0,
            revisions: 0,
            bytes_left: bytes_max,
        }
    }

    /// Whether an event of this revision may come in: one that has begun goes in whole.
    pub(super) fn accepts(&self, main: i64) -> bool {
        main == self.last_revision
            || (self.revisions < RESPONSE_REVISIONS_MAX && self.bytes_left > 0)
    }

    pub(super) fn add(&mut self, main: i64, event: mvccpb::Event) {
        self.revisions += usize::from(main != self.last_revision);
        self.last_revision = main;
        self.bytes_left = self
            .bytes_left
            .saturating_sub(prost::Message::encoded_len(&event));
        self.events.push(event);
    }
}
