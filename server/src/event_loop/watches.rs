//! Connects an event loop to its `Hub`, the `quorate_core` type that turns store changes into watch
//! responses. This module wakes the watch streams and updates the watch metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::Time;
use quorate_core::store::mvcc::View;
use quorate_core::store::watch::deliver::{Offer, Pulled, ReplyBudget, WatchReply};
use quorate_core::store::watch::large::LargeRevision;
use quorate_core::store::watch::{Hub, HubConfig, StreamId};
use quorate_proto::etcdserverpb as pb;

use super::mailbox::Mailbox;
use crate::host::clock::Clock;
use crate::state::WatchGauges;

/// The watch streams of one event loop.
#[derive(Debug)]
pub(crate) struct Watches {
    hub: Hub,
    clock: Clock,
    view: View,
    /// The streams that compress each message, and so cannot share encoded events.
    compressed: BTreeSet<StreamId>,
    /// The wakers of streams that are waiting for their next response.
    wakers: BTreeMap<StreamId, Waker>,
    /// This event loop's watch gauges.
    gauges: Arc<WatchGauges>,
    streams: u64,
    /// The mailbox that notifies this event loop of new revisions.
    mailbox: Arc<Mailbox>,
    /// Whether this event loop is woken for each new revision of the store. This is false while the
    /// event loop has no watches, so that writes do not wake it needlessly.
    subscribed_to_store: bool,
}

impl Watches {
    pub(crate) fn new(
        config: HubConfig,
        clock: Clock,
        view: View,
        gauges: Arc<WatchGauges>,
        mailbox: Arc<Mailbox>,
    ) -> Self {
        Self {
            hub: Hub::new(config),
            clock,
            view,
            compressed: BTreeSet::new(),
            wakers: BTreeMap::new(),
            gauges,
            streams: 0,
            mailbox,
            subscribed_to_store: false,
        }
    }

    /// Opens a stream.
    pub(crate) fn open(&mut self) -> StreamId {
        self.streams += 1;
        self.publish_counts();
        self.hub.open(self.clock.now())
    }

    /// Closes a stream and cancels its watches.
    pub(crate) fn close(&mut self, id: StreamId) {
        self.wakers.remove(&id);
        self.compressed.remove(&id);
        self.hub.close(id);
        self.streams -= 1;
        self.publish_counts();
    }

    /// Returns whether stream `id` can take another request. It cannot while too many of its
    /// responses are queued.
    pub(crate) fn accepts(&self, id: StreamId) -> bool {
        self.hub.accepts(id)
    }

    /// See [`Hub::is_exhausted`].
    pub(crate) fn is_exhausted(&self, id: StreamId) -> bool {
        self.hub.is_exhausted(id)
    }

    /// Handles a client's request on stream `id`.
    pub(crate) fn handle(&mut self, id: StreamId, request: pb::WatchRequest) {
        // Subscribe to new revisions before handling the request, which reads the store, so that no
        // revision is missed in between.
        self.subscribe_to_store(true);
        self.hub.handle(self.clock.now(), id, request, &self.view);
        self.publish_counts();
    }

    /// Responds to a watch creation request with `error`.
    pub(crate) fn reject(
        &mut self,
        id: StreamId,
        create: &pb::WatchCreateRequest,
        error: &RequestError,
    ) {
        self.hub.refuse(id, create, error, &self.view);
    }

    /// Returns the next response of stream `id`. If there is none, registers `waker` to be woken
    /// when there may be one.
    pub(crate) fn next(&mut self, id: StreamId, waker: &Waker) -> Option<WatchReply> {
        let reply = self.hub.next(id, &self.view);
        self.after_pull(id, reply, waker)
    }

