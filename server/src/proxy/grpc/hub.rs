//! Watch coalescing. Clients share one upstream watch on a member if they watch the same key range
//! and are authenticated as the same user. Such a shared watch is called a broadcast.
//!
//! A broadcast carries only new events, as they happen. A watcher that needs older events gets a
//! dedicated upstream watch, and joins the broadcast once it has caught up.
//!
//! A broadcast never blocks. If a watcher's queue is full, the broadcast drops that watcher, which
//! then catches up on a dedicated watch. If the broadcast's upstream watch breaks, the broadcast
//! resumes after the last revision that it published. A broadcast closes when it has no watchers.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::{History, RetryLog};
use quorate_proto::{errors, etcdserverpb as pb};
use tokio::sync::{Notify, mpsc, watch};
use tonic::{Code, Response, Status};

use super::metrics::Metrics;
use super::multiplexer::{Multiplexer, SubscribeError, UpstreamWatch};
use super::upstream::{Caller, Upstream};

/// The maximum number of updates queued for one watcher, if that watcher shares an upstream watch
/// with others. A watcher that falls further behind must open its own upstream watch to catch up.
const WATCHER_QUEUE_MAX: usize = 256;
/// The delay before reopening a broken upstream watch.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// Identifies a broadcast. Watchers share one if they have the same key range and credentials.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Topic {
    pub(super) caller: Caller,
    pub(super) key: Bytes,
    pub(super) range_end: Bytes,
}

/// A message from an upstream watch, as delivered to a watcher.
#[derive(Clone, Debug)]
pub(super) enum WatchUpdate {
    Events(Arc<pb::WatchResponse>),
    /// A progress notification: all events up to the header's revision have been delivered.
    Progress(pb::ResponseHeader),
    /// The member canceled the watch.
    Canceled(Arc<pb::WatchResponse>),
    /// The upstream watch failed with this status.
    Failed(Status),
}

/// The registry of shared upstream watches, one for each combination of key range and client
/// credentials. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Hub {
    upstream: Upstream,
    multiplexer: Multiplexer,
    metrics: Arc<Metrics>,
    broadcasts: Arc<Mutex<HashMap<Topic, Arc<Broadcast>>>>,
    /// All watches share one log, because an outage breaks them all at once.
    log: Arc<Mutex<RetryLog>>,
}

/// One upstream watch, whose events are fanned out to its subscribers.
#[derive(Debug)]
struct Broadcast {
    state: Mutex<State>,
    /// The result of creating the upstream watch. `None` until the first attempt has succeeded or
    /// failed.
    opened: watch::Sender<Option<Result<(), SubscribeError>>>,
    /// Notified when a [`BroadcastGuard`] is dropped, so that the broadcast can close if it is
    /// unused.
    interest_dropped: Notify,
}

#[derive(Debug, Default)]
struct State {
    header: pb::ResponseHeader,
    history: History,
    /// The revision up to which all events have been published to the subscribers.
    revision: i64,
    subscribers: Vec<mpsc::Sender<WatchUpdate>>,
    /// The number of watchers that hold a [`BroadcastGuard`] for this shared watch. Such a watcher
    /// is subscribed, about to subscribe, or still catching up on older events.
    interest_count: usize,
    /// Whether this shared watch has closed and been removed from [`Hub::broadcasts`].
    is_closed: bool,
}

/// One watcher's source of updates: either an upstream watch shared with other watchers, or a
/// dedicated watch on which it catches up.
#[derive(Debug)]
pub(super) struct Subscription {
    /// The header for the response that tells the client that its watch was created. It holds the
    /// revision that the upstream watch had reached when the subscription began.
    pub(super) header: pb::ResponseHeader,
    source: Source,
}

#[derive(Debug)]
enum Source {
    Shared {
        updates: mpsc::Receiver<WatchUpdate>,
        _interest: BroadcastGuard,
    },
    Dedicated {
        watch: UpstreamWatch,
        /// Keeps the shared upstream watch for this key range open while the watcher uses its own
        /// dedicated watch. Once the watcher has caught up, it can switch to the shared watch.
        _interest: BroadcastGuard,
    },
}

/// A counted reference that keeps a [`Broadcast`] open even if it has no subscribers.
#[derive(Debug)]
struct BroadcastGuard(Arc<Broadcast>);

impl BroadcastGuard {
    /// Creates a guard that keeps the shared upstream watch `broadcast` open. The caller
    /// must hold the lock on [`Hub::broadcasts`], so that the watch cannot close during this call.
    fn new(broadcast: &Arc<Broadcast>) -> Self {
        broadcast.lock().interest_count += 1;
        Self(Arc::clone(broadcast))
    }
}

