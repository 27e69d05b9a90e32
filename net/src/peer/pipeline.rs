//! Fallback route that sends each Raft message in its own POST request while the peer has no stream
//! open. etcd calls this the pipeline.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, StatusCode};
use http_body_util::Full;
use prost::Message as _;
use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::Message;
use tokio::sync::Notify;

use super::client::{CallError, PROTOBUF, call, request};
use super::limits::{IO_TIMEOUT, PIPELINE_MESSAGES_MAX, RESPONSE_BYTES_MAX, SNAPSHOT_SLICE_BYTES};
use super::picker::EndpointPicker;
use super::snapshot::upload;
use super::status::Status;
use super::transport::{PeerEvent, Shared};

/// A small bounded queue of messages, drained by several [`Worker`] tasks.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    queue: Mutex<VecDeque<Message>>,
    not_empty: Notify,
}

impl Pipeline {
    /// Queues a message without waking a worker. Returns `false` if the queue is full.
    pub(crate) fn offer(&self, message: Message) -> bool {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        let has_capacity = queue.len() < PIPELINE_MESSAGES_MAX;
        if has_capacity {
            queue.push_back(message);
        }
        has_capacity
    }

    /// Wakes one of the tasks that send the queued messages. That task wakes another one if more
    /// messages remain.
    pub(crate) fn wake(&self) {
        self.not_empty.notify_one();
    }

    async fn take(&self) -> Message {
        loop {
            let (message, more) = {
                let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
                (queue.pop_front(), !queue.is_empty())
            };
            if more {
                self.wake();
            }
            match message {
                Some(message) => return message,
                None => self.not_empty.notified().await,
            }
        }
    }
}

/// A task that takes messages from the pipeline and sends each in a POST request.
#[derive(Clone, Debug)]
pub(crate) struct Worker {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peer: MemberId,
    pub(crate) picker: Arc<EndpointPicker>,
    pub(crate) status: Arc<Status>,
    pub(crate) pipeline: Arc<Pipeline>,
}

impl Worker {
    pub(crate) async fn run(self) {
        loop {
            let message = self.pipeline.take().await;
            let body = Bytes::from(message.encode_to_vec());
            let bytes = body.len() as u64;
            match self.post(body).await {
                Ok(()) => {
                    self.status.activate();
                    self.status.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
                }
                Err(error) => self.report_failure(&error),
            }
        }
    }

    async fn post(&self, body: Bytes) -> Result<(), CallError> {
        let endpoint = self
            .picker
            .pick()
            .ok_or_else(|| CallError::Unreachable("no peer URL".to_owned()))?;
        let mut headers = self.shared.headers.clone();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROTOBUF));
        let uri = endpoint.uri("/raft");
        let result = if body.len() > SNAPSHOT_SLICE_BYTES {
            // `call` limits the total time, which a large message can exceed on a slow link.
            let client = self.shared.connector.client();
            upload(&client, uri, headers, vec![body], 2 * IO_TIMEOUT).await
        } else {
            let request = request(Method::POST, uri, headers, Full::new(body));
            match call(&self.shared.pipeline_client, request, RESPONSE_BYTES_MAX).await {
                Ok(response) if response.status == StatusCode::NO_CONTENT => Ok(()),
                Ok(response) => Err(response.into_error()),
                Err(error) => Err(error),
            }
        };
        result.inspect_err(|_| self.picker.mark_unreachable(&endpoint))
    }

    fn report_failure(&self, error: &CallError) {
        self.status.deactivate("pipeline", &error.to_string());
        self.status.sent_failures.fetch_add(1, Ordering::Relaxed);
        let mut events = vec![PeerEvent::Unreachable(self.peer)];
        if error.is_removal() {
            events.push(PeerEvent::Removed { by: self.peer });
        }
        self.shared.deliver(events);
    }
}
