//! Dispatches new revisions to the live watchers, which etcd calls "synced".

use quorate_proto::mvccpb;

use super::*;

impl Hub {
    /// Dispatches the events of new revisions to the watchers that have caught up ("synced" in
    /// etcd). Stops after `ADVANCE_ROWS_MAX` key versions, even within a revision, and sets
    /// `lagging` if more remain.
    pub(super) fn dispatch_new_revisions(&mut self, view: &View) {
        if view.revision().0 <= self.revision {
            self.lagging = false;
            return;
        }
        if self.index.is_empty() {
            self.skip_to_current(view);
            if self.watchers.is_empty() {
                self.pin = None;
            }
            return;
        }
        if self.pending == 0 {
            self.cache.clear();
        }
        failpoint!(hook watch::mishandle_snapshot(self));
        let (first, target) = (self.revision + 1, self.renew_pin(view));
        let from = (first, self.next_sub);
        let (rows, next) = events::read_until(view, from, target, ADVANCE_ROWS_MAX.get());
        if !view.has_events_of(first, Reach::Retained) {
            self.on_history_lost(view.compact_revision().0);
            self.lagging = true;
            return;
        }
        let cold = self.dispatch_rows(view, rows);
        self.set_dispatch_position(cold.unwrap_or(next));
        self.lagging = self.revision < target;
    }

    /// Returns the store's current revision, and makes sure that the pin protects it.
    fn renew_pin(&mut self, view: &View) -> i64 {
        if self.pin.as_ref().is_some_and(Pin::holds) {
            return view.revision().0;
        }
        let mut pin = view.pin_current();
        if let Some(replaced) = &self.pin {
            pin.move_to(replaced.pinned());
        }
        self.pin.insert(pin).revision.0
    }

    /// Sets the (main, sub) revision of the next row to dispatch. If that completes a revision,
    /// queues the watchers that were held for it.
    fn set_dispatch_position(&mut self, (main, sub): (i64, i64)) {
        let previous = std::mem::replace(&mut self.revision, main - 1);
        self.next_sub = sub;
        if self.revision > previous {
            for key in std::mem::take(&mut self.held) {
                self.queue(key);
            }
        }
    }

    /// Advances to the store's current revision without dispatching events. There must be no live
    /// (synced) watchers, because they would miss those events.
    pub(super) fn skip_to_current(&mut self, view: &View) {
        assert!(
            self.index.is_empty(),
            "revisions are skipped only without live watchers"
        );
        let current = self.renew_pin(view);
        self.set_dispatch_position((self.revision.max(current) + 1, 0));
        self.release_if_sent();
        self.lagging = false;
        self.cache.clear();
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
        self.set_dispatch_position((compacted, 0));
    }

    /// Adds `rows` to the pending events of the live watchers that they match. All rows are matched
    /// before any is decoded, so that none is decoded only for a watcher that then falls behind.
    ///
    /// Stops at a row whose values are still being read from the disk, and returns its revision.
    fn dispatch_rows(&mut self, view: &View, rows: Vec<StoredRow>) -> Option<(i64, i64)> {
        let may_be_cold = view.has_out_of_line_values();
        let mut cold = None;
        let mut found = Vec::new();
        let mut matched = Vec::new();
        for row in rows {
            self.index.find(row.key(), &mut found);
            let is_cold = || view.load_in_background(&row, self.needs_prev_kv(&found));
            if may_be_cold && !found.is_empty() && is_cold() {
                view.prefetch_replaced(&row, |next| {
                    found.clear();
                    self.index.find(next.key(), &mut found);
                    self.needs_prev_kv(&found)
                });
                cold = Some((row.main, row.sub));
                break;
            }
            self.dispatch_row(row, &found, &mut matched);
            found.clear();
        }
        let cache_bytes = CACHE_RESPONSES.saturating_mul(self.config.response_bytes_max);
        let bytes_max = CACHE_BYTES_MAX.get().min(cache_bytes);
        let mut decoded_bytes = 0;
        for it in matched {
            let decoded = if it.recipients == 0 {
                // The row keeps its sequence number, with an empty event.
                Some(mvccpb::Event::default())
            } else if may_be_cold && decoded_bytes > bytes_max {
                // Decoding copies a file-backed value, and the cache could not keep any more.
                None
            } else {
                events::to_event(view, it.row, it.needs_prev_kv, Reach::Retained).ok()
            };
            let is_missing = decoded.is_none();
            let mut event = decoded.unwrap_or_default();
            let previous = event.prev_kv.take();
            decoded_bytes += self.cache.push(event, previous, bytes_max);
            if is_missing {
                // Each recipient now reads the history, and fails only if it needs a damaged value.
                self.cache.clear();
            }
        }
        cold
    }

    fn needs_prev_kv(&self, watchers: &[WatcherKey]) -> bool {
        watchers.iter().any(|key| self.watchers[key].source.prev_kv)
    }

    /// Adds `row` to the pending events of each watcher in `found` whose start revision and filters
    /// accept it. If there is one, appends the row to `matched`, the rows that are cached next.
    fn dispatch_row(
        &mut self,
        row: StoredRow,
        found: &[WatcherKey],
        matched: &mut Vec<MatchedRow>,
    ) {
        let first_number = self.cache.next_number();
        let (main, number) = (row.main, first_number + matched.len() as u64);
        let (mut recipients, mut needs_prev_kv) = (0, false);
        for &key in found {
            let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
            if main < watcher.first_revision || !watcher.source.passes_filters(&row) {
                continue;
            }
            let WatchState::Live(pending) = &mut watcher.state else {
                panic!("an indexed watcher is live")
            };
            if pending.len() < PENDING_MAX.get() {
                pending.push_back(PendingEvent { main, number });
                self.pending += 1;
                recipients += 1;
                needs_prev_kv |= watcher.source.prev_kv;
            } else {
                // The queue is full. The watcher leaves this batch, and catches up from the
                // history.
                for event in pending.iter().filter(|event| event.number >= first_number) {
                    matched[(event.number - first_number) as usize].recipients -= 1;
                }
                let next = pending[0].main;
                self.fall_behind(key, next);
            }
            self.queue(key);
        }
        if recipients > 0 {
            matched.push(MatchedRow {
                row,
                recipients,
                needs_prev_kv,
            });
        }
    }
}

/// A row that matches a live watcher and has yet to be decoded.
struct MatchedRow {
    row: StoredRow,
    /// The number of live watchers that have the row among their pending events.
    recipients: usize,
    needs_prev_kv: bool,
}
