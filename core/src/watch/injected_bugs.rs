//! Injected watch bugs for the simulator. They reproduce bugs from other stores, most of which
//! occur when a snapshot replaces the history.

use super::{Hub, StreamId, WatchState, stream_of, with_revision};
use crate::museum::{Bug, strikes};
use crate::mvcc::View;

impl Hub {
    /// Applies the enabled bugs to live watchers, if a snapshot has replaced the store since the
    /// last dispatch.
    pub(super) fn inject_snapshot_bugs(&mut self) {
        if self.pin.as_ref().is_none_or(|pin| pin.holds()) {
            return;
        }
        let is_live = |feed: &WatchState| matches!(feed, WatchState::Live(_));
        let live = self.watchers.iter().filter(|(_, it)| is_live(&it.state));
        for key in live.map(|(key, _)| *key).collect::<Vec<_>>() {
            let watcher = self
                .watchers
                .get_mut(&key)
                .expect("the key was collected from this map");
            let first = watcher.first_revision;
            if first <= self.revision && strikes(Bug::WatchBeginsAgain) {
                self.fall_behind(key, first);
                self.queue(key);
            } else if first > self.revision + 1 && strikes(Bug::FutureWatchLowered) {
                watcher.first_revision = self.revision + 1;
            } else if strikes(Bug::WatchUnindexed) {
                self.index.remove(&watcher.keys, key);
            }
        }
    }

    /// If the bug is enabled, sends a progress notification for the store's revision ahead of the
    /// queued events.
    pub(super) fn inject_early_progress(&mut self, id: StreamId, view: &View) {
        if strikes(Bug::ProgressBeforeEvents) {
            let progress = super::pb::WatchResponse {
                watch_id: super::NO_WATCH,
                ..with_revision(view.revision().0)
            };
            stream_of(&mut self.streams, id)
                .fragments
                .push_back(progress);
            self.mark_ready(id);
        }
    }
}
