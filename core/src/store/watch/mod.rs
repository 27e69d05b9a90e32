//! The watch server: multiplexes watch streams over the MVCC history, with pull-based backpressure.
//!
//! A watch is a cursor into the store's revision-ordered history, not a queue of copied events. A
//! [`Hub`] owns the streams and watches of one server thread, or of one simulated node. It never
//! blocks, invokes no callbacks and never drops an event. Its caller, the *driver*, dispatches new
//! revisions with [`Hub::advance`], finds streams with output with [`Hub::ready`], and pulls
//! responses with [`Hub::next`] only while the client can accept more.
//!
//! A watcher is either *live* or *behind*, which correspond to etcd's synced and unsynced watchers:
//!
//! - For live watchers, [`Hub::advance`] reads each new revision once, caches its events, and adds
//!   a reference to each event to the watchers whose keys match. A live watcher falls behind if it
//!   has too many unsent events, or if the cache evicts one of them.
//! - A watcher that is behind reads the history when its stream is pulled (`backlog`). If few of
//!   the rows are its own events, it joins a shared scan (`scan`), which [`Hub::advance`] runs for
//!   all such watchers at once, and then reads only the rows that the scan has found. It becomes
//!   live when it catches up, and is canceled if its next revision has been compacted.
//!
//! The cost of an event is therefore proportional to the watchers that it matches, and many
//! watchers catch up in one pass over the history. A watcher whose client does not read keeps a
//! bounded list of row positions, and costs no CPU once that list is full.
//!
//! A watcher can fall behind without any fault of its client, so the hub keeps compaction from
//! removing the unsent events of a watcher that has been live (`retention`). A revision with many
//! events is read by the driver, outside the hub (`large`).
//!
//! The hub sets only the revision in a response header; the server fills in the IDs and the term. A
//! cancellation due to compaction has revision 0, which must stay 0. The caller authorizes a watch
//! before [`Hub::handle`], and calls [`Hub::refuse`] instead if access is denied.

mod backlog;
mod batch;
mod check;
pub mod deliver;
mod dispatch;
mod events;
pub mod large;
#[cfg(test)]
mod model;
mod ranges;
mod retention;
mod scan;
#[cfg(test)]
mod steps;
mod stream;
#[cfg(test)]
mod tests;
mod watcher;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::{errors, etcdserverpb as pb};

use crate::bugs::failpoint;
use crate::primitives::error::RequestError;
use crate::primitives::sizes::Size;
use crate::primitives::splitmix::splitmix64;
use crate::primitives::sync::SMALL_SIZES;
use crate::primitives::types::Time;
use crate::store::mvcc::{Pin, Reach, StoredRow, View, header};

use backlog::{Backlog, Membership, Reader};
use batch::Batch;
use events::EventCache;
use ranges::{KeyRange, WatcherIndex};
use retention::Retention;
use scan::SharedScan;
use stream::{QueueItem, Stream};
use watcher::{PendingEvent, WatchState, Watcher, WatcherKey};

/// The watch ID of a response that does not belong to one particular watch. Examples are the
/// rejection of a create request, and a progress notification for the whole stream.
pub const NO_WATCH: i64 = -1;
/// The maximum number of revisions in one response. A watch that catches up gets several responses.
pub(crate) const RESPONSE_REVISIONS_MAX: usize = 1000;
/// The maximum number of create, cancel and progress responses queued on one stream. At this limit,
/// the server must stop reading the stream's requests (see [`Hub::accepts`]).
pub const QUEUED_RESPONSES_MAX: usize = 128;
/// The minimum interval between periodic progress notifications.
pub const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The maximum number of unsent events that a live (synced) watcher buffers. If more events arrive,
/// the watcher drops its unsent events and later reads them from the MVCC history instead.
const PENDING_MAX: Size = Size::new("watch pending", if SMALL_SIZES { 4 } else { 256 });
/// The maximum size in bytes of the cache of decoded events. The cache is shared by all synced
/// watchers, which are those that have caught up with the store.
const CACHE_BYTES_MAX: Size = Size::new("watch cache bytes", 16 << 20);
/// The size limit for the cache of decoded events, as a multiple of the maximum size of a watch
/// response. The effective limit is the smaller of this limit and `CACHE_BYTES_MAX`.
const CACHE_RESPONSES: usize = 8;
/// The number of MVCC rows (versions of keys) that one [`Hub::advance`] call scans before it yields
/// to other work.
const ADVANCE_ROWS_MAX: Size =
    Size::new("watch advance rows", if SMALL_SIZES { 8 } else { 16_384 });
