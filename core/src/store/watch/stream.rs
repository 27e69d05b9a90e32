//! The state of one watch stream: its watches and its ordered output queue.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use prost::Message as _;
use quorate_proto::etcdserverpb as pb;

use crate::primitives::types::Time;

use super::watcher::WatcherKey;

/// The space to reserve for the response header's cluster ID, member ID and term, which the server
/// fills in just before sending. This is an upper bound on the encoded size of those three fields.
const HEADER_RESERVE_BYTES: usize = 33;

/// A watch stream and its pending output.
///
/// The remaining parts of a fragmented response (`fragments`) are sent first, followed by the items
/// in `queue`. Two kinds of item are special:
///
/// - An `Events` item holds no events itself. When the item is dequeued, the events that its
///   watcher has at that moment are sent.
/// - A `Progress` item is a progress notification, and acts as a barrier. Events with a higher
///   revision are deferred until the notification has been sent.
#[derive(Debug)]
pub(crate) struct Stream {
    /// The stream's watchers, by client-visible watch ID.
    pub(super) watches: BTreeMap<i64, WatcherKey>,
    /// The stream's live watchers, by the lowest revision that a progress notification may report.
    pub(super) live: BTreeSet<(i64, WatcherKey)>,
    /// The watchers that join the shared scan when `QueueItem::JoinScan` is dequeued.
    pub(super) parked: BTreeSet<WatcherKey>,
    /// The next watch ID to assign automatically. IDs that are in use are skipped.
    next_id: i64,
    pub(crate) fragments: VecDeque<pb::WatchResponse>,
    queue: VecDeque<QueueItem>,
    /// The watchers that are waiting for the first progress notification in `queue` to be sent,
    /// because their next event has a higher revision than that notification. They move back to
    /// `queue` afterward.
    deferred: Vec<WatcherKey>,
    /// The revisions of the progress notifications in `queue`, in nondecreasing order. If an
    /// event's revision is higher than the first revision in this list, the event must wait until
    /// that first notification has been sent.
    barriers: VecDeque<i64>,
    /// The number of leading `barriers` that were queued before a watcher was parked. The
    /// stream-wide notifications among them are dropped, because they could overtake its events.
    stale_barriers: usize,
    /// The number of create and cancel responses (`Control` items) in `queue`.
    controls: usize,
    /// Whether this stream is in `Hub::ready`, the list of streams that have new output.
    pub(super) is_ready: bool,
    /// See [`super::Hub::set_client_waiting`].
    pub(super) is_client_waiting: bool,
    /// The number of retention checks for which the client has left the stream's output unread.
    pub(super) unread_checks: u32,
    opened: Time,
    progress_interval: Duration,
    /// The number of watches that requested `progress_notify`.
    pub(super) progress_watches: usize,
    /// The deadline of the stream's progress timer, if it is running.
    pub(super) tick_at: Option<Time>,
}

/// An item in a stream's output queue.
#[derive(Debug)]
pub(super) enum QueueItem {
    /// The response to a create or cancel request.
    Control(Box<pb::WatchResponse>),
    /// A watcher that may have events to send.
    Events(WatcherKey),
    /// The point at which the parked watchers join the shared scan. Every watcher that was queued
    /// earlier has had a turn by then, so a slow client causes one pass instead of one per watcher.
    JoinScan,
    /// A progress notification for one watcher, or for the whole stream if `watcher` is `None`. The
    /// notification is sent only after all events up to `revision`.
    Progress {
        watcher: Option<WatcherKey>,
        revision: i64,
    },
}

impl Stream {
    pub(super) fn new(opened: Time, progress_interval: Duration) -> Self {
        Self {
            watches: BTreeMap::new(),
            live: BTreeSet::new(),
            parked: BTreeSet::new(),
            next_id: 0,
            fragments: VecDeque::new(),
            queue: VecDeque::new(),
            deferred: Vec::new(),
            barriers: VecDeque::new(),
            stale_barriers: 0,
            controls: 0,
            is_ready: false,
            is_client_waiting: false,
            unread_checks: 0,
            opened,
            progress_interval,
            progress_watches: 0,
            tick_at: None,
        }
    }

    /// Returns the ID for a new watch: `requested`, or the next free ID if `requested` is 0.
    /// Returns `None` if the requested ID is in use.
    pub(super) fn allocate_id(&mut self, requested: i64) -> Option<i64> {
        if requested != 0 {
            return (!self.watches.contains_key(&requested)).then_some(requested);
        }
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Some(self.next_id - 1)
    }

    pub(super) fn push(&mut self, item: QueueItem) {
        match &item {
            QueueItem::Control(_) => self.controls += 1,
            QueueItem::Progress { revision, .. } => {
                assert!(
                    self.barriers.back().is_none_or(|last| last <= revision),
                    "progress revisions never decrease"
                );
                self.barriers.push_back(*revision);
            }
            QueueItem::Events(_) | QueueItem::JoinScan => {}
        }
        self.queue.push_back(item);
    }

    /// Sets aside a watcher that needs the shared scan.
    ///
    /// The stream is no longer synced, so its queued progress requests get no response, like those
    /// that arrive from now on. Waiting for the scan instead would block the whole stream.
    pub(super) fn park(&mut self, watcher: WatcherKey) {
        if self.parked.is_empty() {
            self.queue.push_back(QueueItem::JoinScan);
        }
        self.parked.insert(watcher);
        self.stale_barriers = self.barriers.len();
    }

