//! A bounded queue of Raft messages for one stream to one peer, and the HTTP response body that
//! drains the queue.
//!
//! A peer opens a stream with an HTTP request. The body of this member's response then attaches to
//! the queue. The body encodes the queued messages in batches, so that many messages share one
//! write.
//!
//! If the queue is full, a new message is dropped, and the caller reports the peer as unreachable.
//! If no stream is attached, the caller gets the message back, and sends it in a POST request.
//!
//! Only the most recently attached stream drains a queue. An older stream ends when it is next
//! polled. When a stream breaks, its unsent messages are discarded and the loss is reported once.
//! Raft retransmits whatever is still needed.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hyper::body::Frame;
use prost::Message as _;
use quorate_proto::raftpb::Message;
use tokio::time::{Instant, Sleep, sleep_until};

use super::codec::Stream;
use super::limits::{
    SEND_QUEUE_BYTES_MAX, SEND_QUEUE_MESSAGES_MAX, STREAM_HEARTBEAT, WRITE_BATCH_BYTES,
};
use super::status::Status;
use crate::rt::tunable;

/// A bounded queue of outgoing Raft messages for one peer. To receive the messages, the peer opens
/// an HTTP stream to this member. Only the most recently opened stream drains the queue.
#[derive(Debug)]
pub(crate) struct SendQueue {
    stream: Stream,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Messages waiting to be sent. Empty while no stream is attached.
    queue: VecDeque<Queued>,
    /// Total encoded size of the queued messages.
    bytes: usize,
    /// ID of the stream that may drain the queue, or 0 if no stream is attached. Each call of
    /// `attach` assigns a new ID.
    attached: u64,
    /// The ID that `attach` assigned most recently.
    last_attachment: u64,
    /// The time of that call.
    attached_at: Option<Instant>,
    /// The waker of the task that writes this queue's messages to the currently attached stream.
    waker: Option<Waker>,
}

#[derive(Debug)]
struct Queued {
    message: Message,
    bytes: usize,
}

/// The result of [`SendQueue::offer`].
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "boxing the returned message would add an allocation"
)]
pub(crate) enum OfferResult {
    Queued,
    /// The queue is full, and the message was dropped.
    Full,
    /// The peer has not opened this stream. The message is returned so that the caller can send it
    /// another way.
    Detached(Message),
}

impl SendQueue {
    pub(crate) fn new(stream: Stream) -> Self {
        Self {
            stream,
            state: Mutex::default(),
        }
    }

    /// Queues a message without waking the stream. Call [`Self::wake`] once per batch.
    pub(crate) fn offer(&self, message: Message) -> OfferResult {
        let mut state = self.lock();
        if state.attached == 0 {
            return OfferResult::Detached(message);
        }
        let bytes = message.encoded_len();
        // An empty queue accepts even a message above the byte limit, which could otherwise never
        // be sent.
        let full = state.queue.len() >= tunable("send queue", SEND_QUEUE_MESSAGES_MAX, 32)
            || state.bytes.saturating_add(bytes) > SEND_QUEUE_BYTES_MAX;
        if full && !state.queue.is_empty() {
            return OfferResult::Full;
        }
        state.bytes += bytes;
        state.queue.push_back(Queued { message, bytes });
        OfferResult::Queued
    }

    /// Wakes the peer stream that is currently sending this queue's messages, if there is one.
    pub(crate) fn wake(&self) {
        let waker = self.lock().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.lock().attached != 0
    }

    /// Ends the peer stream that is sending this queue's messages, and discards the queued
    /// messages.
    pub(crate) fn close(&self) {
        {
            let mut state = self.lock();
            state.attached = 0;
            state.clear();
        }
        self.wake();
    }

    /// Like [`Self::close`], unless the peer has opened the stream within the last `age`.
    pub(crate) fn close_if_older_than(&self, age: Duration) {
        let attached_at = self.lock().attached_at;
        if attached_at.is_some_and(|it| it.elapsed() > age) {
            self.close();
        }
    }

