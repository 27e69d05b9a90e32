//! Builds watch responses. A response is built only when the driver pulls it from a stream.
//!
//! Two revisions limit a response. A stream's *barrier* is the revision of its first queued
//! progress notification, which no event may overtake. The hub's *horizon* is the last revision
//! that it has dispatched to live watchers. A watcher is *parked* while it waits for the shared
//! scan; `backlog` explains that scan, and the *credit* that decides who needs it.

use crate::primitives::error::RequestError;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb;

use super::backlog::Span;
use super::large::LargeRevision;
use super::*;

/// The next message of a watch stream.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchReply {
    /// The response for the client.
    pub response: pb::WatchResponse,
    /// Whether the response cancels a watch because its next event needs a damaged value. The watch
    /// can resume on another member, or after the repair.
    pub is_damaged: bool,
}

impl WatchReply {
    pub(super) fn new(response: pb::WatchResponse) -> Self {
        let is_damaged = false;
        Self {
            response,
            is_damaged,
        }
    }
}

/// The result of [`Hub::next_within`].
#[derive(Debug)]
pub enum Pulled {
    /// A response that the budget has admitted.
    Reply(WatchReply),
    /// Events that the caller must read, and account for, by itself.
    Large(LargeRevision),
}

/// The result of serving one watcher.
enum Served {
    Done(Option<WatchReply>),
    /// The budget did not admit the watcher's events.
    Denied,
    /// The watcher's next events are within these rows of a large revision.
    Large(Span),
}

/// The caller's limits on the memory of one response.
pub struct ReplyBudget<'a> {
    /// The size at which a response takes no further revision. It must not be zero.
    pub batch_bytes: usize,
    /// Decides whether events can be sent now. If not, they are offered again for the stream's
    /// next response.
    pub admit: &'a mut dyn FnMut(Offer<'_>) -> bool,
}

/// The events of a response that waits for admission.
#[derive(Clone, Copy, Debug)]
pub struct Offer<'a> {
    /// The encoded size of the events.
    pub bytes: usize,
    /// The events, if their encoding does not depend on the watch, as that of fragments does.
    pub shareable: Option<&'a [mvccpb::Event]>,
}