impl Drop for BroadcastGuard {
    fn drop(&mut self) {
        self.0.lock().interest_count -= 1;
        self.0.interest_dropped.notify_one();
    }
}

impl Subscription {
    pub(super) fn is_dedicated(&self) -> bool {
        matches!(self.source, Source::Dedicated { .. })
    }

    /// Returns the next update, or `None` if this subscription has ended and the watcher must
    /// subscribe again.
    pub(super) async fn next(&mut self) -> Option<WatchUpdate> {
        match &mut self.source {
            Source::Shared { updates, .. } => updates.recv().await,
            Source::Dedicated { watch, .. } => match watch.next().await {
                Ok(Some(response)) => Some(to_update(response)),
                Ok(None) => None,
                Err(status) if is_retryable(&status) => {
                    tokio::time::sleep(RECONNECT_DELAY).await;
                    None
                }
                Err(status) => Some(WatchUpdate::Failed(status)),
            },
        }
    }
}

impl Hub {
    pub(super) fn new(upstream: Upstream, metrics: Arc<Metrics>) -> Self {
        Self {
            multiplexer: Multiplexer::new(upstream.clone()),
            upstream,
            metrics,
            broadcasts: Arc::default(),
            log: Arc::default(),
        }
    }

    /// Subscribes to the key range in `topic`, starting at revision `next`, or at the current
    /// revision if `next` is zero.
    pub(super) async fn subscribe(
        &self,
        topic: &Topic,
        next: i64,
    ) -> Result<Subscription, SubscribeError> {
        loop {
            let interest = self.acquire_interest(topic);
            let mut opened = interest.0.opened.subscribe();
            let opened = opened.wait_for(Option::is_some).await;
            let opened = opened.expect("the guard keeps the sender alive").clone();
            if let Some(Err(error)) = opened {
                return Err(error);
            }
            let interest = match self.join(interest, next) {
                Ok(joined) => return Ok(joined),
                Err(interest) => interest,
            };
            let is_closed = interest.0.lock().is_closed;
            if !is_closed {
                return self.subscribe_dedicated(topic, next, interest).await;
            }
        }
    }

    /// Moves a watcher to the shared upstream watch for `topic`, which is a key range.
    /// `next` is the first revision that the watcher still needs. Returns `None` if no shared
    /// watch is open, or if the shared watch has already delivered revision `next` to its other
    /// watchers.
    pub(super) fn rejoin(&self, topic: &Topic, next: i64) -> Option<Subscription> {
        let interest = self.lock().get(topic).map(BroadcastGuard::new)?;
        let is_open = matches!(&*interest.0.opened.borrow(), Some(Ok(())));
        if is_open {
            self.join(interest, next).ok()
        } else {
            None
        }
    }

    /// Checks that the client has permission to read the key range in `topic`, by sending a
    /// count-only range request with the client's credentials. Returns the response header.
    ///
    /// The proxy needs this check because a watcher can join an existing shared watch. No
    /// member sees that watcher, so no member can authorize it.
    pub(super) async fn authorize(&self, topic: &Topic) -> Result<pb::ResponseHeader, Status> {
        let range = pb::RangeRequest {
            key: topic.key.clone(),
            range_end: topic.range_end.clone(),
            serializable: true,
            count_only: true,
            limit: 1,
            ..pb::RangeRequest::default()
        };
        let response = self.upstream.range(&topic.caller, &range).await?;
        Ok(response.into_inner().header.unwrap_or_default())
    }

    /// Returns whether a watch that has resumed with `header` is on a restored cluster.
    pub(super) async fn is_restored(
        &self,
        topic: &Topic,
        history: History,
        header: &pb::ResponseHeader,
    ) -> Result<bool, Status> {
        let Some(read) = history.suspect(header, &topic.key) else {
            return Ok(false);
        };
        let read = self.upstream.range(&topic.caller, &read).await;
        history.is_restored(read.map(Response::into_inner))
    }

    /// Logs the failure of an upstream watch, and waits until it may be reopened.
    pub(super) async fn back_off(&self, status: &Status) {
        self.log
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .record("watch a member", &status.message());
        tokio::time::sleep(RECONNECT_DELAY).await;
    }

    fn join(&self, interest: BroadcastGuard, next: i64) -> Result<Subscription, BroadcastGuard> {
        let mut state = interest.0.lock();
        if state.is_closed || (next != 0 && next <= state.revision) {
            drop(state);
            return Err(interest);
        }
        let (subscriber, updates) = mpsc::channel(WATCHER_QUEUE_MAX);
        self.update_subscribers(&mut state, |subscribers| subscribers.push(subscriber));
        let header = pb::ResponseHeader {
            revision: state.revision,
            ..state.header
        };
        drop(state);
        Ok(Subscription {
            header,
            source: Source::Shared {
                updates,
                _interest: interest,
            },
        })
    }