    /// Attaches a newly opened stream to this queue, in place of any previous stream. Returns the
    /// HTTP response body that sends the queued messages. Discards any messages that the previous
    /// stream had not sent.
    pub(crate) fn attach(self: &Arc<Self>, status: Arc<Status>, on_lost: OnLost) -> SendQueueBody {
        let attachment = {
            let mut state = self.lock();
            state.last_attachment += 1;
            state.attached = state.last_attachment;
            state.attached_at = Some(Instant::now());
            state.clear();
            state.last_attachment
        };
        self.wake();
        SendQueueBody {
            send_queue: Arc::clone(self),
            attachment,
            status,
            on_lost,
            pending: VecDeque::new(),
            heartbeat: Box::pin(sleep_until(Instant::now() + STREAM_HEARTBEAT)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless: no critical section leaves the state inconsistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn clear(&mut self) {
        self.queue.clear();
        self.bytes = 0;
    }
}

/// A callback that runs once if a stream breaks while it still has unsent messages.
pub(crate) type OnLost = Box<dyn Fn() + Send + Sync>;

/// The body of the HTTP response with which this member streams Raft messages to a peer. The body
/// yields the queued messages and heartbeats until the stream ends.
pub struct SendQueueBody {
    send_queue: Arc<SendQueue>,
    attachment: u64,
    status: Arc<Status>,
    on_lost: OnLost,
    /// Messages taken from the queue but not yet encoded.
    pending: VecDeque<Queued>,
    heartbeat: Pin<Box<Sleep>>,
}

impl SendQueueBody {
    /// If `pending` is empty, refills it with all messages from the send queue. Also registers the
    /// task's waker with the queue.
    ///
    /// Returns `false` if this stream must end, which happens when the queue is closed or a newer
    /// stream replaces this one.
    fn refill(&mut self, cx: &Context<'_>) -> bool {
        let mut state = self.send_queue.lock();
        if state.attached != self.attachment {
            return false;
        }
        if self.pending.is_empty() {
            std::mem::swap(&mut self.pending, &mut state.queue);
            state.bytes = 0;
        }
        state.waker = Some(cx.waker().clone());
        true
    }

    /// Encodes pending messages into `out` until the batch reaches `WRITE_BATCH_BYTES`.
    fn encode(&mut self, out: &mut BytesMut) {
        let batch = self.pending.iter().scan(0, |total, queued| {
            let before = *total;
            *total += queued.bytes;
            (before < tunable("peer write", WRITE_BATCH_BYTES, 100)).then_some(queued.bytes)
        });
        let (count, bytes) = batch.fold((0, 0), |(count, total), bytes| (count + 1, total + bytes));
        const FRAME_HEADER_BYTES: usize = 9;
        out.reserve(bytes + count * FRAME_HEADER_BYTES);
        for queued in self.pending.drain(..count) {
            self.send_queue.stream.encode(&queued.message, out);
        }
    }
}

impl hyper::body::Body for SendQueueBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if !self.refill(cx) {
            return Poll::Ready(None);
        }
        let mut out = BytesMut::new();
        self.encode(&mut out);
        while self.heartbeat.as_mut().poll(cx).is_ready() {
            self.send_queue.stream.encode_heartbeat(&mut out);
            // A reset would keep the timer on the runtime that has accepted the connection.
            let next = sleep_until(Instant::now() + STREAM_HEARTBEAT);
            self.heartbeat.set(next);
        }
        if out.is_empty() {
            return Poll::Pending;
        }
        self.status
            .sent_bytes
            .fetch_add(out.len() as u64, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(out.freeze()))))
    }
}

