//! The proxy's Watch service, which serves many watchers on each client's gRPC stream.
//!
//! This module assigns watch IDs, and applies event filters and the `--namespace` prefix. The
//! events come from [`Hub`], which manages the proxy's own watches on the cluster's members.

use std::collections::HashMap;

use quorate_net::client::History;
use quorate_net::grpc::etcdserverpb::watch_server::Watch;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::Event;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::{errors, etcdserverpb as pb};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};
use tracing::warn;

use super::hub::{Hub, Subscription, Topic, WatchUpdate, is_retryable, restored};
use super::multiplexer::SubscribeError;
use super::namespace::Namespace;
use super::upstream::Caller;

/// The maximum number of responses queued for one client stream.
const RESPONSE_QUEUE_MAX: usize = 64;
/// The watch ID in a response that rejects a create request.
const INVALID_WATCH_ID: i64 = -1;
/// The smallest valid key, which replaces an empty key in a create request.
const FIRST_KEY: &[u8] = b"\0";

type ResponseSender = mpsc::Sender<Result<pb::WatchResponse, Status>>;

/// The proxy's implementation of etcd's Watch service.
#[derive(Clone, Debug)]
pub(super) struct WatchProxy {
    pub(super) hub: Hub,
    pub(super) namespace: Namespace,
}

/// The state of one client's watch stream.
struct ClientStream {
    proxy: WatchProxy,
    caller: Caller,
    responses: ResponseSender,
    watchers: Watchers,
    /// The next ID to try for a create request that does not specify a watch ID.
    next_id: i64,
    has_rejected: bool,
}

/// The tasks of a stream's watchers, by watch ID. Dropping this aborts them.
#[derive(Default)]
struct Watchers(HashMap<i64, WatcherHandle>);

struct WatcherHandle {
    task: JoinHandle<()>,
    /// The header of the watcher's latest response. As in etcd's proxy, a cancellation repeats it.
    last_header: watch::Receiver<pb::ResponseHeader>,
}

/// One client watch, which runs as its own task.
struct Watcher {
    proxy: WatchProxy,
    topic: Topic,
    request: pb::WatchCreateRequest,
    id: i64,
    /// The first revision that the watcher has not yet processed.
    next_revision: i64,
    history: History,
    responses: ResponseSender,
    last_header: watch::Sender<pb::ResponseHeader>,
}

impl Drop for Watchers {
    fn drop(&mut self) {
        for watcher in self.0.values() {
            watcher.task.abort();
        }
    }
}

#[tonic::async_trait]
impl Watch for WatchProxy {
    type WatchStream = ReceiverStream<Result<pb::WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (responses, stream) = mpsc::channel(RESPONSE_QUEUE_MAX);
        let client_stream = ClientStream {
            proxy: self.clone(),
            caller: Caller::from_metadata(request.metadata()),
            responses,
            watchers: Watchers::default(),
            next_id: 0,
            has_rejected: false,
        };
        tokio::spawn(client_stream.run(request.into_inner()));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

impl ClientStream {
    /// Handles the client's requests sequentially, so that watches are confirmed in the order in
    /// which they were requested.
    async fn run(mut self, mut requests: Streaming<pb::WatchRequest>) {
        while let Ok(Some(request)) = requests.message().await {
            let sent = match request.request_union {
                Some(RequestUnion::CreateRequest(create)) => self.create(create).await,
                Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id).await,
                Some(RequestUnion::ProgressRequest(_)) => {
                    warn!("not supported request type by gRPC proxy: watch progress request");
                    Ok(())
                }
                None => Ok(()),
            };
            if sent.is_err() {
                return;
            }
        }
        // With OK, jetcd would complete a closed watcher's listener again. But after a rejection it
        // retries on a new stream, and an error on this one would close the watcher for good.
        if !self.has_rejected {
            let _ = self.fail(Status::cancelled("context canceled")).await;
        }
    }

    async fn send(&self, response: pb::WatchResponse) -> Result<(), ()> {
        self.responses.send(Ok(response)).await.map_err(drop)
    }

