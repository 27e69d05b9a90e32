//! Invariant checks for the hub's watchers, streams, timers and indexes.

use super::watcher::WatchState;
use super::{Hub, PENDING_MAX};

impl Hub {
    /// Checks the internal invariants, and panics with the name of the first one that is violated.
    pub fn check(&self) {
        let (mut pending, mut live, mut compacted) = (0, 0, 0);
        for (key, watcher) in &self.watchers {
            let stream = &self.streams[&watcher.stream];
            assert_eq!(
                stream.watches.get(&watcher.id),
                Some(key),
                "stream_knows_its_watches"
            );
            assert_eq!(
                watcher.queued,
                stream.has_queued(*key),
                "queued_watcher_is_in_the_queue_once"
            );
            assert!(
                watcher.queued || !watcher.is_servable(self.revision),
                "watcher_with_events_is_queued: {watcher:?}"
            );
            match &watcher.state {
                WatchState::Live(events) => {
                    live += 1;
                    let is_listed = stream.live.contains(&(watcher.progress_min, *key));
                    assert!(is_listed, "stream_knows_its_live_watchers");
                    pending += events.len();
                    assert!(
                        events.len() <= PENDING_MAX.get(),
                        "pending_events_are_bounded"
                    );
                    let dispatched = events.iter().all(|event| {
                        event.main >= watcher.first_revision && event.main <= self.horizon()
                    });
                    assert!(dispatched, "pending_events_are_dispatched_and_in_range");
                }
                WatchState::Behind(backlog) => assert!(
                    backlog.next() <= self.horizon(),
                    "watcher_behind_has_something_to_read"
                ),
                WatchState::Compacted => compacted += 1,
            }
        }
        assert_eq!(self.compacted, compacted, "compacted_watchers_are_counted");
        assert_eq!(self.pending, pending, "pending_events_are_counted");
        assert_eq!(self.index.len(), live, "live_watchers_are_indexed");
        let watches: usize = self.streams.values().map(|it| it.watches.len()).sum();
        assert_eq!(self.watchers.len(), watches, "watchers_belong_to_streams");
        let listed: usize = self.streams.values().map(|it| it.live.len()).sum();
        assert_eq!(listed, live, "streams_list_only_live_watchers");
        assert!(
            self.pin.is_some() || self.watchers.is_empty(),
            "watchers_have_a_pin"
        );
        let retains = self
            .pin
            .as_ref()
            .is_some_and(|pin| pin.pinned() < self.revision);
        assert!(
            !retains || self.retention.check_at.is_some(),
            "retention_has_a_timer"
        );
        self.check_scan();
        self.check_streams();
    }

    /// Returns the number of revisions that the hub has pinned.
    pub fn pin_count(&self) -> usize {
        usize::from(self.pin.is_some())
    }

    /// Recomputes the key index, the size of the event cache and the lists of waiting watchers.
    pub fn check_derived(&self) {
        let live = self.watchers.iter().filter(|it| it.1.is_live());
        self.index
            .check(live.map(|(key, watcher)| (*key, &watcher.keys)));
        self.cache.check();
        assert!(
            self.held.iter().all(|key| self.watchers.contains_key(key)),
            "held_watcher_exists"
        );
        for (key, watcher) in &self.watchers {
            assert_eq!(
                watcher.progress_queued,
                self.streams[&watcher.stream].has_progress_for(*key),
                "awaited_progress_is_queued"
            );
            if let WatchState::Live(events) = &watcher.state
                && let Some(last) = events.back()
            {
                assert!(
                    watcher.queued || self.held.contains(key),
                    "watcher_with_events_is_not_forgotten"
                );
                assert!(
                    events
                        .iter()
                        .is_sorted_by(|a, b| a.number < b.number && a.main <= b.main),
                    "pending_events_ascend"
                );
                assert!(
                    last.number < self.cache.next_number(),
                    "pending_event_was_cached"
                );
            }
        }
    }

    fn check_streams(&self) {
        let mut timers = 0;
        for (id, stream) in &self.streams {
            stream.check();
            assert_eq!(
                stream.is_ready,
                self.ready.contains(id),
                "ready_stream_is_listed"
            );
            let notified = stream
                .watches
                .values()
                .filter(|key| self.watchers[key].progress_notify)
                .count();
            assert_eq!(
                stream.progress_watches, notified,
                "progress_watches_are_counted"
            );
            let has_timer = stream
                .tick_at
                .is_some_and(|at| self.ticks.contains(&(at, *id)));
            assert!(has_timer || notified == 0, "progress_watch_has_a_timer");
            timers += usize::from(stream.tick_at.is_some());
        }
        assert_eq!(self.ticks.len(), timers, "timers_belong_to_streams");
    }
}
