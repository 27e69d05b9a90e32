//! Multiplexes the proxy's watches over one gRPC stream per member and set of credentials.
//!
//! A stream never waits for a consumer, because that would stall all other watches on the stream.
//! A watch whose consumer falls behind is closed instead, and the consumer resumes with a new one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prost::Message as _;
use quorate_net::client::CreateQueue;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::upstream::{Caller, Upstream};

/// A watch is closed if a response arrives while this many bytes are unread. The value is twice
/// the stream's flow control window, so that resuming repeats only a fraction of the transfer.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// The watch ID of a progress notification for the whole stream.
const ALL_WATCHES: i64 = -1;

/// The reason why an upstream watch could not be created or continued.
#[derive(Clone, Debug)]
pub(super) enum SubscribeError {
    /// The member rejected or canceled the watch with this response.
    Rejected(Box<pb::WatchResponse>),
    /// The upstream stream failed without a watch response.
    Failed(Status),
}

/// A member's endpoint and a client's credentials. The endpoint keeps new watches off a member
/// that the proxy has stopped using.
type StreamKey = (String, Caller);

type CreateReply = oneshot::Sender<Result<UpstreamWatch, SubscribeError>>;

/// The registry of watch streams to members. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Multiplexer {
    upstream: Upstream,
    streams: Arc<Mutex<HashMap<StreamKey, UnboundedSender<Command>>>>,
}

/// A request to a stream's task. Each watch sends at most two, which bounds the queues of commands
/// and of requests to the member.
#[derive(Debug)]
enum Command {
    Create(pb::WatchCreateRequest, CreateReply),
    Cancel(i64),
}

impl Multiplexer {
    pub(super) fn new(upstream: Upstream) -> Self {
        Self {
            upstream,
            streams: Arc::default(),
        }
    }

    /// Creates a watch on the current member, and waits for the member's confirmation.
    pub(super) async fn watch(
        &self,
        caller: &Caller,
        create: pb::WatchCreateRequest,
    ) -> Result<UpstreamWatch, SubscribeError> {
        let member = self.upstream.current_member().await;
        let member = member.map_err(SubscribeError::Failed)?;
        let (reply, created) = oneshot::channel();
        self.submit((member.to_string(), caller.clone()), create, reply);
        let lost = |_| Err(SubscribeError::Failed(closed()));
        created.await.unwrap_or_else(lost)
    }