/// The maximum number of MVCC rows (versions of keys) that are scanned to build the next response
/// of a watch stream ([`Hub::next`]). At this limit, the call returns so that other work can
/// run.
const PULL_ROWS_MAX: Size = Size::new("watch pull rows", if SMALL_SIZES { 3 } else { 2048 });

/// Identifies a watch stream within one watch server ([`Hub`]). IDs are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// The configuration of a [`Hub`], which serves all watches of one thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HubConfig {
    /// The response size limit in bytes: `--max-request-bytes` plus 512 KiB. A larger response is
    /// split into fragments if the watch has the `fragment` option. A watcher that is catching up
    /// receives past events in batches of at most about this size.
    pub response_bytes_max: usize,
    /// The value of `--watch-progress-notify-interval`. It is raised to at least
    /// [`PROGRESS_INTERVAL_MIN`], and each stream adds up to 10% of jitter.
    pub progress_interval: Duration,
    /// The random seed for the jitter of `progress_interval`. The watch server uses no other
    /// randomness.
    pub seed: u64,
}

/// Serves the watch streams of one thread: tracks their watchers and dispatches events to them.
#[derive(Debug)]
pub struct Hub {
    config: HubConfig,
    streams: BTreeMap<StreamId, Stream>,
    pub(crate) watchers: BTreeMap<WatcherKey, Watcher>,
    /// The live watchers (etcd's synced watchers), indexed by key range.
    pub(crate) index: WatcherIndex,
    /// The last revision whose events have been dispatched to the live (synced) watchers.
    pub(crate) revision: i64,
    /// The sub-revision of the next row to dispatch. It is 0 unless the revision after `revision`
    /// is partly dispatched.
    next_sub: i64,
    /// The live watchers that are queued once the partly dispatched revision is complete.
    held: BTreeSet<WatcherKey>,
    scan: SharedScan,
    /// A guard that keeps compaction from removing the events after `revision`, and the earlier
    /// ones that `retention` keeps. It is held while any watcher exists.
    pub(crate) pin: Option<Pin>,
    retention: Retention,
    /// Whether the store is known to have newer revisions whose events have not yet been dispatched
    /// to the watchers.
    lagging: bool,
    cache: EventCache,
    /// The total number of unsent events of all synced watchers, which are those that have caught
    /// up with the store. When this number is zero, no watcher refers to `cache`, so the cache can
    /// be cleared.
    pending: usize,
    /// The number of watchers that were canceled by a compaction but are not removed yet. Such a
    /// watcher keeps its watch ID until its client sends a cancel request.
    compacted: usize,
    /// The watch streams that have new responses and have not yet been reported to the caller by
    /// [`Hub::ready`].
    ready: Vec<StreamId>,
    /// The progress timers of streams that have `progress_notify` watches, ordered by deadline.
    ticks: BTreeSet<(Time, StreamId)>,
    streams_opened: u64,
    watchers_created: u64,
}

impl Hub {
    /// Creates a watch server that has no streams yet.
    pub fn new(mut config: HubConfig) -> Self {
        config.progress_interval = config.progress_interval.max(PROGRESS_INTERVAL_MIN);
        Self {
            config,
            streams: BTreeMap::new(),
            watchers: BTreeMap::new(),
            index: WatcherIndex::default(),
            revision: 0,
            next_sub: 0,
            held: BTreeSet::new(),
            scan: SharedScan::default(),
            pin: None,
            retention: Retention::default(),
            lagging: false,
            cache: EventCache::default(),
            pending: 0,
            compacted: 0,
            ready: Vec::new(),
            ticks: BTreeSet::new(),
            streams_opened: 0,
            watchers_created: 0,
        }
    }

    /// Opens a stream.
    pub fn open(&mut self, now: Time) -> StreamId {
        let id = StreamId(self.streams_opened);
        self.streams_opened += 1;
        let interval = self.config.progress_interval;
        let jitter_max = u64::try_from(interval.as_nanos() / 10).unwrap_or(u64::MAX);
        let jitter = splitmix64(self.config.seed ^ splitmix64(id.0)) % jitter_max;
        let stream = Stream::new(now, interval + Duration::from_nanos(jitter));
        self.streams.insert(id, stream);
        id
    }