impl Drop for SendQueueBody {
    fn drop(&mut self) {
        let mut lost = !self.pending.is_empty();
        {
            let mut state = self.send_queue.lock();
            if state.attached == self.attachment {
                lost |= !state.queue.is_empty();
                state.attached = 0;
                state.clear();
                self.status
                    .deactivate(self.send_queue.stream.name(), "the peer closed the stream");
            }
        }
        if lost {
            self.status.sent_failures.fetch_add(1, Ordering::Relaxed);
            (self.on_lost)();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::FutureExt;
    use http_body_util::BodyExt;
    use quorate_core::primitives::types::MemberId;
    use quorate_proto::raftpb::MessageType;

    use super::super::codec::Decoder;
    use super::*;

    fn attach(send_queue: &Arc<SendQueue>) -> (SendQueueBody, Arc<AtomicUsize>) {
        let lost = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&lost);
        let on_lost = Box::new(move || {
            count.fetch_add(1, Ordering::Relaxed);
        });
        (
            send_queue.attach(Arc::new(Status::new(MemberId(2), Arc::default())), on_lost),
            lost,
        )
    }

    fn message(index: u64) -> Message {
        Message {
            r#type: MessageType::MsgApp.into(),
            from: 1,
            to: 2,
            index,
            ..Message::default()
        }
    }

    /// Returns the Raft indexes of the messages in the body's next frame, or `None` if no frame is
    /// ready.
    fn indexes(body: &mut SendQueueBody) -> Option<Vec<u64>> {
        let frame = body.frame().now_or_never()?.unwrap().unwrap();
        let mut buffer = BytesMut::from(frame.into_data().unwrap());
        let mut messages = Vec::new();
        Decoder::new(Stream::MsgApp, MemberId(2), MemberId(1))
            .decode(&mut buffer, &mut messages)
            .unwrap();
        Some(messages.iter().map(|message| message.index).collect())
    }

    #[tokio::test]
    async fn queued_messages_are_batched() {
        let queue = Arc::new(SendQueue::new(Stream::MsgApp));
        let (mut body, _) = attach(&queue);
        assert_eq!(indexes(&mut body), None);
        for index in 1..=3 {
            assert!(matches!(queue.offer(message(index)), OfferResult::Queued));
        }
        assert_eq!(indexes(&mut body), Some(vec![1, 2, 3]));
        assert_eq!(indexes(&mut body), None);
    }

    #[tokio::test]
    async fn detached_queue_accepts_no_messages() {
        let queue = Arc::new(SendQueue::new(Stream::MsgApp));
        assert!(matches!(queue.offer(message(1)), OfferResult::Detached(_)));
        drop(attach(&queue));
        assert!(matches!(queue.offer(message(1)), OfferResult::Detached(_)));
    }

    #[tokio::test]
    async fn full_queue_drops_messages() {
        let queue = Arc::new(SendQueue::new(Stream::MsgApp));
        let (_body, lost) = attach(&queue);
        for index in 0..SEND_QUEUE_MESSAGES_MAX as u64 {
            assert!(matches!(queue.offer(message(index)), OfferResult::Queued));
        }
        assert!(matches!(queue.offer(message(0)), OfferResult::Full));
        drop(_body);
        assert_eq!(
            lost.load(Ordering::Relaxed),
            1,
            "the loss is reported exactly once"
        );
    }

    #[tokio::test]
    async fn new_stream_replaces_the_attached_stream() {
        let queue = Arc::new(SendQueue::new(Stream::MsgApp));
        let (mut old, _) = attach(&queue);
        let (mut new, _) = attach(&queue);
        assert!(old.frame().now_or_never().unwrap().is_none());
        drop(old);
        assert!(matches!(queue.offer(message(7)), OfferResult::Queued));
        assert_eq!(indexes(&mut new), Some(vec![7]));
    }

    #[tokio::test(start_paused = true)]
    async fn idle_stream_sends_heartbeats() {
        let queue = Arc::new(SendQueue::new(Stream::MsgApp));
        let (mut body, _) = attach(&queue);
        let start = Instant::now();
        let frame = body.frame().await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap().as_ref(), [0]);
        assert!(start.elapsed() >= STREAM_HEARTBEAT);
    }
}
