//! Incremental encoding of large range responses: the rows (key-value pairs) are encoded one chunk
//! at a time, as HTTP/2 flow control allows.
//!
//! The first chunk starts with the gRPC length prefix and the response header. The last chunk ends
//! with the `more` and `count` fields. The total length is known before any value is read,
//! so a response needs almost no memory, however large it is and however slow the client.
//!
//! tonic can encode only whole messages. A service therefore returns an empty placeholder message
//! and attaches the real messages as a response extension. [`take_body`] then builds the body that
//! is sent instead.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{Stream, StreamExt as _};
use http::Response;
use http_body::Frame;
use prost::Message as _;
use quorate_core::internal::CoreError;
use quorate_core::mvcc::{Listing, StreamedListing};
use quorate_net::rt::tunable;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;
use tonic::body::Body;

use super::framing::{prefix, trailers};
use super::leader_watch::ResponseStream;
use super::{OrStatus as _, kv};
use crate::event_loop::EventLoop;
use crate::event_loop::scheduler;

/// The approximate size of one encoded chunk of a response. Encoding a chunk blocks the other
/// connections on the IO thread. The size is therefore small enough for the encoding to fit in one
/// scheduling quantum, which is the time that a connection may run before it must yield.
const CHUNK_BYTES: usize = 64 * 1024;
/// Extra capacity in a chunk's buffer for its last key-value pair, which can extend past
/// [`CHUNK_BYTES`]. If the pair needs more, the buffer is reallocated.
const LAST_ROW_BYTES: usize = 32 * 1024;

/// The protobuf tag of the `range_response` field in `RangeStreamResponse`.
const TAG_RANGE_RESPONSE: u8 = 0x0a;

/// A range response that holds references to key-value pairs in the store, instead of copies. The
/// values are read when the response is encoded.
#[derive(Debug)]
pub(super) struct LazyRangeResponse {
    /// The response header. In a `RangeStream`, only the last message has one.
    pub(super) header: Option<pb::ResponseHeader>,
    pub(super) rows: Listing,
}

impl LazyRangeResponse {
    /// Reads all rows and builds the complete protobuf message.
    pub(super) fn materialize(self) -> Result<pb::RangeResponse, CoreError> {
        Ok(pb::RangeResponse {
            header: self.header,
            ..self.rows.decode_all()?
        })
    }
}

/// The protobuf message type in which a range result is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResponseKind {
    /// `RangeResponse`.
    Range,
    /// `RangeStreamResponse`.
    RangeStream,
}

/// Encodes one gRPC range response, a chunk at a time. `rows` holds the key-value pairs. `head` and
/// `tail` are the already encoded bytes that come before and after those pairs.
#[derive(Debug)]
pub(super) struct MessageEncoder {
    head: Vec<u8>,
    rows: StreamedListing,
    tail: Vec<u8>,
}

type Chunk = Result<Option<Bytes>, Status>;

impl MessageEncoder {
    /// Prepares to encode `response`. Fails if it exceeds gRPC's 4 GiB message limit.
    pub(super) fn new(response: LazyRangeResponse, kind: ResponseKind) -> Result<Self, Status> {
        let LazyRangeResponse { header, rows } = response;
        let header_fields = pb::RangeResponse {
            header,
            ..Default::default()
        };
        let trailing_fields = pb::RangeResponse {
            more: rows.more,
            count: rows.count,
            ..Default::default()
        };
        let response_len =
            header_fields.encoded_len() + rows.encoded_len() + trailing_fields.encoded_len();
        let mut wrapper = Vec::new();
        if kind == ResponseKind::RangeStream {
            wrapper.push(TAG_RANGE_RESPONSE);
            prost::encode_length_delimiter(response_len, &mut wrapper)
                .expect("encoding into a Vec cannot fail");
        }
        let mut head = prefix(wrapper.len() + response_len)?.to_vec();
        head.append(&mut wrapper);
        header_fields.encode_raw(&mut head);
        let tail = trailing_fields.encode_to_vec();
        let rows = StreamedListing::new(rows);
        Ok(Self { head, rows, tail })
    }

    /// Encodes the next chunk, or returns `None` once the message is complete.
    /// Unless `may_block` is set, the chunk ends before a cold value, and can therefore be empty.
    fn next_chunk(&mut self, may_block: bool) -> Chunk {
        let chunk = self.rows.with_rows(|rows| {
            if self.head.is_empty() && rows.is_empty() && self.tail.is_empty() {
                return Ok(None);
            }
            let remaining = self.head.len() + rows.encoded_len() + self.tail.len();
            let mut chunk = Vec::with_capacity(remaining.min(CHUNK_BYTES + LAST_ROW_BYTES));
            chunk.append(&mut self.head);
            let write = if may_block {
                Listing::encode_into
            } else {
                Listing::encode_cached_into
            };
            write(rows, &mut chunk, tunable("range chunk", CHUNK_BYTES, 1)).or_status()?;
            if rows.is_empty() {
                chunk.append(&mut self.tail);
            }
            Ok(Some(chunk.into()))
        });
        chunk.map_err(|canceled| Status::unavailable(format!("quorate: {canceled}")))?
    }
}

/// The maximum number of unsent rows (key-value pairs) that are freed on the IO thread when a
/// response is abandoned. Freeing a row takes about 10 ns and a response can hold millions, so
/// larger responses are freed on the blocking thread pool.
const INLINE_DROP_ROWS_MAX: usize = 10_000;

impl Drop for MessageEncoder {
    fn drop(&mut self) {
        if let Ok(rows) = self.rows.with_rows(std::mem::take)
            && rows.len() > INLINE_DROP_ROWS_MAX
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn_blocking(move || drop(rows));
        }
    }
}