    /// Closes a stream and removes its watches.
    pub fn close(&mut self, id: StreamId) {
        let Some(stream) = self.streams.remove(&id) else {
            return;
        };
        for watcher in stream.watches.values() {
            self.remove_watcher(*watcher);
        }
        if let Some(tick_at) = stream.tick_at {
            self.ticks.remove(&(tick_at, id));
        }
        self.release_if_sent();
    }

    /// Returns whether the stream can accept another request. It can while it has fewer than
    /// [`QUEUED_RESPONSES_MAX`] queued responses.
    ///
    /// To apply backpressure, the caller should stop reading the stream's requests while this
    /// returns `false`. The caller should also take as many responses as it can with
    /// [`Hub::next`].
    pub fn accepts(&self, id: StreamId) -> bool {
        self.streams
            .get(&id)
            .is_some_and(|stream| stream.queued_responses() < QUEUED_RESPONSES_MAX)
    }

    /// Returns whether the stream has sent everything, and will send no more without a new request.
    pub fn is_exhausted(&self, id: StreamId) -> bool {
        let has_ended =
            |key: &WatcherKey| matches!(self.watchers[key].state, WatchState::Compacted);
        let stream = self.streams.get(&id);
        stream.is_none_or(|it| it.is_idle() && it.watches.values().all(has_ended))
    }