    /// Requeues a watcher that has more events to send. `next` is the revision at which those
    /// events start.
    ///
    /// A queued progress notification acts as a barrier. Events up to the notification's revision
    /// are sent before the notification, and later events are sent after it.
    pub(super) fn requeue(&mut self, watcher: WatcherKey, next: i64) {
        match self.barriers.front() {
            None => self.queue.push_back(QueueItem::Events(watcher)),
            Some(barrier) if next > *barrier => self.deferred.push(watcher),
            Some(_) => self.queue.push_front(QueueItem::Events(watcher)),
        }
    }

    /// Puts a watcher back at the front of the queue, after it was dequeued but could not be
    /// served.
    pub(super) fn push_front(&mut self, watcher: WatcherKey) {
        self.queue.push_front(QueueItem::Events(watcher));
    }

    pub(super) fn pop(&mut self) -> Option<QueueItem> {
        loop {
            let item = self.queue.pop_front()?;
            match &item {
                QueueItem::Control(_) => self.controls -= 1,
                QueueItem::Progress { watcher, .. } => {
                    let is_stale = self.stale_barriers > 0;
                    self.lift_barrier();
                    if is_stale && watcher.is_none() {
                        continue;
                    }
                }
                QueueItem::Events(_) | QueueItem::JoinScan => {}
            }
            return Some(item);
        }
    }

    fn lift_barrier(&mut self) {
        self.stale_barriers = self.stale_barriers.saturating_sub(1);
        // A progress timer queues one barrier per watcher, all at the same revision. Releasing the
        // deferred watchers after each would take quadratic time.
        if self.barriers.pop_front() != self.barriers.front().copied() {
            for watcher in self.deferred.drain(..).rev() {
                self.queue.push_front(QueueItem::Events(watcher));
            }
        }
    }

    /// Returns the highest revision whose events can be sent now. Events must not overtake a queued
    /// progress notification for an earlier revision, so the result is the revision of the first
    /// queued notification. Returns `i64::MAX` if no notification is queued.
    pub(super) fn barrier(&self) -> i64 {
        self.barriers.front().copied().unwrap_or(i64::MAX)
    }

    /// Returns the number of queued create, cancel and progress responses, which together count
    /// toward `QUEUED_RESPONSES_MAX`.
    pub(super) fn queued_responses(&self) -> usize {
        self.controls + self.barriers.len()
    }

    /// Returns whether `watcher` is waiting to send events. Such a watcher is listed in `queue`, or
    /// in `deferred` if its events must wait until a progress notification has been sent. Panics if
    /// the watcher is listed more than once.
    pub(super) fn has_queued(&self, watcher: WatcherKey) -> bool {
        let count = self
            .queue
            .iter()
            .filter(|item| matches!(item, QueueItem::Events(key) if *key == watcher))
            .count();
        let count = count + self.deferred.iter().filter(|key| **key == watcher).count();
        assert!(count <= 1, "watcher_is_queued_at_most_once: {watcher:?}");
        count == 1
    }

    pub(super) fn is_idle(&self) -> bool {
        self.fragments.is_empty() && self.queue.is_empty()
    }

    /// Returns the progress timer's first deadline that is later than `now`. A deadline occurs
    /// every `progress_interval`, counted from the time when the stream was opened.
    pub(super) fn next_tick(&self, now: Time) -> Time {
        let interval = self.progress_interval.as_nanos();
        let elapsed = now.since(self.opened).as_nanos();
        let until = u64::try_from((elapsed / interval + 1) * interval).unwrap_or(u64::MAX);
        Time(self.opened.0.saturating_add(until))
    }

    pub(super) fn has_progress_for(&self, key: WatcherKey) -> bool {
        let mut items = self.queue.iter();
        items.any(|it| matches!(it, QueueItem::Progress { watcher, .. } if *watcher == Some(key)))
    }

    pub(super) fn check(&self) {
        let (mut controls, mut joins_scan, mut barriers) = (0, false, self.barriers.iter());
        for item in &self.queue {
            match item {
                QueueItem::Control(_) => controls += 1,
                QueueItem::JoinScan => joins_scan = true,
                QueueItem::Progress { revision, .. } => {
                    assert_eq!(barriers.next(), Some(revision), "progress_is_a_barrier")
                }
                QueueItem::Events(_) => {}
            }
        }
        assert_eq!(barriers.next(), None, "barrier_has_its_progress");
        assert_eq!(self.controls, controls, "control_responses_are_counted");
        assert!(
            self.stale_barriers <= self.barriers.len(),
            "stale_barriers_are_queued"
        );
        assert!(
            self.deferred.is_empty() || !self.barriers.is_empty(),
            "deferred_watcher_has_a_barrier"
        );
        assert!(
            self.parked.is_empty() || joins_scan,
            "parked_watcher_joins_the_scan"
        );
    }
}

/// Splits an oversized response at event boundaries. All parts except the last have the `fragment`
/// flag set.
pub(super) fn fragments(
    mut response: pb::WatchResponse,
    bytes_max: usize,
) -> VecDeque<pb::WatchResponse> {
    if response.events.len() < 2 || response.encoded_len() + HEADER_RESERVE_BYTES < bytes_max {
        return VecDeque::from([response]);
    }
    let events = std::mem::take(&mut response.events);
    response.fragment = true;
    let empty = response.encoded_len() + HEADER_RESERVE_BYTES;
    let mut parts = VecDeque::new();
    let mut part = response.clone();
    let mut bytes = empty;
    for event in events {
        let length = event.encoded_len();
        let added = 1 + prost::length_delimiter_len(length) + length;
        if !part.events.is_empty() && bytes + added >= bytes_max {
            parts.push_back(std::mem::replace(&mut part, response.clone()));
            bytes = empty;
        }
        bytes += added;
        part.events.push(event);
    }
    part.fragment = false;
    parts.push_back(part);
    parts
}