/// A response extension that carries the real messages of a response. The service gives tonic only
/// an empty placeholder message, and `take_body` later builds the response body from this
/// extension. The messages can be taken only once.
#[derive(Clone)]
struct BodyMarker(Arc<Mutex<Option<ResponseStream<MessageEncoder>>>>);

/// Returns a tonic response whose real content is `messages`, stored in an HTTP extension.
/// `take_body` later turns that extension into a body that is encoded incrementally. tonic requires
/// a message, so the response also holds `placeholder`, which is never sent.
pub(super) fn respond<M>(
    placeholder: M,
    messages: impl Stream<Item = Result<MessageEncoder, Status>> + Send + 'static,
) -> tonic::Response<M> {
    let mut response = tonic::Response::new(placeholder);
    let marker = BodyMarker(Arc::new(Mutex::new(Some(Box::pin(messages)))));
    response.extensions_mut().insert(marker);
    response
}

/// Returns the incrementally encoded body to send for `response`. Returns `None` if `response` was
/// not created by [`respond`].
pub(super) fn take_body(event_loop: &EventLoop, response: &mut Response<Body>) -> Option<Body> {
    let BodyMarker(marker) = response.extensions_mut().remove()?;
    let messages = marker.lock().expect("never poisoned").take()?;
    Some(Body::new(IncrementalBody {
        event_loop: event_loop.clone(),
        messages: Some(messages),
        current: None,
        cold: None,
    }))
}

/// A gRPC response body that encodes its messages one chunk at a time.
struct IncrementalBody {
    event_loop: EventLoop,
    /// The remaining messages, or `None` once the stream has ended.
    messages: Option<ResponseStream<MessageEncoder>>,
    /// The message that is being sent.
    current: Option<MessageEncoder>,
    /// The read from the disk that has taken `current`, and that returns it with its next chunk.
    cold: Option<BoxFuture<'static, Result<(MessageEncoder, Chunk), Status>>>,
}

impl IncrementalBody {
    /// Returns the next chunk of the current message, or `None` if there is no such chunk.
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Chunk> {
        if let Some(cold) = &mut self.cold {
            let read = ready!(cold.as_mut().poll(context));
            self.cold = None;
            let (message, chunk) = read?;
            self.current = Some(message);
            return Poll::Ready(chunk);
        }
        let Some(message) = &mut self.current else {
            return Poll::Ready(Ok(None));
        };
        // If this connection has used up its time slice, let the thread's other connections run.
        if scheduler::poll_expired(&self.event_loop, context) {
            return Poll::Pending;
        }
        let chunk = message.next_chunk(false)?;
        // Keep a stalled client from holding on to the files of the unsent values.
        if message.rows.with_rows(|rows| rows.is_empty()) == Ok(false) {
            message.rows.track(&self.event_loop.state().view);
        }
        let is_cold = chunk.as_ref().is_some_and(Bytes::is_empty);
        let Some(mut message) = self.current.take_if(|_| is_cold) else {
            return Poll::Ready(Ok(chunk));
        };
        let state = Arc::clone(self.event_loop.state());
        let read = move || {
            let chunk = message.next_chunk(true);
            Ok((message, chunk))
        };
        self.cold = Some(Box::pin(async move { kv::read_cold(&state, read).await }));
        self.poll_chunk(context)
    }
}

impl http_body::Body for IncrementalBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        loop {
            match ready!(this.poll_chunk(context)) {
                Ok(Some(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk)))),
                Ok(None) => this.current = None,
                Err(failure) => {
                    (this.current, this.messages) = (None, None);
                    return Poll::Ready(Some(Ok(Frame::trailers(trailers(Some(&failure))))));
                }
            }
            let Some(messages) = &mut this.messages else {
                return Poll::Ready(None);
            };
            match ready!(messages.poll_next_unpin(context)) {
                Some(Ok(message)) => this.current = Some(message),
                end => {
                    this.messages = None;
                    let failure = end.and_then(Result::err);
                    return Poll::Ready(Some(Ok(Frame::trailers(trailers(failure.as_ref())))));
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.messages.is_none()
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::mvcc::Store;
    use quorate_core::types::LeaseId;

    use super::*;

    #[test]
    fn chunks_are_bounded_and_match_the_full_encoding() {
        let mut store = Store::new();
        for number in 0..100u8 {
            let mut txn = store.begin();
            txn.put(&[number], &[number; 10_000], LeaseId(0));
            txn.end();
        }
        let all = pb::RangeRequest {
            range_end: b"\0"[..].into(),
            ..Default::default()
        };
        let whole = store.view().read_range(&all).unwrap();
        let stream = pb::RangeStreamResponse {
            range_response: Some(whole.clone()),
        };
        for (kind, expected) in [
            (ResponseKind::Range, whole.encode_to_vec()),
            (ResponseKind::RangeStream, stream.encode_to_vec()),
        ] {
            let rows = store.view().list_range(&all).unwrap();
            let header = Some(rows.header());
            let mut message =
                MessageEncoder::new(LazyRangeResponse { header, rows }, kind).unwrap();
            let chunks: Vec<_> =
                std::iter::from_fn(|| message.next_chunk(false).unwrap()).collect();
            let longest = chunks.iter().map(Bytes::len).max();
            assert!(longest < Some(CHUNK_BYTES + LAST_ROW_BYTES));
            let bytes = chunks.concat();
            let len = u32::try_from(expected.len()).unwrap();
            assert_eq!(bytes[..5], [&[0][..], &len.to_be_bytes()].concat());
            assert_eq!(bytes[5..], expected);
        }
    }
}
