//! Answers with many rows are made while they are sent, a piece at a time, when the client takes more.
//!
//! ```text
//!   length │ header │ rows ..  │  rows ..  │  rows ..  │ more, count       the length is known before a value is opened
//! ```
//!
//! So an answer takes next to no memory, whatever its size and however slow its client. tonic encodes whole messages only:
//! services answer with an empty one that is marked, and [`take_mark`] gives the body that takes its place.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt as _};
use http::Response;
use http_body::Frame;
use prost::Message as _;
use quorate_core::mvcc::{Canceled, Listing, StreamedListing};
use quorate_proto::etcdserverpb as pb;
use tonic::Status;
use tonic::body::Body;

use super::framing::{prefix, trailers};
use super::leader_watch::ResponseStream;
use crate::event_loop::EventLoop;
use crate::event_loop::scheduler;

/// A piece is about as long: it is made in less than a turn.
const CHUNK_BYTES: usize = 64 * 1024;
/// Room for the last row of a piece, if that is not a long one.
const LAST_ROW_BYTES: usize = 32 * 1024;

/// The field of a `RangeStreamResponse`.
const TAG_RANGE_RESPONSE: u8 = 0x0a;

/// An answer to a range whose rows are still to be opened.
#[derive(Debug)]
pub(super) struct LazyRangeResponse {
    /// None but in the last chunk of a stream.
    pub(super) header: Option<pb::ResponseHeader>,
    pub(super) rows: Listing,
}

impl LazyRangeResponse {
    /// The message, all of it.
    pub(super) fn materialize(self) -> pb::RangeResponse {
        pb::RangeResponse {
            header: self.header,
            ..self.rows.into_response()
        }
    }
}

/// What the message of an answer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResponseKind {
    /// `RangeResponse`.
    Range,
    /// `RangeStreamResponse`.
    RangeStream,
}

/// A message on its way.
#[derive(Debug)]
pub(super) struct MessageEncoder {
    head: Vec<u8>,
    rows: StreamedListing,
    tail: Vec<u8>,
}

impl MessageEncoder {
    /// Refused if it is longer than a message can be.
    pub(super) fn new(response: LazyRangeResponse, kind: ResponseKind) -> Result<Self, Status> {
        let LazyRangeResponse { header, rows } = response;
        let front = pb::RangeResponse {
            header,
            ..Default::default()
        };
        let back = pb::RangeResponse {
            more: rows.more,
            count: rows.count,
            ..Default::default()
        };
        let response_len = front.encoded_len() + rows.encoded_len() + back.encoded_len();
        let mut wrapper = Vec::new();
        if kind == ResponseKind::RangeStream {
            wrapper.push(TAG_RANGE_RESPONSE);
            prost::encode_length_delimiter(response_len, &mut wrapper).expect("a buffer grows");
        }
        let mut head = prefix(wrapper.len() + response_len)?.to_vec();
        head.append(&mut wrapper);
        front.encode(&mut head).expect("a buffer grows");
        let tail = back.encode_to_vec();
        let rows = StreamedListing::new(rows);
        Ok(Self { head, rows, tail })
    }

    /// The next bytes; none if all were given.
    fn next_chunk(&mut self) -> Result<Option<Bytes>, Canceled> {
        self.rows.with_rows(|rows| {
            if self.head.is_empty() && rows.is_empty() && self.tail.is_empty() {
                return None;
            }
            let remaining = self.head.len() + rows.encoded_len() + self.tail.len();
            let mut chunk = Vec::with_capacity(remaining.min(CHUNK_BYTES + LAST_ROW_BYTES));
            chunk.append(&mut self.head);
            rows.write(&mut chunk, CHUNK_BYTES);
            if rows.is_empty() {
                chunk.append(&mut self.tail);
            }
            Some(chunk.into())
        })
    }
}

/// To let go of a row takes some ten nanoseconds: millions of an answer that nobody takes are not left to the thread of the
/// connection.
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

/// The messages that are to take the place of a marked answer's, for whoever takes them first.
#[derive(Clone)]
struct BodyMarker(Arc<Mutex<Option<ResponseStream<MessageEncoder>>>>);

/// A response that has these messages, made while they are sent. What it has itself is not sent.
pub(super) fn respond<M>(
    placeholder: M,
    messages: impl Stream<Item = Result<MessageEncoder, Status>> + Send + 'static,
) -> tonic::Response<M> {
    let mut response = tonic::Response::new(placeholder);
    let marker = BodyMarker(Arc::new(Mutex::new(Some(Box::pin(messages)))));
    response.extensions_mut().insert(marker);
    response
}

/// The body of a response that was marked.
pub(super) fn take_body(event_loop: &EventLoop, response: &mut Response<Body>) -> Option<Body> {
    let BodyMarker(marker) = response.extensions_mut().remove()?;
    let messages = marker.lock().expect("nobody panics").take()?;
    Some(Body::new(IncrementalBody {
        event_loop: event_loop.clone(),
        messages: Some(messages),
        current: None,
    }))
}

/// The body of a response.
struct IncrementalBody {
    event_loop: EventLoop,
    /// None after the last.
    messages: Option<ResponseStream<MessageEncoder>>,
    /// The one that is being sent.
    current: Option<MessageEncoder>,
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
            if let Some(message) = &mut this.current {
                // Others go on between any two pieces, as between any two calls.
                if scheduler::poll_expired(&this.event_loop, context) {
                    return Poll::Pending;
                }
                match message.next_chunk() {
                    Ok(Some(chunk)) => {
                        // Only a message with more pieces can come to wait for its client.
                        if chunk.len() >= CHUNK_BYTES {
                            message.rows.track(&this.event_loop.state().view);
                        }
                        return Poll::Ready(Some(Ok(Frame::data(chunk))));
                    }
                    Ok(None) => this.current = None,
                    Err(canceled) => {
                        (this.current, this.messages) = (None, None);
                        let failure = Status::unavailable(format!("quorate: {canceled}"));
                        return Poll::Ready(Some(Ok(Frame::trailers(trailers(Some(&failure))))));
                    }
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
        let whole = store.view().range(&all).expect("it is legal");
        let stream = pb::RangeStreamResponse {
            range_response: Some(whole.clone()),
        };
        for (kind, expected) in [
            (ResponseKind::Range, whole.encode_to_vec()),
            (ResponseKind::RangeStream, stream.encode_to_vec()),
        ] {
            let rows = store.view().list(&all).expect("it is legal");
            let header = Some(rows.header());
            let mut message =
                MessageEncoder::new(LazyRangeResponse { header, rows }, kind).expect("it is short");
            let chunks: Vec<_> =
                std::iter::from_fn(|| message.next_chunk().expect("not canceled")).collect();
            let longest = chunks.iter().map(Bytes::len).max();
            assert!(longest < Some(CHUNK_BYTES + LAST_ROW_BYTES));
            let bytes = chunks.concat();
            let len = u32::try_from(expected.len()).expect("it is short");
            assert_eq!(bytes[..5], [&[0][..], &len.to_be_bytes()].concat());
            assert_eq!(bytes[5..], expected);
        }
    }
}
