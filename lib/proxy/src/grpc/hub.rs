//! Watches that clients share: one stream to a member for each range and user, however many watch it.
//!
//! ```text
//!   member ─► Broadcast (from now on) ─┬─► watcher that wants what comes
//!                                      └─► watcher that wants what comes
//!   member ─► a stream of its own ─► watcher that wants the past; joins the broadcast when it has caught up
//! ```
//!
//! A broadcast never waits: a watcher that does not take what is sent is let go, and comes back for what it has missed
//! with a stream of its own. A broadcast whose stream breaks goes on after what it has told; one without listeners
//! ends.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::{Notify, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::metrics::Metrics;
use super::upstream::{Caller, Upstream};

/// What may wait for one watcher; then it must catch up by itself.
const WATCHER_QUEUE_MAX: usize = 256;
/// Between two attempts to open a broken stream.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// etcd's words for a member without a leader.
const NO_LEADER: &str = "etcdserver: no leader";

/// What is watched, and by which user.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Topic {
    pub(super) caller: Caller,
    pub(super) key: Bytes,
    pub(super) range_end: Bytes,
}

/// What a watcher hears.
#[derive(Clone, Debug)]
pub(super) enum WatchUpdate {
    Events(Arc<pb::WatchResponse>),
    /// Nothing has happened up to the revision of this header.
    Progress(pb::ResponseHeader),
    /// A member has ended the watch.
    Canceled(Arc<pb::WatchResponse>),
    /// The stream is over with this.
    Failed(Status),
}

/// Why there is no watch.
#[derive(Clone, Debug)]
pub(super) enum SubscribeError {
    /// A member's answer to the attempt.
    Rejected(Box<pb::WatchResponse>),
    /// No member's answer.
    Failed(Status),
}

/// All broadcasts; cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Hub {
    upstream: Upstream,
    metrics: Arc<Metrics>,
    broadcasts: Arc<Mutex<HashMap<Topic, Arc<Broadcast>>>>,
}

/// One stream and its listeners.
#[derive(Debug)]
struct Broadcast {
    state: Mutex<State>,
    /// None until a member has answered.
    opened: watch::Sender<Option<Result<(), SubscribeError>>>,
    /// A listener has left.
    interest_dropped: Notify,
}

#[derive(Debug, Default)]
struct State {
    header: pb::ResponseHeader,
    /// Everything up to here has been told.
    revision: i64,
    subscribers: Vec<mpsc::Sender<WatchUpdate>>,
    /// How many listen, will listen, or catch up to listen.
    interest_count: usize,
    /// No longer among the broadcasts.
    is_closed: bool,
}

/// Where a watcher hears what happens.
#[derive(Debug)]
pub(super) struct Subscription {
    /// As of its beginning.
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
        responses: Box<Streaming<pb::WatchResponse>>,
        /// Keeps the stream open.
        _requests: mpsc::Sender<pb::WatchRequest>,
        /// It will join when it has caught up.
        _interest: BroadcastGuard,
    },
}

/// As long as there is one of it, a broadcast goes on.
#[derive(Debug)]
struct BroadcastGuard(Arc<Broadcast>);

impl BroadcastGuard {
    /// Only while the broadcasts are locked: it must not end meanwhile.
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