    async fn create(&mut self, create_request: pb::WatchCreateRequest) -> Result<(), ()> {
        let is_taken = |id: &i64| {
            let known = self.watchers.0.get(id);
            known.is_some_and(|watcher| !watcher.task.is_finished())
        };
        if create_request.watch_id != 0 && is_taken(&create_request.watch_id) {
            return self.reject(errors::DUPLICATE_WATCH_ID).await;
        }
        let id = match create_request.watch_id {
            0 => (self.next_id..)
                .find(|id| !is_taken(id))
                .unwrap_or_default(),
            id => id,
        };
        let (mut key, mut range_end) =
            (create_request.key.clone(), create_request.range_end.clone());
        if key.is_empty() {
            key = FIRST_KEY.into();
        }
        self.proxy.namespace.prefix_range(&mut key, &mut range_end);
        let topic = Topic {
            caller: self.caller.clone(),
            key,
            range_end,
        };
        let current_revision = match self.proxy.hub.authorize(&topic).await {
            Ok(header) => header.revision,
            Err(status) if status.code() == Code::Unavailable => return self.fail(status).await,
            Err(status) => return self.reject(status.message()).await,
        };
        let subscribed = self
            .proxy
            .hub
            .subscribe(&topic, create_request.start_revision);
        let subscription = match subscribed.await {
            Ok(subscription) => subscription,
            Err(SubscribeError::Rejected(response)) => {
                self.has_rejected = true;
                return self.send(*response).await;
            }
            Err(SubscribeError::Failed(status)) => return self.fail(status).await,
        };
        if create_request.watch_id == 0 {
            self.next_id = id + 1;
        }
        // The proxy shares one upstream watch among clients. That watch can lag behind a
        // revision that this client has already seen. Raise the header's revision to at least the
        // member's current revision. A watch without a start revision begins after the header's
        // revision, so it then does not report old events as new.
        let mut header = subscription.header;
        header.revision = header.revision.max(current_revision);
        self.send(pb::WatchResponse {
            header: Some(header),
            watch_id: id,
            created: true,
            ..pb::WatchResponse::default()
        })
        .await?;
        let next = match create_request.start_revision {
            0 => header.revision + 1,
            revision => revision,
        };
        let mut history = History::default();
        history.observe(&header);
        let (header_sender, last_header) = watch::channel(header);
        let watcher = Watcher {
            proxy: self.proxy.clone(),
            topic,
            request: create_request,
            id,
            next_revision: next,
            history,
            responses: self.responses.clone(),
            last_header: header_sender,
        };
        let task = tokio::spawn(watcher.run(subscription));
        self.watchers
            .0
            .insert(id, WatcherHandle { task, last_header });
        Ok(())
    }

    /// Terminates the client's stream with `status`.
    async fn fail(&self, status: Status) -> Result<(), ()> {
        let _ = self.responses.send(Err(status)).await;
        Err(())
    }

    async fn reject(&mut self, reason: &str) -> Result<(), ()> {
        self.has_rejected = true;
        self.send(pb::WatchResponse {
            header: Some(pb::ResponseHeader::default()),
            watch_id: INVALID_WATCH_ID,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..pb::WatchResponse::default()
        })
        .await
    }

    async fn cancel(&mut self, id: i64) -> Result<(), ()> {
        let Some(watcher) = self.watchers.0.remove(&id) else {
            return Ok(());
        };
        watcher.task.abort();
        // Wait for the task to stop, so that no event follows the cancel response.
        let had_finished = watcher.task.await.is_ok();
        if had_finished {
            return Ok(());
        }
        let header = *watcher.last_header.borrow();
        self.send(pb::WatchResponse {
            header: Some(header),
            watch_id: id,
            canceled: true,
            ..pb::WatchResponse::default()
        })
        .await
    }
}

impl Watcher {
    /// Forwards updates to the client until the watch is canceled or fails. Subscribes again
    /// whenever `subscription` ends, as it does when this watcher falls too far behind.
    async fn run(mut self, mut subscription: Subscription) {
        loop {
            let Some(update) = subscription.next().await else {
                drop(subscription);
                subscription = loop {
                    match self.resubscribe().await {
                        Ok(Some(subscription)) => break subscription,
                        Ok(None) => {
                            return self.send_error(SubscribeError::Failed(restored())).await;
                        }
                        Err(SubscribeError::Failed(status)) if is_retryable(&status) => {
                            self.proxy.hub.back_off(&status).await;
                        }
                        Err(error) => return self.send_error(error).await,
                    }
                };
                continue;
            };
            let sent = match update {
                WatchUpdate::Events(response) => self.send_events(&response).await,
                WatchUpdate::Progress(header) => self.progress(header).await,
                // The subscription ends next, and the watcher resumes at its own revision.
                WatchUpdate::Canceled(it) if outlives(&it, self.next_revision) => continue,
                WatchUpdate::Canceled(response) => {
                    let error = SubscribeError::Rejected(Box::new((*response).clone()));
                    return self.send_error(error).await;
                }
                WatchUpdate::Failed(status) => {
                    return self.send_error(SubscribeError::Failed(status)).await;
                }
            };
            if sent.is_err() {
                return;
            }
            if subscription.is_dedicated()
                && let Some(shared) = self.proxy.hub.rejoin(&self.topic, self.next_revision)
            {
                subscription = shared;
            }
        }
    }