    async fn subscribe_dedicated(
        &self,
        topic: &Topic,
        next: i64,
        interest: BroadcastGuard,
    ) -> Result<Subscription, SubscribeError> {
        let watch = self.open_watch(topic, next).await?;
        Ok(Subscription {
            header: watch.header,
            source: Source::Dedicated {
                watch,
                _interest: interest,
            },
        })
    }

    /// Creates a watch on a member, for the key range and with the credentials in `topic`.
    async fn open_watch(
        &self,
        topic: &Topic,
        start_revision: i64,
    ) -> Result<UpstreamWatch, SubscribeError> {
        let create = pb::WatchCreateRequest {
            key: topic.key.clone(),
            range_end: topic.range_end.clone(),
            start_revision,
            // Always request progress notifications and previous values, because the watch may be
            // shared. Each watcher filters out what its client did not request.
            progress_notify: true,
            prev_kv: true,
            ..pb::WatchCreateRequest::default()
        };
        self.multiplexer.watch(&topic.caller, create).await
    }

    /// Returns a guard that keeps the broadcast for `topic` open, starting it if necessary.
    fn acquire_interest(&self, topic: &Topic) -> BroadcastGuard {
        let mut broadcasts = self.lock();
        if let Some(broadcast) = broadcasts.get(topic) {
            return BroadcastGuard::new(broadcast);
        }
        let broadcast = Arc::new(Broadcast {
            state: Mutex::default(),
            opened: watch::Sender::new(None),
            interest_dropped: Notify::new(),
        });
        broadcasts.insert(topic.clone(), Arc::clone(&broadcast));
        tokio::spawn(self.clone().run(topic.clone(), Arc::clone(&broadcast)));
        BroadcastGuard::new(&broadcast)
    }

    /// Runs a broadcast until no watcher needs it, or its upstream watch is canceled or fails. An
    /// established watch is resumed after a transient failure.
    async fn run(self, topic: Topic, broadcast: Arc<Broadcast>) {
        loop {
            let is_new = broadcast.opened.borrow().is_none();
            let next = if is_new {
                0
            } else {
                broadcast.lock().revision + 1
            };
            let last_update = match self.open_watch(&topic, next).await {
                Ok(watch) => {
                    let history = broadcast.lock().history;
                    match self.is_restored(&topic, history, &watch.header).await {
                        Ok(false) => {
                            broadcast.on_created(watch.header);
                            self.relay(&topic, &broadcast, watch).await
                        }
                        Ok(true) => {
                            return self.close(&topic, &broadcast, WatchUpdate::Failed(restored()));
                        }
                        Err(status) => Some(WatchUpdate::Failed(status)),
                    }
                }
                Err(SubscribeError::Rejected(response)) => {
                    Some(WatchUpdate::Canceled(response.into()))
                }
                Err(SubscribeError::Failed(status)) => Some(WatchUpdate::Failed(status)),
            };
            let last_update = match last_update {
                None => return,
                // A retryable failure ended a watch that had been established. Reconnect to any
                // member, and resume after the last revision that was sent to the subscribers.
                Some(WatchUpdate::Failed(status))
                    if !broadcast.opened.borrow().is_none() && is_retryable(&status) =>
                {
                    self.back_off(&status).await;
                    if self.close_if_unused(&topic, &broadcast) {
                        return;
                    }
                    continue;
                }
                Some(last_update) => last_update,
            };
            self.close(&topic, &broadcast, last_update);
            return;
        }
    }

    /// Publishes upstream responses to the subscribers. Returns the cancellation or failure that
    /// ended the watch, or `None` if the watch was closed because no watcher needs it.
    async fn relay(
        &self,
        topic: &Topic,
        broadcast: &Arc<Broadcast>,
        mut watch: UpstreamWatch,
    ) -> Option<WatchUpdate> {
        loop {
            let response = tokio::select! {
                message = watch.next() => match message {
                    Ok(Some(response)) => response,
                    Ok(None) => {
                        let reason = "the proxy fell behind the upstream watch";
                        return Some(WatchUpdate::Failed(Status::unavailable(reason)));
                    }
                    Err(status) => return Some(WatchUpdate::Failed(status)),
                },
                () = broadcast.interest_dropped.notified() => {
                    if self.close_if_unused(topic, broadcast) {
                        return None;
                    }
                    continue;
                }
            };
            let header = response.header.unwrap_or_default();
            if response.canceled {
                return Some(WatchUpdate::Canceled(Arc::new(response)));
            }
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            let reached = last.map_or(header.revision, |kv| kv.mod_revision);
            let update = to_update(response);
            let mut state = broadcast.lock();
            state.header = header;
            state.history.observe(&header);
            state.revision = state.revision.max(reached);
            self.publish(&mut state, &update);
        }
    }