    /// Like [`Self::next`], for a response that `budget` admits or a large revision.
    pub(crate) fn next_within(
        &mut self,
        id: StreamId,
        budget: ReplyBudget<'_>,
        waker: &Waker,
    ) -> Option<Pulled> {
        let admit = &mut |mut offer: Offer<'_>| {
            offer.shareable.take_if(|_| self.compressed.contains(&id));
            (budget.admit)(offer)
        };
        let batch_bytes = budget.batch_bytes;
        let budget = ReplyBudget { batch_bytes, admit };
        let pulled = self.hub.next_within(id, &self.view, budget);
        self.after_pull(id, pulled, waker)
    }

    pub(crate) fn set_compressed(&mut self, id: StreamId) {
        self.compressed.insert(id);
    }

    /// See [`Hub::finish_large`].
    pub(crate) fn finish_large(&mut self, large: &LargeRevision, error: Option<RequestError>) {
        self.hub.finish_large(large, error);
        self.publish_counts();
    }

    /// See [`Hub::set_client_waiting`].
    pub(crate) fn set_client_waiting(&mut self, id: StreamId, is_waiting: bool) {
        self.hub.set_client_waiting(id, is_waiting);
    }

    /// See [`Hub::release_history`].
    pub(crate) fn release_history(&mut self, needed: impl FnOnce() -> i64) {
        self.hub.release_history(&self.view, needed);
    }

    fn after_pull<T>(&mut self, id: StreamId, response: Option<T>, waker: &Waker) -> Option<T> {
        self.publish_counts();
        if response.is_none() {
            self.wakers
                .entry(id)
                .and_modify(|known| known.clone_from(waker))
                .or_insert_with(|| waker.clone());
        }
        response
    }

    /// Updates the watches if the store has a new revision or a watch timer has expired. Then, for
    /// each stream that has a response to send, adds the stream's waker to `wakers`.
    pub(crate) fn tick(&mut self, store_advanced: bool, wakers: &mut Vec<Waker>) {
        let now = self.clock.now();
        if !store_advanced && self.hub.deadline() > now {
            return;
        }
        self.hub.advance(now, &self.view);
        self.publish_counts();
        self.subscribe_to_store(self.hub.follows_store());
        wakers.extend(
            self.hub
                .ready()
                .into_iter()
                .filter_map(|id| self.wakers.remove(&id)),
        );
    }

    fn subscribe_to_store(&mut self, subscribed: bool) {
        if self.subscribed_to_store != subscribed {
            self.subscribed_to_store = subscribed;
            self.mailbox.subscribe_to_store(subscribed);
        }
    }

    /// Updates the lag gauge: the number of revisions by which the slowest watch is behind the
    /// store. Computing the lag visits every watch, so this runs on a timer instead of after every
    /// change.
    pub(crate) fn update_lag(&self) {
        self.gauges.lag.store(self.hub.lag(), Ordering::Relaxed);
    }

    /// Updates the watch gauges that can be computed in constant time. This method runs after every
    /// change to the watches. By the time a client receives a response, the metrics therefore
    /// already reflect its request.
    fn publish_counts(&self) {
        let (watchers, behind) = self.hub.watchers();
        let gauges = &self.gauges;
        for (gauge, value) in [
            (&gauges.streams, self.streams),
            (&gauges.watchers, watchers as u64),
            (&gauges.behind, behind as u64),
            (&gauges.pending, self.hub.events_pending() as u64),
        ] {
            gauge.store(value, Ordering::Relaxed);
        }
        if behind == 0 {
            gauges.lag.store(0, Ordering::Relaxed);
        }
    }

    /// Returns when [`Self::tick`] must be called even if the store does not change.
    pub(crate) fn deadline(&self) -> Time {
        self.hub.deadline()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::watch_request::RequestUnion;

    use super::*;
    use crate::event_loop::tests::event_loop;

    #[tokio::test]
    async fn gauges_follow_every_change_without_a_timer() {
        let event_loop = event_loop();
        let gauges = || {
            let counts = event_loop.state().watch_counts();
            (counts.streams, counts.watchers, counts.behind)
        };
        let id = event_loop.watches(Watches::open);
        assert_eq!(gauges(), (1, 0, 0));
        let send = |request| {
            let request_union = Some(request);
            event_loop.watches(|watches| watches.handle(id, pb::WatchRequest { request_union }));
        };
        for start_revision in [0, 1] {
            send(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: "k".into(),
                start_revision,
                ..Default::default()
            }));
        }
        assert_eq!(gauges(), (1, 2, 1));
        while event_loop.watches(|watches| watches.next(id, Waker::noop()).is_some()) {}
        assert_eq!(gauges(), (1, 2, 0));
        send(RequestUnion::CancelRequest(pb::WatchCancelRequest {
            watch_id: 0,
        }));
        assert_eq!(gauges(), (1, 1, 0));
        event_loop.watches(|watches| watches.close(id));
        assert_eq!(gauges(), (0, 0, 0));
    }
}
