//! Invariant checks for the hub's streams, timers and indexes. [`Hub::check`] covers the watchers.

use super::Hub;
use super::watcher::WatchState;

impl Hub {
    /// Returns the number of revisions that the hub has pinned.
    #[doc(hidden, alias = "unstable")]
    pub fn pin_count(&self) -> usize {
        usize::from(self.pin.is_some())
    }

    /// Recomputes the key index, the size of the event cache and the lists of waiting watchers.
    #[doc(hidden, alias = "unstable")]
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

    pub(super) fn check_streams(&self) {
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
