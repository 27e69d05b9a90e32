//! The link to one peer. A link has three parts:
//!
//! - A send queue for each Raft message stream.
//! - A fallback that sends messages by HTTP POST (etcd's "pipeline").
//! - Background tasks that read the streams from the peer and probe the peer's health.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::{Message, MessageType};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::codec::Stream;
use super::duplicate::DuplicateDetector;
use super::limits::{FORWARDED_MAX, PIPELINE_WORKERS};
use super::picker::EndpointPicker;
use super::ping::Ping;
use super::pipeline::{self, Pipeline};
use super::renewals::RenewalBatches;
use super::runtimes::AbortOnDrop;
use super::send_queue::{OfferResult, SendQueue};
use super::status::{PeerStatus, Status};
use super::transport::Shared;
use super::{probe, reader};

/// All transport state for one peer. Dropping a `Link` aborts its tasks and closes the streams to
/// and from the peer.
#[derive(Debug)]
pub(super) struct Link {
    urls: Vec<String>,
    pub(super) picker: Arc<EndpointPicker>,
    pub(super) status: Arc<Status>,
    msgapp: Arc<SendQueue>,
    message: Arc<SendQueue>,
    pub(super) pipeline: Arc<Pipeline>,
    /// Limits the lease renewals that are forwarded to this peer. Each peer has its own permits, so
    /// that an unresponsive former leader cannot delay calls to its successor.
    pub(super) renewal_batches: Arc<RenewalBatches>,
    /// Limits the other forwarded requests separately, so that they cannot delay lease renewals.
    pub(super) request_permits: Arc<Semaphore>,
    pub(super) ping: Arc<Ping>,
    /// Detects that two different processes are connecting with this peer's member ID.
    duplicates: Mutex<DuplicateDetector>,
    _tasks: AbortOnDrop,
}

/// A send-only link to a peer that is not in this member's member list yet. It lets this member
/// reply to that peer's messages. Dropping the link aborts its tasks.
#[derive(Debug)]
pub(super) struct Remote {
    pub(super) pipeline: Arc<Pipeline>,
    _tasks: AbortOnDrop,
}

/// The queue that a message was added to. The queue determines which task must be woken to send the
/// message. `Stream` is the send queue of a stream, and `Pipeline` is the queue of messages to be
/// sent by HTTP POST.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Stream(Stream),
    Pipeline,
}

impl Link {
    /// Creates the link to `member` and spawns its tasks. The tasks send Raft messages in HTTP POST
    /// requests, read the long-lived message streams from `member`, and periodically check the
    /// health of `member`.
    pub(super) fn start(shared: &Arc<Shared>, member: MemberId, urls: Vec<String>) -> Self {
        info!(peer = %format_args!("{:x}", member.0), ?urls, "added remote peer");
        let picker = Arc::new(EndpointPicker::default());
        picker.replace(urls.iter().map(String::as_str));
        let status = Arc::new(Status::new(member, Arc::clone(&shared.activity)));
        let pipeline = Arc::new(Pipeline::default());
        let mut tasks = start_pipeline(shared, member, &picker, &status, &pipeline);
        let [msgapp, message] =
            [Stream::MsgApp, Stream::Message].map(|it| Arc::new(SendQueue::new(it)));
        for (stream, outbound) in [(Stream::MsgApp, &msgapp), (Stream::Message, &message)] {
            let reader = reader::Reader {
                shared: Arc::clone(shared),
                peer: member,
                stream,
                picker: Arc::clone(&picker),
                status: Arc::clone(&status),
                outbound: Arc::clone(outbound),
            };
            tasks.push(shared.runtimes.streams.spawn(reader.run()).abort_handle());
        }
        let probe = probe::run(Arc::clone(shared), Arc::clone(&picker), Arc::clone(&status));
        tasks.push(shared.runtimes.requests.spawn(probe).abort_handle());
        let renewal_batches = RenewalBatches::new(
            shared.client.clone(),
            Arc::clone(&picker),
            shared.config.renewal_descriptors,
        );
        Self {
            urls,
            picker,
            status,
            msgapp,
            message,
            pipeline,
            renewal_batches: Arc::new(renewal_batches),
            request_permits: Arc::new(Semaphore::new(FORWARDED_MAX)),
            ping: Arc::default(),
            duplicates: Mutex::default(),
            _tasks: AbortOnDrop(tasks),
        }
    }

