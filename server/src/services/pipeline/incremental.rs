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
use quorate_core::primitives::error::RequestError;
use quorate_core::store::mvcc::transaction::ListedTxn;
use quorate_core::store::mvcc::{Listing, StreamedListing, View};
use quorate_net::rt::tunable;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;
use tonic::body::Body;

use super::OrStatus as _;
use super::budget::{CHUNK_BYTES, LAST_ROW_BYTES, read_cold};
use super::framing::{prefix, trailers};
use super::leader_watch::ResponseStream;
use crate::event_loop::{EventLoop, scheduler};

/// The protobuf tag of the range in a `RangeStreamResponse`, and in a `ResponseOp`.
const TAG_RANGE_RESPONSE: u8 = 0x0a;
/// The protobuf tag of the `responses` field in `TxnResponse`.
const TAG_TXN_RESPONSES: u8 = 0x1a;

/// A range response that holds references to key-value pairs in the store, instead of copies. The
/// values are read when the response is encoded.
#[derive(Debug)]
pub(crate) struct LazyRangeResponse {
    /// The response header. In a `RangeStream`, only the last message has one.
    pub(crate) header: Option<pb::ResponseHeader>,
    pub(crate) rows: Listing,
}

impl LazyRangeResponse {
    /// Reads all rows and builds the complete protobuf message.
    pub(crate) fn materialize(self) -> Result<pb::RangeResponse, RequestError> {
        Ok(pb::RangeResponse {
            header: self.header,
            ..self.rows.decode_all()?
        })
    }
}

/// The protobuf message type in which a range result is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseKind {
    /// `RangeResponse`.
    Range,
    /// `RangeStreamResponse`.
    RangeStream,
}

/// Encodes one range response, a chunk at a time. `rows` holds the key-value pairs. `head` and
/// `tail` are the already encoded bytes that come before and after those pairs.
#[derive(Debug)]
pub(crate) struct MessageEncoder {
    head: Vec<u8>,
    rows: StreamedListing,
    tail: Vec<u8>,
}

type Chunk = Result<Option<Bytes>, Status>;

impl MessageEncoder {
    /// Prepares to encode `response`. Fails if it exceeds gRPC's 4 GiB message limit.
    pub(crate) fn new(
        view: &View,
        response: LazyRangeResponse,
        kind: ResponseKind,
    ) -> Result<Self, Status> {
        let (mut encoder, mut len) = Self::unframed(view, response);
        if kind == ResponseKind::RangeStream {
            len = encoder.nest(TAG_RANGE_RESPONSE, len);
        }
        encoder.head.splice(..0, prefix(len)?);
        Ok(encoder)
    }

    /// Returns the encoders whose outputs together form the response of `txn`.
    pub(crate) fn for_txn(view: &View, txn: ListedTxn) -> Result<Vec<Self>, Status> {
        let mut encoders = vec![Self {
            head: txn.head.encode_to_vec(),
            rows: StreamedListing::new(Listing::default()),
            tail: Vec::new(),
        }];
        let mut total = encoders[0].head.len();
        for rows in txn.ranges {
            let header = Some(rows.header());
            let (mut encoder, len) = Self::unframed(view, LazyRangeResponse { header, rows });
            let len = encoder.nest(TAG_RANGE_RESPONSE, len);
            total += encoder.nest(TAG_TXN_RESPONSES, len);
            encoders.push(encoder);
        }
        encoders[0].head.splice(..0, prefix(total)?);
        Ok(encoders)
    }

    /// Returns the encoder of a bare `RangeResponse`, and the length of its output.
    fn unframed(
        view: &View,
        LazyRangeResponse { header, rows }: LazyRangeResponse,
    ) -> (Self, usize) {
        let header_fields = pb::RangeResponse {
            header,
            ..Default::default()
        };
        let trailing_fields = pb::RangeResponse {
            more: rows.more,
            count: rows.count,
            ..Default::default()
        };
        let (head, tail) = (
            header_fields.encode_to_vec(),
            trailing_fields.encode_to_vec(),
        );
        let len = head.len() + rows.encoded_len() + tail.len();
        let mut rows = StreamedListing::new(rows);
        // Even a small range can wait behind another, and must not keep replaced files allocated.
        rows.track(view);
        (Self { head, rows, tail }, len)
    }

    /// Turns the output, of `len` bytes, into a field of another message. Returns the new length.
    fn nest(&mut self, tag: u8, len: usize) -> usize {
        let mut key = vec![tag];
        prost::encode_length_delimiter(len, &mut key).expect("encoding into a Vec cannot fail");
        let nested_len = key.len() + len;
        self.head.splice(..0, key);
        nested_len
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

/// A response extension that carries the real body of a response. It can be taken only once.
#[derive(Clone)]
struct BodyMarker(Arc<Mutex<Option<Body>>>);

/// Returns a tonic response whose real content is the output of `messages`.
pub(crate) fn respond<M>(
    event_loop: &EventLoop,
    placeholder: M,
    messages: impl Stream<Item = Result<MessageEncoder, Status>> + Send + 'static,
) -> tonic::Response<M> {
    let body = IncrementalBody {
        event_loop: event_loop.clone(),
        messages: Some(Box::pin(messages)),
        current: None,
        cold: None,
    };
    respond_with_body(placeholder, Body::new(body))
}

/// Returns a tonic response whose real content is `body`, stored in an HTTP extension. tonic
/// requires a message, so the response also holds `placeholder`, which is never sent.
pub(crate) fn respond_with_body<M>(placeholder: M, body: Body) -> tonic::Response<M> {
    let mut response = tonic::Response::new(placeholder);
    let marker = BodyMarker(Arc::new(Mutex::new(Some(body))));
    response.extensions_mut().insert(marker);
    response
}

/// Returns the body to send for `response`, if [`respond_with_body`] has created it.
pub(crate) fn take_body(response: &mut Response<Body>) -> Option<Body> {
    let BodyMarker(marker) = response.extensions_mut().remove()?;
    marker.lock().expect("never poisoned").take()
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
        let is_cold = chunk.as_ref().is_some_and(Bytes::is_empty);
        let Some(mut message) = self.current.take_if(|_| is_cold) else {
            return Poll::Ready(Ok(chunk));
        };
        let state = Arc::clone(self.event_loop.state());
        let read = move || {
            let chunk = message.next_chunk(true);
            Ok((message, chunk))
        };
        self.cold = Some(Box::pin(async move { read_cold(&state, read).await }));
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
                    this.current = None;
                    this.messages = None;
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
    use quorate_core::primitives::types::LeaseId;
    use quorate_core::store::mvcc::Store;

    use super::*;

    #[test]
    fn chunks_are_bounded_and_match_the_full_encoding() {
        let mut store = Store::new();
        for number in 0..100u8 {
            let mut txn = store.begin();
            txn.put(&[number], &[number; 10_000], LeaseId(0));
            txn.end();
        }
        let all = quorate_testkit::requests::range("", "\0");
        let whole = store.view().range(&all).unwrap();
        let stream = pb::RangeStreamResponse {
            range_response: Some(whole.clone()),
        };
        for (kind, expected) in [
            (ResponseKind::Range, whole.encode_to_vec()),
            (ResponseKind::RangeStream, stream.encode_to_vec()),
        ] {
            let rows = store.view().list(&all).unwrap();
            let header = Some(rows.header());
            let mut message =
                MessageEncoder::new(&store.view(), LazyRangeResponse { header, rows }, kind)
                    .unwrap();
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