impl Hub {
    /// Returns the stream's next response, if any. Call this only while the client can accept more
    /// responses, and repeat until it returns `None`.
    ///
    /// One call scans only a limited part of the MVCC history, so it can return `None` while events
    /// remain. In that case, [`Hub::ready`] reports the stream as ready again, possibly only after
    /// the calls to [`Hub::advance`] that [`Hub::deadline`] requests.
    pub fn next(&mut self, id: StreamId, view: &View) -> Option<WatchReply> {
        loop {
            let (batch_bytes, admit) = (usize::MAX, &mut |_: Offer<'_>| true);
            let reply = match self.next_within(id, view, ReplyBudget { batch_bytes, admit })? {
                Pulled::Reply(reply) => Some(reply),
                Pulled::Large(large) => self.read_inline(&large, view),
            };
            if reply.is_some() {
                return reply;
            }
        }
    }

    /// Like [`Hub::next`], but leaves a large revision to the caller, and also returns `None`
    /// if `budget` does not admit the response. [`Hub::ready`] does not report that response again.
    pub fn next_within(
        &mut self,
        id: StreamId,
        view: &View,
        mut budget: ReplyBudget<'_>,
    ) -> Option<Pulled> {
        let mut rows_left = PULL_ROWS_MAX.get();
        budget.batch_bytes = budget.batch_bytes.min(self.config.response_bytes_max);
        loop {
            let stream = self.streams.get_mut(&id)?;
            stream.unread_checks = 0;
            if let Some(fragment) = stream.fragments.pop_front() {
                return Some(Pulled::Reply(WatchReply::new(fragment)));
            }
            let reply = match stream.pop()? {
                QueueItem::Control(response) => Some(WatchReply::new(*response)),
                QueueItem::Progress { watcher, revision } => {
                    self.progress(watcher, revision).map(WatchReply::new)
                }
                QueueItem::JoinScan => {
                    self.join_scan(id);
                    None
                }
                QueueItem::Events(key) if rows_left == 0 => {
                    stream.push_front(key);
                    self.mark_ready(id);
                    return None;
                }
                QueueItem::Events(key) => {
                    match self.serve(id, key, view, &mut budget, &mut rows_left) {
                        Served::Done(reply) => self.finish_serving(id, key, reply),
                        Served::Denied => {
                            self.requeue_at_front(id, key);
                            return None;
                        }
                        Served::Large(rows) => {
                            self.requeue_at_front(id, key);
                            return Some(Pulled::Large(self.large_revision(key, rows)));
                        }
                    }
                }
            };
            if let Some(reply) = reply {
                return Some(Pulled::Reply(reply));
            }
        }
    }

    /// Marks the watcher as `Live` (synced) if it has read every revision dispatched so far.
    /// Otherwise, adds the watcher to its stream's output queue, so that it continues to catch up.
    /// The watcher must be in the `Behind` state.
    pub(super) fn sync_or_queue(&mut self, key: WatcherKey) {
        let horizon = self.horizon();
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        let next = watcher.backlog_mut().expect("the watcher is behind").next();
        if next > horizon {
            watcher.first_revision = next;
            watcher.source.reach = Reach::Retained;
            watcher.progress_min = watcher.progress_min.max(next - 1);
            watcher.state = WatchState::Live(VecDeque::new());
            self.index.insert(&watcher.keys, key);
            let (id, progress_min) = (watcher.stream, watcher.progress_min);
            self.stream_mut(id).live.insert((progress_min, key));
        } else {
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
        watcher.state = WatchState::Behind(Backlog::new(next, pending.len()));
        self.index.remove(&watcher.keys, key);
        let (id, progress_min) = (watcher.stream, watcher.progress_min);
        self.stream_mut(id).live.remove(&(progress_min, key));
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
            let has_earlier_events = watcher.next_revision().is_some_and(|next| next <= revision);
            match watcher.state {
                WatchState::Compacted => return None,
                // The watcher has fallen behind, and waits for the shared scan.
                WatchState::Behind(_) if has_earlier_events => return None,
                _ => assert!(!has_earlier_events, "progress does not overtake events"),
            }
            watch_id = watcher.id;
        }
        Some(watch_response(watch_id, revision))
    }

    /// Builds a watcher's next response, if it has one. Each stream keeps a queue of the watchers
    /// that have something to send, and the caller has just taken this watcher from that queue.
    fn serve(
        &mut self,
        id: StreamId,
        key: WatcherKey,
        view: &View,
        budget: &mut ReplyBudget<'_>,
        rows_left: &mut usize,
    ) -> Served {
        #[cfg(test)]
        steps::count(|steps| steps.visits += 1);
        let barrier = self.streams[&id].barrier();
        // Skip a watcher that was canceled while it was queued.
        let Some(watcher) = self.watchers.get_mut(&key) else {
            return Served::Done(None);
        };
        watcher.queued = false;
        if let Some(backlog) = watcher.backlog_mut() {
            backlog.follow(self.scan.revision());
        }
        let is_due = watcher.is_servable(self.revision)
            && watcher.next_revision().is_some_and(|next| next <= barrier);
        if !is_due {
            Served::Done(None)
        } else if watcher.is_live() {
            self.take_pending(key, barrier, view, budget, rows_left)
        } else {
            self.catch_up(key, barrier, view, budget, rows_left)
        }
    }

    /// Puts a watcher back at the front of its stream's queue.
    fn requeue_at_front(&mut self, id: StreamId, key: WatcherKey) {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        watcher.queued = true;
        self.stream_mut(id).push_front(key);
    }

    /// Requeues a watcher if it has more to send, and returns the first fragment of its `reply`.
    pub(super) fn finish_serving(
        &mut self,
        id: StreamId,
        key: WatcherKey,
        reply: Option<WatchReply>,
    ) -> Option<WatchReply> {
        self.release_if_sent();
        let watcher = self.watchers.get_mut(&key)?;
        let stream = self.streams.get_mut(&id).expect("the stream is open");
        if let Some(next) = watcher.next_revision() {
            if watcher.is_servable(self.revision) {
                watcher.queued = true;
                stream.requeue(key, next);
            } else if watcher.is_live() {
                self.held.insert(key);
            }
        }
        let mut reply = reply?;
        if !reply.response.events.is_empty() {
            watcher.idle = false;
        }
        if watcher.fragment {
            stream.fragments = stream::fragments(reply.response, self.config.response_bytes_max);
            reply.response = stream.fragments.pop_front()?;
        }
        Some(reply)
    }

    /// Builds a response for a watcher that has caught up with the store. The response holds the
    /// watcher's unsent events up to revision `barrier`. The events normally come from a cache that
    /// all watchers share. Events that the cache has evicted are read from the MVCC history.
    fn take_pending(
        &mut self,
        key: WatcherKey,
        barrier: i64,
        view: &View,
        budget: &mut ReplyBudget<'_>,
        rows_left: &mut usize,
    ) -> Served {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        let WatchState::Live(pending) = &mut watcher.state else {
            panic!("only a live watcher has pending events")
        };
        let next = pending.front().expect("the watcher has an event");
        if self.cache.get(next.number).is_none() {
            let next = next.main;
            self.fall_behind(key, next);
            return self.catch_up(key, barrier, view, budget, rows_left);
        }
        let last = barrier.min(self.revision);
        let mut batch = Batch::new(budget.batch_bytes);
        while let Some(next) = pending
            .get(batch.events.len())
            .filter(|next| next.main <= last && batch.accepts(next.main))
        {
            let shared = self
                .cache
                .get(next.number)
                .expect("the cache evicts its oldest events first");
            let mut event = shared.event.clone();
            if watcher.source.prev_kv {
                event.prev_kv = shared.previous.clone();
            }
            batch.add(next.main, event);
        }
        if !(budget.admit)(batch.offer(watcher.fragment)) {
            return Served::Denied;
        }
        pending.drain(..batch.events.len());
        self.pending -= batch.events.len();
        Served::Done(Some(WatchReply::new(pb::WatchResponse {
            events: batch.events,
            ..watch_response(watcher.id, batch.last_revision)
        })))
    }

    /// Builds a response from the MVCC history for a watcher that is behind (unsynced). The
    /// response includes no revision above `barrier`. Parks the watcher if it needs the scan.
    ///
    /// `rows_left` is a soft limit on the number of rows to scan. It is reduced by the number
    /// scanned.
    fn catch_up(
        &mut self,
        key: WatcherKey,
        barrier: i64,
        view: &View,
        budget: &mut ReplyBudget<'_>,
        rows_left: &mut usize,
    ) -> Served {
        let horizon = self.horizon();
        let (_, behind_count) = self.watchers();
        let is_alone = behind_count == 1;
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        // The watcher stays canceled if its events cannot be read. Every other path restores it.
        let state = std::mem::replace(&mut watcher.state, WatchState::Compacted);
        let WatchState::Behind(mut backlog) = state else {
            panic!("only a watcher that is behind catches up")
        };
        if is_alone {
            // No other watcher could share a scan.
            backlog.grant_full_credit();
        }
        let (first, last) = (backlog.next(), horizon.min(barrier));
        let reader = Reader {
            keys: &watcher.keys,
            source: watcher.source,
            may_be_cold: view.has_out_of_line_values(),
        };
        let mut batch = Batch::new(budget.batch_bytes);
        let rows = backlog.read(view, last, *rows_left, &mut batch, &reader);
        *rows_left = rows_left.saturating_sub(rows.max(1));
        if batch.awaits_disk {
            *rows_left = 0;
        }
        let is_lost = !view.has_events_of(first, watcher.source.reach);
        failpoint!(SlowWatchSkips if is_lost => let is_lost = false);
        let lost = is_lost.then_some(RequestError::Compacted);
        let error = lost.or(batch.error.take()).or(backlog.error.take());
        if let Some(error) = error {
            self.scan.remove(key, &watcher.keys, &backlog);
            self.compacted += 1;
            return Served::Done(Some(cancellation(watcher.id, &error, view)));
        }
        if let Some(rows) = batch.large.filter(|_| batch.events.is_empty()) {
            watcher.state = WatchState::Behind(backlog);
            return Served::Large(rows);
        }
        if let Some(first) = batch.events.first().and_then(|it| it.kv.as_ref())
            && !(budget.admit)(batch.offer(watcher.fragment))
        {
            self.scan.remove(key, &watcher.keys, &backlog);
            watcher.state =
                WatchState::Behind(Backlog::new(first.mod_revision, batch.events.len()));
            return Served::Denied;
        }
        let (id, watch_id) = (watcher.stream, watcher.id);
        let next = backlog.next();
        let has_more = next <= last;
        // A watcher that is alone keeps reading by itself, as long as that moves it forward.
        let has_moved_alone = is_alone && next != first;
        let parks = backlog.needs_scan() && has_more && !has_moved_alone;
        self.scan
            .set_refillable(key, backlog.is_refillable(horizon));
        if parks {
            backlog.membership = Membership::Parked;
        }
        watcher.state = WatchState::Behind(backlog);
        if parks {
            self.stream_mut(id).park(key);
        } else if next > horizon {
            self.sync_or_queue(key);
        }
        // Put the last revision that this watch has fully delivered in the header, so that a client
        // can safely resume from the next revision. etcd puts the store's current revision there
        // instead, so a client that resumes in this way can miss events on etcd.
        let response = pb::WatchResponse {
            events: batch.events,
            ..watch_response(watch_id, last.min(next - 1))
        };
        Served::Done((!response.events.is_empty()).then(|| WatchReply::new(response)))
    }
}

/// Returns the response that cancels a watch whose next events cannot be read.
fn cancellation(watch_id: i64, error: &RequestError, view: &View) -> WatchReply {
    let mut response = watch_response(watch_id, 0);
    response.canceled = true;
    match error {
        RequestError::Compacted => response.compact_revision = view.compact_revision().0,
        _ => response.cancel_reason = error.to_string(),
    }
    let is_damaged = matches!(error, RequestError::DamagedValue { .. });
    WatchReply {
        response,
        is_damaged,
    }
}