    fn submit(&self, key: StreamKey, create: pb::WatchCreateRequest, reply: CreateReply) {
        // Send under the lock, so that the stream cannot close as unused in the meantime.
        let mut streams = self.lock();
        if let Some(stream) = streams.get(&key) {
            let _ = stream.send(Command::Create(create, reply));
            return;
        }
        let (sender, commands) = unbounded_channel();
        streams.insert(key.clone(), sender.clone());
        let mut task = StreamTask {
            multiplexer: self.clone(),
            key,
            sender,
            commands,
            unconfirmed: CreateQueue::default(),
            watches: HashMap::new(),
        };
        task.unconfirmed.push(reply, create);
        tokio::spawn(task.run());
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<StreamKey, UnboundedSender<Command>>> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A watch on a member. Dropping it cancels the watch.
#[derive(Debug)]
pub(super) struct UpstreamWatch {
    /// The header of the response that confirmed the watch.
    pub(super) header: pb::ResponseHeader,
    id: i64,
    commands: UnboundedSender<Command>,
    responses: UnboundedReceiver<Queued>,
    queued_bytes: Arc<AtomicUsize>,
}

/// A response and its size in bytes. It is boxed because even an idle channel allocates 32 slots.
type Queued = Result<(Box<pb::WatchResponse>, usize), Status>;

impl UpstreamWatch {
    /// Returns the next response, or `None` if the watch was closed because its consumer fell
    /// behind. No response is skipped before that.
    pub(super) async fn next(&mut self) -> Result<Option<pb::WatchResponse>, Status> {
        let queued = self.responses.recv().await.transpose()?;
        Ok(queued.map(|(response, bytes)| {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            *response
        }))
    }
}

impl Drop for UpstreamWatch {
    fn drop(&mut self) {
        let _ = self.commands.send(Command::Cancel(self.id));
    }
}

/// The sending half of an [`UpstreamWatch`].
struct WatchQueue {
    responses: UnboundedSender<Queued>,
    queued_bytes: Arc<AtomicUsize>,
}

impl WatchQueue {
    /// Queues `response`, or returns `false` if the consumer has fallen behind or is gone.
    async fn offer(&self, response: pb::WatchResponse) -> bool {
        let is_full = || self.queued_bytes.load(Ordering::Relaxed) >= QUEUED_BYTES_MAX;
        if is_full() {
            // The consumer may only be waiting for this thread.
            tokio::task::yield_now().await;
            if is_full() {
                return false;
            }
        }
        self.push(response)
    }

    /// Queues `response` regardless of the limit. Returns `false` if the consumer is gone.
    fn push(&self, response: pb::WatchResponse) -> bool {
        let bytes =
            response.encoded_len() + size_of_val(&response) + size_of_val(&*response.events);
        self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.responses.send(Ok((Box::new(response), bytes))).is_ok()
    }
}

/// The task that owns one stream.
struct StreamTask {
    multiplexer: Multiplexer,
    key: StreamKey,
    sender: UnboundedSender<Command>,
    commands: UnboundedReceiver<Command>,
    unconfirmed: CreateQueue<CreateReply>,
    watches: HashMap<i64, WatchQueue>,
}

impl StreamTask {
    /// Serves the stream, and reports its failure to every watch.
    async fn run(mut self) {
        let Err(status) = self.serve().await else {
            return;
        };
        self.multiplexer.lock().remove(&self.key);
        while let Ok(command) = self.commands.try_recv() {
            if let Command::Create(create, reply) = command {
                self.unconfirmed.push(reply, create);
            }
        }
        for reply in self.unconfirmed.into_tags() {
            let _ = reply.send(Err(SubscribeError::Failed(status.clone())));
        }
        for queue in self.watches.values() {
            let _ = queue.responses.send(Err(status.clone()));
        }
    }

    /// Opens the stream and serves it until it has no watches.
    async fn serve(&mut self) -> Result<(), Status> {
        let first = self.unconfirmed.next_request();
        let first = first.expect("a task starts with one request");
        let upstream = self.multiplexer.upstream.reserve_stream();
        let (_, caller) = &self.key;
        let opened = upstream.call(true, |channel| {
            let (requests, body) = unbounded_channel();
            // etcd sends its response headers only after the first request.
            send(&requests, RequestUnion::CreateRequest(first.clone()));
            let request = caller.request(UnboundedReceiverStream::new(body));
            let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
            async move {
                let responses = client.watch(request).await?;
                Ok(responses.map(|responses| (requests, responses)))
            }
        });
        let (requests, mut responses) = opened.await?.into_inner();
        while !self.close_if_unused() {
            let request = tokio::select! {
                Some(command) = self.commands.recv() => self.on_command(command),
                response = responses.message() => {
                    self.on_response(response?.ok_or_else(closed)?).await
                }
            };
            if let Some(request) = request {
                send(&requests, request);
            }
            while let Some(create) = self.unconfirmed.next_request() {
                send(&requests, RequestUnion::CreateRequest(create));
            }
        }
        Ok(())
    }

    fn on_command(&mut self, command: Command) -> Option<RequestUnion> {
        match command {
            Command::Create(create, reply) => {
                self.unconfirmed.push(reply, create);
                None
            }
            Command::Cancel(watch_id) => {
                self.watches.remove(&watch_id)?;
                Some(RequestUnion::CancelRequest(pb::WatchCancelRequest {
                    watch_id,
                }))
            }
        }
    }

    async fn on_response(&mut self, response: pb::WatchResponse) -> Option<RequestUnion> {
        let id = response.watch_id;
        if response.created {
            let reply = self.unconfirmed.confirm(&response)?;
            // If the creator is gone, the watch is dropped here, which cancels it.
            let _ = reply.send(self.register(response));
        } else if id == ALL_WATCHES {
            // The proxy never requests progress. A member sends it once before it ends the stream,
            // so that quiet watches can resume after a compaction.
            for queue in self.watches.values() {
                queue.push(response.clone());
            }
        } else if !self.watches.get(&id)?.offer(response).await {
            return self.on_command(Command::Cancel(id));
        }
        None
    }

    fn register(&mut self, created: pb::WatchResponse) -> Result<UpstreamWatch, SubscribeError> {
        if created.canceled {
            return Err(SubscribeError::Rejected(Box::new(created)));
        }
        let (sender, responses) = unbounded_channel();
        let queued_bytes = Arc::default();
        let queue = WatchQueue {
            responses: sender,
            queued_bytes: Arc::clone(&queued_bytes),
        };
        self.watches.insert(created.watch_id, queue);
        Ok(UpstreamWatch {
            header: created.header.unwrap_or_default(),
            id: created.watch_id,
            commands: self.sender.clone(),
            responses,
            queued_bytes,
        })
    }

    fn close_if_unused(&self) -> bool {
        if !self.watches.is_empty() || !self.unconfirmed.is_empty() {
            return false;
        }
        let mut streams = self.multiplexer.lock();
        let is_unused = self.commands.is_empty();
        if is_unused {
            streams.remove(&self.key);
        }
        is_unused
    }
}

/// Queues a request. A broken stream is reported by its response half.
fn send(requests: &UnboundedSender<pb::WatchRequest>, request: RequestUnion) {
    let request_union = Some(request);
    let _ = requests.send(pb::WatchRequest { request_union });
}

fn closed() -> Status {
    Status::unavailable("the upstream watch stream was closed")
}

#[cfg(test)]
mod tests {
    use quorate_net::client::{Client, Config};

    use super::*;

    fn task() -> StreamTask {
        let client = Client::new(Config::default()).unwrap();
        let (sender, commands) = unbounded_channel();
        StreamTask {
            multiplexer: Multiplexer::new(Upstream::new(client, 0, 0)),
            key: StreamKey::default(),
            sender,
            commands,
            unconfirmed: CreateQueue::default(),
            watches: HashMap::new(),
        }
    }

    /// The upstream may be etcd's proxy, which confirms concurrent requests in any order.
    #[tokio::test]
    async fn create_waits_for_the_previous_confirmation() {
        let mut task = task();
        for _ in 0..2 {
            let create = Command::Create(pb::WatchCreateRequest::default(), oneshot::channel().0);
            assert_eq!(task.on_command(create), None);
        }
        for watch_id in 0..2 {
            assert!(task.unconfirmed.next_request().is_some());
            assert_eq!(task.unconfirmed.next_request(), None);
            let created = pb::WatchResponse {
                watch_id,
                created: true,
                ..pb::WatchResponse::default()
            };
            task.on_response(created).await;
        }
        assert!(task.unconfirmed.is_empty());
    }

    #[tokio::test]
    async fn stream_progress_reaches_every_watch() {
        let mut task = task();
        let response = |watch_id| pb::WatchResponse {
            watch_id,
            ..pb::WatchResponse::default()
        };
        let watches = [0, 1].map(|id| task.register(response(id)).unwrap());
        task.on_response(response(ALL_WATCHES)).await;
        drop(task);
        for mut watch in watches {
            assert!(watch.next().await.unwrap().is_some());
        }
    }

    #[tokio::test]
    async fn unread_watch_is_closed_without_a_gap() {
        let mut task = task();
        let mut watch = task.register(pb::WatchResponse::default()).unwrap();
        let large = || pb::WatchResponse {
            cancel_reason: "x".repeat(QUEUED_BYTES_MAX),
            ..pb::WatchResponse::default()
        };
        assert_eq!(task.on_response(large()).await, None);
        assert!(watch.next().await.unwrap().is_some());
        assert_eq!(task.on_response(large()).await, None);
        let overflow = task.on_response(large()).await;
        assert!(matches!(overflow, Some(RequestUnion::CancelRequest(_))));
        assert!(watch.next().await.unwrap().is_some());
        // The queue has capacity again, but this response would follow a lost one.
        assert_eq!(task.on_response(large()).await, None);
        assert!(watch.next().await.unwrap().is_none());
    }
}
