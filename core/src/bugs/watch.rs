//! Bugs that tests inject into watch delivery. They are implemented here because their code is too
//! long to write inline in a `failpoint!` macro.

use super::registry::Bug;
use super::switch::triggers;
use crate::store::mvcc::View;
use crate::store::watch::{Hub, NO_WATCH, StreamId, watch_response};

/// Simulates a mishandled snapshot installation, if one of three watch bugs is injected. Depending
/// on the bug, a synced watcher replays old events, starts before its requested revision, or stops
/// receiving events. Does nothing unless a snapshot has replaced the store since events were last
/// dispatched.
pub(crate) fn mishandle_snapshot(hub: &mut Hub) {
    if hub.pin.as_ref().is_none_or(|pin| pin.holds()) {
        return;
    }
    for key in hub.watchers.keys().copied().collect::<Vec<_>>() {
        let watcher = hub.watchers.get_mut(&key).expect("the watcher exists");
        if !watcher.is_live() {
            continue;
        }
        let first = watcher.first_revision;
        if first <= hub.revision && triggers(Bug::WatchBeginsAgain) {
            hub.fall_behind(key, first);
            hub.queue(key);
        } else if first > hub.revision + 1 && triggers(Bug::FutureWatchLowered) {
            watcher.first_revision = hub.revision + 1;
        } else if triggers(Bug::WatchUnindexed) {
            hub.index.remove(&watcher.keys, key);
        }
    }
}

/// If the bug `ProgressBeforeEvents` is injected, sends a progress notification for the store's
/// current revision. The notification overtakes the events that are still queued on the stream.
pub(crate) fn send_early_progress(hub: &mut Hub, id: StreamId, view: &View) {
    if triggers(Bug::ProgressBeforeEvents) {
        let progress = watch_response(NO_WATCH, view.revision().0);
        hub.stream_mut(id).fragments.push_back(progress);
        hub.mark_ready(id);
    }
}