    /// What is told next; nothing when this subscription is over and another one is needed.
    pub(super) async fn next(&mut self) -> Option<WatchUpdate> {
        match &mut self.source {
            Source::Shared { updates, .. } => updates.recv().await,
            Source::Dedicated { responses, .. } => match responses.message().await {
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
            upstream,
            metrics,
            broadcasts: Arc::default(),
        }
    }

    /// Everything from the revision `next` on, or from now on if that is zero.
    pub(super) async fn subscribe(
        &self,
        topic: &Topic,
        next: i64,
    ) -> Result<Subscription, SubscribeError> {
        loop {
            let interest = self.acquire_interest(topic);
            let mut opened = interest.0.opened.subscribe();
            let opened = opened.wait_for(Option::is_some).await;
            let opened = opened.expect("the broadcast is held").clone();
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

    /// A place in the broadcast, for a watcher that has caught up.
    pub(super) fn rejoin(&self, topic: &Topic, next: i64) -> Option<Subscription> {
        let interest = self.lock().get(topic).map(BroadcastGuard::new)?;
        let is_open = matches!(&*interest.0.opened.borrow(), Some(Ok(())));
        if is_open {
            self.join(interest, next).ok()
        } else {
            None
        }
    }

    /// Whether the caller may watch this now, and the revision that it is at: members do not hear of a watcher that
    /// joins a broadcast.
    pub(super) async fn authorize(&self, topic: &Topic) -> Result<pb::ResponseHeader, Status> {
        let range = pb::RangeRequest {
            key: topic.key.clone(),
            range_end: topic.range_end.clone(),
            serializable: true,
            count_only: true,
            limit: 1,
            ..pb::RangeRequest::default()
        };
        let result = self.upstream.call(true, |channel| {
            let mut kv = self.upstream.kv(channel);
            let range = topic.caller.request(range.clone());
            async move { kv.range(range).await }
        });
        Ok(result.await?.into_inner().header.unwrap_or_default())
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
        let (requests, mut responses) = self
            .open_stream(topic, next)
            .await
            .map_err(SubscribeError::Failed)?;
        match responses.message().await {
            Ok(Some(first)) if first.created && !first.canceled => Ok(Subscription {
                header: first.header.unwrap_or_default(),
                source: Source::Dedicated {
                    responses: Box::new(responses),
                    _requests: requests,
                    _interest: interest,
                },
            }),
            Ok(Some(response)) => Err(SubscribeError::Rejected(Box::new(response))),
            Ok(None) => Err(SubscribeError::Failed(Status::unavailable(
                "the upstream watch stream was closed",
            ))),
            Err(status) => Err(SubscribeError::Failed(status)),
        }
    }

    /// A stream with one watch.
    async fn open_stream(
        &self,
        topic: &Topic,
        start_revision: i64,
    ) -> Result<(mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>), Status> {
        let create = pb::WatchCreateRequest {
            key: topic.key.clone(),
            range_end: topic.range_end.clone(),
            start_revision,
            // Each watcher leaves out what it does not want.
            progress_notify: true,
            prev_kv: true,
            ..pb::WatchCreateRequest::default()
        };
        let opened = self.upstream.call(true, |channel| {
            let (requests, body) = mpsc::channel(1);
            let create = pb::WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(create.clone())),
            };
            requests.try_send(create).expect("there is room for one");
            let request = topic.caller.request(ReceiverStream::new(body));
            let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
            async move {
                let responses = client.watch(request).await?;
                Ok(responses.map(|responses| (requests, responses)))
            }
        });
        Ok(opened.await?.into_inner())
    }

    /// Interest in the broadcast of a topic, begun if there is none.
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

    /// Carries a broadcast from its beginning to its end.
    async fn run(self, topic: Topic, broadcast: Arc<Broadcast>) {
        loop {
            let is_new = broadcast.opened.borrow().is_none();
            let next = if is_new {
                0
            } else {
                broadcast.lock().revision + 1
            };
            let last_update = match self.open_stream(&topic, next).await {
                Ok((requests, responses)) => {
                    let update = self.relay(&topic, &broadcast, responses).await;
                    drop(requests);
                    update
                }
                Err(status) => Some(WatchUpdate::Failed(status)),
            };
            let last_update = match last_update {
                None => return,
                // What was told once is gone on with, wherever that may be.
                Some(WatchUpdate::Failed(status))
                    if !broadcast.opened.borrow().is_none() && is_retryable(&status) =>
                {
                    tokio::time::sleep(RECONNECT_DELAY).await;
                    if self.close_if_unused(&topic, &broadcast) {
                        return;
                    }
                    continue;
                }
                Some(last_update) => last_update,
            };
            self.close(&topic, &broadcast, Some(last_update));
            return;
        }
    }

    /// Until the stream breaks: with what it did, or with nothing when all have left.
    async fn relay(
        &self,
        topic: &Topic,
        broadcast: &Arc<Broadcast>,
        mut responses: Streaming<pb::WatchResponse>,
    ) -> Option<WatchUpdate> {
        loop {
            let response = tokio::select! {
                message = responses.message() => match message {
                    Ok(Some(response)) => response,
                    Ok(None) => {
                        let reason = "the upstream watch stream was closed";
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
            if response.created {
                let is_new = broadcast.opened.borrow().is_none();
                let mut state = broadcast.lock();
                state.header = header;
                if is_new {
                    state.revision = header.revision;
                }
                drop(state);
                broadcast.opened.send_replace(Some(Ok(())));
                continue;
            }
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            let reached = last.map_or(header.revision, |kv| kv.mod_revision);
            let update = to_update(response);
            let mut state = broadcast.lock();
            state.header = header;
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

    /// Changes the listeners, and counts them.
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

    /// Ends a broadcast that has lost its last listener.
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

    /// Ends a broadcast with a last word.
    fn close(&self, topic: &Topic, broadcast: &Arc<Broadcast>, update: Option<WatchUpdate>) {
        let mut broadcasts = self.lock();
        broadcasts.remove(topic);
        let mut state = broadcast.lock();
        state.is_closed = true;
        if let Some(update) = &update {
            self.publish(&mut state, update);
        }
        self.update_subscribers(&mut state, Vec::clear);
        drop(state);
        // Watchers that wait for the beginning hear of the end instead.
        let error = match update {
            Some(WatchUpdate::Canceled(response)) => {
                SubscribeError::Rejected(Box::new((*response).clone()))
            }
            Some(WatchUpdate::Failed(status)) => SubscribeError::Failed(status),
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
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A response that is not the answer to the creation.
fn to_update(response: pb::WatchResponse) -> WatchUpdate {
    if response.canceled {
        WatchUpdate::Canceled(Arc::new(response))
    } else if response.events.is_empty() {
        WatchUpdate::Progress(response.header.unwrap_or_default())
    } else {
        WatchUpdate::Events(Arc::new(response))
    }
}

/// Whether another connection may help.
pub(super) fn is_retryable(status: &Status) -> bool {
    let is_transient = matches!(
        status.code(),
        Code::Unavailable | Code::Internal | Code::Unknown | Code::Cancelled
    );
    is_transient && status.message() != NO_LEADER
}
