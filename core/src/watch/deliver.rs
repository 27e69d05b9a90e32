//! Delivers watch events. New revisions are dispatched to the "live" watchers, which are those that
//! have caught up (etcd calls them "synced"). A watch response is built only when the server calls
//! [`Hub::next`].

use quorate_proto::{etcdserverpb as pb, mvccpb};

use super::*;

impl Hub {
    /// Returns the stream's next response, if any. Call this only while the client can accept more
    /// responses, and repeat until it returns `None`.
    ///
    /// One call scans only a limited part of the MVCC history, so it can return `None` while events
    /// remain. In that case, [`Hub::ready`] reports the stream as ready again.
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

    /// Dispatches the events of new revisions to the watchers that have caught up ("synced" in
    /// etcd). Stops after reading about `ADVANCE_ROWS_MAX` key versions, and sets `lagging` if
    /// revisions remain.
    pub(super) fn dispatch_new_revisions(&mut self, view: &View) {
        if view.revision().0 <= self.revision {
            self.lagging = false;
            return;
        }
        // Before reading events, create a guard (`pin`) that keeps compaction from removing any
        // revision that is written after this point. The next call to this function will read those
        // revisions.
        let pin = view.pin_current();
        let target = pin.revision.0;
        if self.index.is_empty() {
            self.skip_to_current(view);
            self.pin = None;
            return;
        }
        if self.pending == 0 {
            self.cache.clear();
        }
        failpoint!(hook watch::mishandle_snapshot(self));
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

    /// Advances to the store's current revision without dispatching events. There must be no live
    /// (synced) watchers, because they would miss those events.
    pub(super) fn skip_to_current(&mut self, view: &View) {
        assert!(
            self.index.is_empty(),
            "revisions are skipped only without live watchers"
        );
        let pin = view.pin_current();
        self.revision = self.revision.max(pin.revision.0);
        self.pin = Some(pin);
        self.lagging = false;
        self.cache.clear();
    }

    /// Marks the watcher as `Live` (synced) if it has read every revision dispatched so far.
    /// Otherwise, adds the watcher to its stream's output queue, so that it continues to catch up.
    /// The watcher must be in the `Behind` state.
    pub(super) fn sync_or_queue(&mut self, key: WatcherKey) {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        let WatchState::Behind(next) = watcher.state else {
            panic!("the watcher must be behind")
        };
        if next > self.revision {
            watcher.first_revision = next;
            watcher.state = WatchState::Live(VecDeque::new());
            self.index.insert(&watcher.keys, key);
        } else {
            self.queue(key);
        }
    }

    /// Updates the watchers after a snapshot has replaced the store. `compacted` is the snapshot's
    /// compact revision. The events below that revision can no longer be read, even if they have
    /// not been dispatched to watchers yet.
    ///
    /// Live (synced) watchers that need those events move to the `Behind` state, and are canceled
    /// when they try to catch up. Watchers that start at or after `compacted` are unaffected.
    fn on_history_lost(&mut self, compacted: i64) {
        let dispatched = self.revision;
        let next = |watcher: &Watcher| {
            watcher
                .next_revision()
                .unwrap_or(watcher.first_revision.max(dispatched + 1))
        };
        let affected: Vec<_> = (self.watchers.iter())
            .filter(|(_, watcher)| {
                watcher.is_live() && watcher.first_revision.max(dispatched + 1) < compacted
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

    /// Converts `row`, a stored version of a key, into an event. Adds the event to the pending
    /// events of each watcher in `found` whose start revision and filters accept it.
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
        let cache_bytes = CACHE_RESPONSES.saturating_mul(self.config.response_bytes_max);
        let bytes_max = CACHE_BYTES_MAX.min(cache_bytes);
        let number = self.cache.push(event, previous, bytes_max);
        for key in recipients {
            let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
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

    /// Moves a live (synced) watcher to the `Behind` state and discards its unsent events. The
    /// watcher will instead read events from the MVCC history, starting at revision `next`.
    pub(crate) fn fall_behind(&mut self, key: WatcherKey, next: i64) {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        let WatchState::Live(pending) = &watcher.state else {
            panic!("only a live watcher falls behind")
        };
        self.pending -= pending.len();
        watcher.state = WatchState::Behind(next);
        self.index.remove(&watcher.keys, key);
    }

    /// Adds the watcher to its stream's output queue, unless it is already queued.
    pub(crate) fn queue(&mut self, key: WatcherKey) {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        if !watcher.queued {
            watcher.queued = true;
            let id = watcher.stream;
            self.enqueue(id, QueueItem::Events(key));
        }
    }

    /// Builds a progress notification that has reached the front of its stream's queue. The
    /// notification promises that all events up to `revision` have been sent.
    fn progress(
        &mut self,
        watcher: Option<WatcherKey>,
        revision: i64,
    ) -> Option<pb::WatchResponse> {
        let mut watch_id = NO_WATCH;
        if let Some(key) = watcher {
            // Drop the notification if its watch has been canceled in the meantime.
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
        Some(watch_response(watch_id, revision))
    }

    /// Builds a watcher's next response, if it has one. Each stream keeps a queue of the watchers
    /// that have something to send, and the caller has just taken this watcher from that queue.
    /// Requeues the watcher if it has more to send.
    fn serve(
        &mut self,
        id: StreamId,
        key: WatcherKey,
        view: &View,
        rows_left: &mut usize,
    ) -> Option<pb::WatchResponse> {
        let barrier = self.streams[&id].barrier();
        // Skip a watcher that was canceled while it was queued.
        let watcher = self.watchers.get_mut(&key)?;
        watcher.queued = false;
        let response = match watcher.next_revision() {
            Some(next) if next <= barrier => match watcher.state {
                WatchState::Live(_) => self.take_pending(key, barrier, view, rows_left),
                _ => self.catch_up(key, barrier, view, rows_left),
            },
            _ => None,
        };
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        let stream = self.streams.get_mut(&id).expect("the stream is open");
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

    /// Builds a response for a watcher that has caught up with the store. The response holds the
    /// watcher's unsent events up to revision `barrier`. The events normally come from a cache that
    /// all watchers share. Events that the cache has evicted are read from the MVCC history.
    fn take_pending(
        &mut self,
        key: WatcherKey,
        barrier: i64,
        view: &View,
        rows_left: &mut usize,
    ) -> Option<pb::WatchResponse> {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        let WatchState::Live(pending) = &mut watcher.state else {
            panic!("only a live watcher has pending events")
        };
        let next = pending.front()?;
        if self.cache.get(next.number).is_none() {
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
                .cache
                .get(next.number)
                .expect("the cache evicts its oldest events first");
            let mut event = shared.event.clone();
            if watcher.prev_kv {
                event.prev_kv = shared.previous.clone();
            }
            batch.add(next.main, event);
            pending.pop_front();
            self.pending -= 1;
        }

        Some(pb::WatchResponse {
            events: batch.events,
            ..watch_response(watcher.id, batch.last_revision)
        })
    }

    /// Builds a response from the MVCC history for a watcher that is behind (unsynced). The
    /// response includes no revision above `barrier`.
    ///
    /// `rows_left` is a soft limit on the number of rows to scan. It is reduced by the number
    /// scanned.
    fn catch_up(
        &mut self,
        key: WatcherKey,
        barrier: i64,
        view: &View,
        rows_left: &mut usize,
    ) -> Option<pb::WatchResponse> {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        let WatchState::Behind(first) = watcher.state else {
            panic!("only a watcher that is behind catches up")
        };
        let last = self.revision.min(barrier);
        let (rows, mut next) = events::read_revisions(view, first, last, *rows_left);
        *rows_left = rows_left.saturating_sub(rows.len().max(1));
        // Check the compact revision after reading, to detect a compaction that raced with the
        // read.
        let compacted = view.compact_revision().0;
        failpoint!(SlowWatchSkips if first < compacted => let compacted = first);
        if first < compacted {
            watcher.state = WatchState::Compacted;
            self.compacted += 1;
            return Some(pb::WatchResponse {
                canceled: true,
                compact_revision: compacted,
                ..watch_response(watcher.id, 0)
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
        failpoint!(RevisionDeliveredTwice if next > first + 1 && next <= last => next -= 1);
        watcher.state = WatchState::Behind(next);
        let watch_id = watcher.id;
        if next > self.revision {
            self.sync_or_queue(key);
        }
        // Put the last revision that this watch has fully delivered in the header, so that a client
        // can safely resume from the next revision. etcd puts the store's current revision there
        // instead, so a client that resumes in this way can miss events on etcd.
        let response = pb::WatchResponse {
            events: batch.events,
            ..watch_response(watch_id, next - 1)
        };
        (!response.events.is_empty()).then_some(response)
    }
}

/// The events of one response. A batch is limited in size, but never splits a revision.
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

    /// Returns whether an event can be added to this batch. `main` is the event's revision. An
    /// event with the same revision as the previous event is accepted even if the batch is full, so
    /// that no revision is split across responses.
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