    /// Handles a client's create, cancel or progress request. The request is ignored if its type is
    /// unknown or if the stream is closed.
    pub fn handle(&mut self, now: Time, id: StreamId, request: pb::WatchRequest, view: &View) {
        if !self.streams.contains_key(&id) {
            return;
        }
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(now, id, &request, view),
            Some(RequestUnion::CancelRequest(request)) => self.cancel(id, request.watch_id, view),
            Some(RequestUnion::ProgressRequest(_)) => self.request_progress(id, view),
            None => {}
        }
        self.update_retention(now);
    }

    /// Rejects a watch create request with `error`, for example because access is denied. Call this
    /// instead of [`Hub::handle`]. The stream stays open.
    pub fn refuse(
        &mut self,
        id: StreamId,
        request: &pb::WatchCreateRequest,
        error: &RequestError,
        view: &View,
    ) {
        if !self.streams.contains_key(&id) {
            return;
        }
        if request.start_revision < 0 {
            return self.reject(id, errors::COMPACTED, view);
        }
        let (code, message) = (error.code(), error.message());
        let reason = format!("rpc error: code = {code:?} desc = {message}");
        self.reject(id, &reason, view);
    }

    /// Dispatches new revisions to the watchers that have caught up (etcd's synced watchers), scans
    /// part of the history for the others, and fires the expired timers for progress notifications.
    /// Call this when the store's revision changes, and at the time that [`Hub::deadline`] returns.
    pub fn advance(&mut self, now: Time, view: &View) {
        self.dispatch_new_revisions(view);
        self.step_scan(view);
        self.update_retention(now);
        while let Some((at, id)) = self.ticks.first().copied().filter(|(at, _)| *at <= now) {
            self.ticks.remove(&(at, id));
            self.tick(now, id);
        }
    }

    /// Returns the watch streams that may have new responses to send. A returned stream is not
    /// returned again for the same responses. If a stream's client cannot accept the responses now,
    /// the caller must therefore remember the stream and call [`Hub::next`] for it later.
    pub fn ready(&mut self) -> Vec<StreamId> {
        let mut ready = std::mem::take(&mut self.ready);
        ready.retain(|id| {
            self.streams.get_mut(id).is_some_and(|stream| {
                stream.is_ready = false;
                !stream.is_idle()
            })
        });
        ready
    }

    /// Returns the time by which [`Hub::advance`] and [`Hub::ready`] must be called, even if the
    /// store does not change.
    pub fn deadline(&self) -> Time {
        if self.lagging || !self.ready.is_empty() || !self.scan.is_idle() {
            return Time(0);
        }
        let tick_at = self.ticks.first().map_or(Time::NEVER, |(at, _)| *at);
        tick_at.min(self.retention.check_at.unwrap_or(Time::NEVER))
    }

    /// Returns whether the caller must call [`Hub::advance`] when the store changes. The result is
    /// `true` while any watch exists.
    ///
    /// Watches keep compaction from removing events, and only `advance` lifts that restriction.
    /// After the last watch ends, the result therefore stays `true` until `advance` has done so. A
    /// call to [`Hub::handle`] can change the result.
    pub fn follows_store(&self) -> bool {
        !self.watchers.is_empty() || self.pin.is_some()
    }

    /// Returns the total number of watches and the number that are behind (etcd's `watcher_total`
    /// and `slow_watcher_total`).
    pub fn watchers(&self) -> (usize, usize) {
        // `index` holds exactly the live (synced) watchers. The others are either behind or
        // canceled by compaction.
        let behind = self.watchers.len() - self.index.len() - self.compacted;
        (self.watchers.len(), behind)
    }

    /// Returns the number of events that are waiting for [`Hub::next`] to send them. Watches
    /// that are behind (unsynced) are excluded, because their events have not been read from the
    /// store yet.
    pub fn events_pending(&self) -> usize {
        self.pending
    }

    /// Returns the number of revisions that the slowest watch has yet to scan.
    pub fn lag(&self) -> u64 {
        let behind = self.watchers.values().map(|watcher| match &watcher.state {
            WatchState::Behind(backlog) => {
                let next = backlog.next_at(self.scan.revision());
                u64::try_from(self.revision + 1 - next).unwrap_or(0)
            }
            WatchState::Live(_) | WatchState::Compacted => 0,
        });
        behind.max().unwrap_or(0)
    }

    /// Returns the lowest revision for which the watch might still send events. Returns `None` if
    /// the watch is canceled or unknown, or if its stream is in the middle of sending a fragmented
    /// response.
    pub fn cursor(&self, id: StreamId, watch_id: i64) -> Option<i64> {
        let stream = self.streams.get(&id).filter(|it| it.fragments.is_empty())?;
        let watcher = &self.watchers[stream.watches.get(&watch_id)?];
        if let WatchState::Behind(backlog) = &watcher.state {
            return Some(backlog.next_at(self.scan.revision()));
        }
        let next_undispatched = watcher.first_revision.max(self.revision + 1);
        watcher
            .next_revision()
            .or(watcher.is_live().then_some(next_undispatched))
    }

    /// Returns the last revision of which any row has been dispatched. A watcher must read the
    /// history up to this revision before it can become live.
    fn horizon(&self) -> i64 {
        self.revision + i64::from(self.next_sub > 0)
    }

    fn create(&mut self, now: Time, id: StreamId, request: &pb::WatchCreateRequest, view: &View) {
        if request.start_revision < 0 {
            return self.reject(id, errors::COMPACTED, view);
        }
        let Some(keys) = KeyRange::parse(&request.key, &request.range_end) else {
            return self.reject(id, errors::EMPTY_WATCH_RANGE, view);
        };
        let stream = self.stream_mut(id);
        let Some(watch_id) = stream.allocate_id(request.watch_id) else {
            return self.reject(id, errors::DUPLICATE_WATCH_ID, view);
        };
        if self.index.is_empty() {
            // No existing watcher is synced (caught up with the store), and only synced watchers
            // receive newly dispatched events. The revisions that still await dispatch can
            // therefore be skipped.
            self.skip_to_current(view);
        }
        let current = view.revision().0;
        let key = WatcherKey(self.watchers_created);
        self.watchers_created += 1;
        self.watchers
            .insert(key, Watcher::new(id, watch_id, keys, request, current));
        let stream = self.stream_mut(id);
        stream.watches.insert(watch_id, key);
        if request.progress_notify {
            stream.progress_watches += 1;
            self.schedule_tick(now, id);
        }
        let created = pb::WatchResponse {
            created: true,
            ..watch_response(watch_id, current)
        };
        self.enqueue(id, QueueItem::Control(Box::new(created)));
        self.sync_or_queue(key);
    }

    fn cancel(&mut self, id: StreamId, watch_id: i64, view: &View) {
        let stream = self.stream_mut(id);
        let Some(key) = stream.watches.remove(&watch_id) else {
            return;
        };
        let watcher = self.remove_watcher(key);
        self.stream_mut(id)
            .live
            .remove(&(watcher.progress_min, key));
        self.stream_mut(id).progress_watches -= usize::from(watcher.progress_notify);
        let canceled = pb::WatchResponse {
            canceled: true,
            ..watch_response(watch_id, view.revision().0)
        };
        self.enqueue(id, QueueItem::Control(Box::new(canceled)));
    }

    /// Handles a progress request. Queues a stream-wide progress notification if the stream has
    /// watches, all of them are synced, and the stream's response queue is not full. Otherwise,
    /// sends no response.
    fn request_progress(&mut self, id: StreamId, view: &View) {
        self.dispatch_new_revisions(view);
        failpoint!(hook watch::send_early_progress(self, id, view));
        let stream = &self.streams[&id];
        // If the watcher with the highest `progress_min` can report progress, all live ones can.
        let is_synced = |key: &WatcherKey| self.watchers[key].can_report_progress(self.revision);
        let all_synced = stream.live.len() == stream.watches.len()
            && stream.live.last().is_some_and(|(_, key)| is_synced(key));
        if all_synced && stream.queued_responses() < QUEUED_RESPONSES_MAX {
            self.enqueue_progress(id, None);
        }
    }

    fn reject(&mut self, id: StreamId, reason: &str, view: &View) {
        let rejected = pb::WatchResponse {
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..watch_response(NO_WATCH, view.revision().0)
        };
        self.enqueue(id, QueueItem::Control(Box::new(rejected)));
    }

    fn schedule_tick(&mut self, now: Time, id: StreamId) {
        let stream = self.stream_mut(id);
        if stream.tick_at.is_none() {
            let at = stream.next_tick(now);
            stream.tick_at = Some(at);
            self.ticks.insert((at, id));
        }
    }

    /// Handles the expiry of a stream's progress timer. Queues a progress notification for each
    /// watch that requested `progress_notify`, is synced, and has had no events since the timer
    /// last expired.
    fn tick(&mut self, now: Time, id: StreamId) {
        let stream = self.stream_mut(id);
        stream.tick_at = None;
        if stream.progress_watches == 0 {
            return;
        }
        let keys: Vec<_> = stream.watches.values().copied().collect();
        for key in keys {
            let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
            if !watcher.progress_notify {
                continue;
            }
            let is_synced = watcher.can_report_progress(self.revision);
            let was_idle = std::mem::replace(&mut watcher.idle, true);
            if is_synced && was_idle && !std::mem::replace(&mut watcher.progress_queued, true) {
                self.enqueue_progress(id, Some(key));
            }
        }
        self.schedule_tick(now, id);
    }

    /// Removes a watcher from `watchers`, from the shared scan and from the index of live watchers.
    /// Updates the counters and returns the watcher.
    fn remove_watcher(&mut self, key: WatcherKey) -> Watcher {
        let watcher = self.watchers.remove(&key).expect("the watcher exists");
        if let WatchState::Live(pending) = &watcher.state {
            self.pending -= pending.len();
            self.index.remove(&watcher.keys, key);
        }
        if let WatchState::Behind(backlog) = &watcher.state {
            self.scan.remove(key, &watcher.keys, backlog);
        }
        self.held.remove(&key);
        self.compacted -= usize::from(matches!(watcher.state, WatchState::Compacted));
        watcher
    }

    /// Queues a progress notification for `watcher`, or for the whole stream if it is `None`.
    fn enqueue_progress(&mut self, id: StreamId, watcher: Option<WatcherKey>) {
        let revision = self.revision;
        self.enqueue(id, QueueItem::Progress { watcher, revision });
    }

    fn enqueue(&mut self, id: StreamId, item: QueueItem) {
        self.stream_mut(id).push(item);
        self.mark_ready(id);
    }

    pub(crate) fn mark_ready(&mut self, id: StreamId) {
        let stream = self.stream_mut(id);
        if !stream.is_ready {
            stream.is_ready = true;
            self.ready.push(id);
        }
    }

    pub(crate) fn stream_mut(&mut self, id: StreamId) -> &mut Stream {
        self.streams.get_mut(&id).expect("the stream is open")
    }
}

/// Returns a watch response without events or flags. Unless the caller sets more fields, clients
/// interpret it as a progress notification.
pub(crate) fn watch_response(watch_id: i64, revision: i64) -> pb::WatchResponse {
    pb::WatchResponse {
        header: Some(header(revision)),
        watch_id,
        ..pb::WatchResponse::default()
    }
}
