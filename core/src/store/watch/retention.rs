//! Delays the removal of compacted events that the server has yet to send, so that the server's own
//! delay never costs an up-to-date watch its events or their `prev_kv`.
//!
//! The hub has one pin, which trails the oldest unsent event of every watch that has been live.
//! The compact revision still advances at once for all other readers. A periodic check moves the
//! pin past stalled streams. It counts checks instead of time, so a pause of this thread is not held
//! against a client. A client that reads has no time limit: the driver bounds the history that it
//! retains by size, with [`Hub::release_history`].

use super::*;

/// A check visits every watcher, so it runs on a timer, and only while events are retained.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A stream is stalled once its client has accepted nothing for a minute. gRPC libraries return
/// their flow-control window in steps of megabytes, so a steady reader is silent for many seconds.
pub(super) const STALL_CHECKS: u32 = 240;

#[derive(Debug, Default)]
pub(super) struct Retention {
    pub(super) check_at: Option<Time>,
}

impl Hub {
    /// Reports whether the client of a stream is waiting for the server, which may lack the memory
    /// for a response or be encoding it. Such a stream is not stalled. Call this with `false`
    /// whenever the client is sent data.
    pub fn set_client_waiting(&mut self, id: StreamId, is_waiting: bool) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.is_client_waiting = is_waiting;
            stream.unread_checks = 0;
        }
    }

    /// If a compaction waits for unsent events, lets it remove the history up to the revision that
    /// `needed` returns. The driver calls this so that slow clients never cause a shortage.
    pub fn release_history(&mut self, view: &View, needed: impl FnOnce() -> i64) {
        let compacted = view.compact_revision().0.min(self.revision);
        if self.pinned() < compacted {
            self.release_until(compacted.min(needed()));
        }
    }

    /// Moves the pin to the last dispatched revision, if no watcher has anything to send.
    pub(super) fn release_if_sent(&mut self) {
        if self.pending == 0 && self.watchers().1 == 0 {
            self.release_until(self.revision);
        }
    }

    /// Runs the periodic check if it is due, and schedules the next one.
    pub(super) fn update_retention(&mut self, now: Time) {
        self.release_if_sent();
        crate::bugs::failpoint!(EventsUnretained => self.release_until(self.revision));
        if self.retention.check_at.take_if(|at| *at <= now).is_some() {
            let sent = self.oldest_owed() - 1;
            self.release_until(sent.min(self.revision));
        }
        if self.pinned() < self.revision {
            let at = now.after(CHECK_INTERVAL);
            self.retention.check_at.get_or_insert(at);
        }
    }

    fn pinned(&self) -> i64 {
        self.pin.as_ref().map_or(self.revision, Pin::pinned)
    }

    fn release_until(&mut self, revision: i64) {
        if let Some(pin) = &mut self.pin {
            pin.move_to(revision.max(pin.pinned()));
        }
        if revision == self.revision {
            self.retention = Retention::default();
        }
    }

    /// Counts a check, and returns the oldest retained revision that a reading client still needs.
    fn oldest_owed(&mut self) -> i64 {
        let (pinned, mut oldest) = (self.pinned(), i64::MAX);
        for stream in self.streams.values_mut() {
            if !stream.is_client_waiting && !stream.is_idle() {
                stream.unread_checks = stream.unread_checks.saturating_add(1);
            }
        }
        for watcher in self.watchers.values() {
            let next = match &watcher.state {
                WatchState::Behind(backlog) => Some(backlog.next_at(self.scan.revision())),
                WatchState::Live(_) | WatchState::Compacted => watcher.next_revision(),
            };
            if let Some(next) = next.filter(|next| (pinned + 1..oldest).contains(next))
                && watcher.source.reach == Reach::Retained
                && self.streams[&watcher.stream].unread_checks < STALL_CHECKS
            {
                oldest = next;
            }
        }
        oldest
    }
}