    fn publish(&self, state: &mut State, update: &WatchUpdate) {
        self.update_subscribers(state, |subscribers| {
            subscribers.retain(|subscriber| subscriber.try_send(update.clone()).is_ok());
        });
        if let WatchUpdate::Events(response) = update {
            let others = state.subscribers.len().saturating_sub(1);
            self.metrics
                .events_coalesced
                .add((response.events.len() * others) as u64);
        }
    }

    /// Applies `change` to the subscribers of a shared upstream watch. Also updates the
    /// `watchers_coalesced` metric, which counts each watch's subscribers except the first.
    fn update_subscribers(
        &self,
        state: &mut State,
        change: impl FnOnce(&mut Vec<mpsc::Sender<WatchUpdate>>),
    ) {
        let sharing = |state: &State| state.subscribers.len().saturating_sub(1);
        let before = sharing(state);
        change(&mut state.subscribers);
        let after = sharing(state);
        for _ in before..after {
            self.metrics.watchers_coalesced.increment();
        }
        for _ in after..before {
            self.metrics.watchers_coalesced.decrement();
        }
    }

    /// Closes `broadcast`, a shared upstream watch, unless a watcher still holds a
    /// [`BroadcastGuard`] for it. Returns whether `broadcast` was closed. In either case, its
    /// disconnected subscribers are removed first.
    fn close_if_unused(&self, topic: &Topic, broadcast: &Arc<Broadcast>) -> bool {
        let mut broadcasts = self.lock();
        let mut state = broadcast.lock();
        self.update_subscribers(&mut state, |subscribers| {
            subscribers.retain(|subscriber| !subscriber.is_closed());
        });
        if state.interest_count > 0 {
            return false;
        }
        state.is_closed = true;
        broadcasts.remove(topic);
        true
    }

    /// Closes an upstream watch that the proxy's watchers share. Sends `update` to each of
    /// those watchers as its final message.
    fn close(&self, topic: &Topic, broadcast: &Arc<Broadcast>, update: WatchUpdate) {
        let mut broadcasts = self.lock();
        broadcasts.remove(topic);
        let mut state = broadcast.lock();
        state.is_closed = true;
        self.publish(&mut state, &update);
        self.update_subscribers(&mut state, Vec::clear);
        drop(state);
        // Report the failure to watchers that are still waiting for the upstream watch to be
        // created.
        let error = match update {
            WatchUpdate::Canceled(response) => {
                SubscribeError::Rejected(Box::new((*response).clone()))
            }
            WatchUpdate::Failed(status) => SubscribeError::Failed(status),
            _ => return,
        };
        let is_new = broadcast.opened.borrow().is_none();
        if is_new {
            broadcast.opened.send_replace(Some(Err(error)));
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Topic, Arc<Broadcast>>> {
        let broadcasts = self.broadcasts.lock();
        broadcasts.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Broadcast {
    /// Records that the member has confirmed the watch. A resumed watch keeps its revision.
    fn on_created(&self, header: pb::ResponseHeader) {
        let is_new = self.opened.borrow().is_none();
        let mut state = self.lock();
        state.header = header;
        state.history.observe(&header);
        if is_new {
            state.revision = header.revision;
        }
        drop(state);
        self.opened.send_replace(Some(Ok(())));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Classifies an upstream watch response. The response must not be a creation confirmation.
fn to_update(response: pb::WatchResponse) -> WatchUpdate {
    if response.canceled {
        WatchUpdate::Canceled(Arc::new(response))
    } else if response.events.is_empty() {
        WatchUpdate::Progress(response.header.unwrap_or_default())
    } else {
        WatchUpdate::Events(Arc::new(response))
    }
}

/// The status that ends a client's stream after a restore. The client reconnects, and so gets to
/// see the new cluster ID and revision, as it would without a proxy.
pub(super) fn restored() -> Status {
    Status::unavailable("the watch cannot resume, because the cluster was restored or replaced")
}

/// Returns whether reconnecting may resolve `status`. A "no leader" error is not retried, so that
/// it reaches the client.
pub(super) fn is_retryable(status: &Status) -> bool {
    let is_transient = matches!(
        status.code(),
        Code::Unavailable | Code::Internal | Code::Unknown | Code::Cancelled
    );
    is_transient && status.message() != errors::NO_LEADER
}