    /// Records that the process with the random ID `process_id` opened a stream as `member`, and
    /// logs an error if two processes are using that member ID.
    pub(super) fn check_duplicate(&self, member: MemberId, process_id: &str) {
        let mut duplicates = self
            .duplicates
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if duplicates.observe(process_id, Instant::now()) {
            error!(
                peer = %format_args!("{:x}", member.0),
                "two processes are using the same member ID, so a data directory was copied. \
                 Acknowledged writes may be lost. Stop the copy, delete its data directory, and \
                 add it as a new member"
            );
        }
    }

    /// Replaces the peer's URLs if they have changed.
    pub(super) fn update(&mut self, urls: Vec<String>) {
        if self.urls != urls {
            self.picker.replace(urls.iter().map(String::as_str));
            self.urls = urls;
        }
    }

    /// Returns the link's current status and counters.
    pub(super) fn read_status(&self) -> PeerStatus {
        self.status
            .read(Stream::ALL.map(|stream| self.send_queue(stream).is_attached()))
    }

    /// Returns the send queue that feeds `stream`.
    pub(super) fn send_queue(&self, stream: Stream) -> &Arc<SendQueue> {
        match stream {
            Stream::MsgApp => &self.msgapp,
            Stream::Message => &self.message,
        }
    }

    /// Queues a message on its stream, or else on the pipeline, which sends it in an HTTP POST.
    ///
    /// An append never falls back to the general stream, as it does in etcd. A fault that has stalled
    /// the appends, such as the loss of large packets, would then stop the heartbeats too.
    ///
    /// Returns the chosen route, or `None` if the message was dropped.
    pub(super) fn offer(&self, message: Message) -> Option<Route> {
        if message.r#type == i32::from(MessageType::MsgSnap) {
            // A snapshot message must travel with its data, through `Transport::send_snapshot`.
            return self.record_drop("a snapshot cannot be sent as a message");
        }
        let is_append = message.r#type == i32::from(MessageType::MsgApp);
        let stream = if is_append {
            Stream::MsgApp
        } else {
            Stream::Message
        };
        let message = match self.send_queue(stream).offer(message) {
            OfferResult::Queued => return Some(Route::Stream(stream)),
            OfferResult::Full => return self.record_drop("sending buffer is full"),
            OfferResult::Detached(returned) => returned,
        };
        if self.pipeline.offer(message) {
            return Some(Route::Pipeline);
        }
        self.record_drop("sending buffer is full")
    }

    fn record_drop(&self, reason: &str) -> Option<Route> {
        let before = self.status.sent_failures.fetch_add(1, Ordering::Relaxed);
        // Log only the first failure and every thousandth after it.
        if before.is_multiple_of(1000) {
            let peer = self.status.member().0;
            warn!(peer = %format_args!("{peer:x}"), reason, failures = before + 1, "dropped raft message");
        }
        None
    }
}

impl Remote {
    /// Starts the workers that send messages by POST to the comma-separated `urls`. Returns `None`
    /// if no URL is valid.
    pub(super) fn start(shared: &Arc<Shared>, member: MemberId, urls: &str) -> Option<Self> {
        let picker = Arc::new(EndpointPicker::default());
        picker.replace(urls.split(','));
        if picker.all().is_empty() {
            return None;
        }
        let status = Arc::new(Status::new(member, Arc::clone(&shared.activity)));
        let pipeline = Arc::new(Pipeline::default());
        let tasks = start_pipeline(shared, member, &picker, &status, &pipeline);
        Some(Self {
            pipeline,
            _tasks: AbortOnDrop(tasks),
        })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.msgapp.close();
        self.message.close();
    }
}

fn start_pipeline(
    shared: &Arc<Shared>,
    peer: MemberId,
    picker: &Arc<EndpointPicker>,
    status: &Arc<Status>,
    pipeline: &Arc<Pipeline>,
) -> Vec<AbortHandle> {
    let worker = pipeline::Worker {
        shared: Arc::clone(shared),
        peer,
        picker: Arc::clone(picker),
        status: Arc::clone(status),
        pipeline: Arc::clone(pipeline),
    };
    (0..PIPELINE_WORKERS)
        .map(|_| shared.runtimes.requests.spawn(worker.clone().run()))
        .map(|task| task.abort_handle())
        .collect()
}