    /// Subscribes from the next revision. Returns `None` if the cluster has been restored.
    async fn resubscribe(&self) -> Result<Option<Subscription>, SubscribeError> {
        let (hub, topic) = (&self.proxy.hub, &self.topic);
        let subscription = hub.subscribe(topic, self.next_revision).await?;
        let is_restored = hub
            .is_restored(topic, self.history, &subscription.header)
            .await;
        Ok((!is_restored.map_err(SubscribeError::Failed)?).then_some(subscription))
    }

    async fn send_events(&mut self, response: &pb::WatchResponse) -> Result<(), ()> {
        self.history.observe(&response.header.unwrap_or_default());
        let matching = response.events.iter().filter(|event| self.matches(event));
        let mut events: Vec<_> = matching.cloned().collect();
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        self.next_revision = self
            .next_revision
            .max(last.map_or(0, |kv| kv.mod_revision + 1));
        if events.is_empty() {
            return Ok(());
        }
        if !self.request.prev_kv {
            events.iter_mut().for_each(|event| event.prev_kv = None);
        }
        self.proxy.namespace.strip_events(&mut events);
        let response_out = pb::WatchResponse {
            header: response.header,
            watch_id: self.id,
            events,
            ..pb::WatchResponse::default()
        };
        self.send(response_out).await
    }

    async fn send(&self, response: pb::WatchResponse) -> Result<(), ()> {
        let header = response.header.unwrap_or_default();
        self.responses.send(Ok(response)).await.map_err(drop)?;
        self.last_header.send_replace(header);
        Ok(())
    }

    fn matches(&self, event: &Event) -> bool {
        let unwanted = match event.r#type() {
            EventType::Put => FilterType::Noput,
            EventType::Delete => FilterType::Nodelete,
        };
        let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        revision >= self.next_revision && !self.request.filters.contains(&(unwanted as i32))
    }

    async fn progress(&mut self, header: pb::ResponseHeader) -> Result<(), ()> {
        self.history.observe(&header);
        // A shared watch can lag behind this watcher. Go clients resume after the last progress
        // notification, so an old one would repeat events or precede their start revision.
        if header.revision + 1 < self.next_revision {
            return Ok(());
        }
        self.next_revision = header.revision + 1;
        if !self.request.progress_notify {
            return Ok(());
        }
        let progress = pb::WatchResponse {
            header: Some(header),
            watch_id: self.id,
            ..pb::WatchResponse::default()
        };
        self.send(progress).await
    }

    /// Tells the client why the watch ended. If the member rejected or canceled the watch, only
    /// this watcher ends. Any other failure terminates the client's whole stream.
    async fn send_error(self, error: SubscribeError) {
        let last = match error {
            // Only the client can log in again, which it does when it reconnects.
            _ if is_token_outdated(&error) => Err(Status::unavailable(
                "the watch cannot resume with its auth token; reconnect with a new one",
            )),
            SubscribeError::Rejected(mut response) => {
                response.watch_id = self.id;
                response.created = false;
                Ok(*response)
            }
            SubscribeError::Failed(status) => Err(status),
        };
        let _ = self.responses.send(last).await;
    }
}

/// Returns whether a watcher that needs `next_revision` survives this cancellation. A shared
/// watch can lag behind its watchers, and so be compacted when they are not.
fn outlives(canceled: &pb::WatchResponse, next_revision: i64) -> bool {
    (1..=next_revision).contains(&canceled.compact_revision)
}

/// A member sends the reason for a cancellation only as text.
fn is_token_outdated(error: &SubscribeError) -> bool {
    let reason = match error {
        SubscribeError::Rejected(response) => &response.cancel_reason,
        SubscribeError::Failed(status) => status.message(),
    };
    reason.ends_with(errors::INVALID_AUTH_TOKEN) || reason.ends_with(errors::AUTH_OLD_REVISION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_token_makes_the_client_reconnect_but_a_lost_permission_does_not() {
        for (reason, reconnects) in [("invalid auth token", true), ("permission denied", false)] {
            let error = SubscribeError::Rejected(Box::new(pb::WatchResponse {
                cancel_reason: format!("rpc error: desc = etcdserver: {reason}"),
                ..Default::default()
            }));
            assert_eq!(is_token_outdated(&error), reconnects);
        }
    }

    #[test]
    fn compaction_of_a_shared_watch_ends_only_the_watchers_that_need_its_revisions() {
        for (compact_revision, goes_on) in [(0, false), (59, true), (60, true), (61, false)] {
            let canceled = pb::WatchResponse {
                compact_revision,
                ..Default::default()
            };
            assert_eq!(outlives(&canceled, 60), goes_on);
        }
    }
}
