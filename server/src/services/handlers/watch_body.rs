//! The response body of a watch stream. tonic's encoder is bypassed, because it keeps a buffer of
//! the largest message for the lifetime of the stream.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use http_body::Frame;
use quorate_core::store::watch::StreamId;
use quorate_core::store::watch::deliver::Pulled;
use tonic::Status;

use super::watch_encoding::{Chunks, append, append_shared, encode, encode_large, is_inline};
use super::watch_memory::EventMemory;
use crate::admission::{Charge, UNCHARGED_BYTES_MAX};
use crate::event_loop::EventLoop;
use crate::services::pipeline::framing::trailers;
use crate::services::pipeline::leader_watch::ResponseStream;

/// The core's watch hub sees a client's progress once per frame, so a larger frame could look like
/// a stall.
const FRAME_BYTES_MAX: usize = 128 << 10;

/// A response and, if it is large, its memory reservation.
pub(super) type ChargedResponse = (Pulled, Option<EventMemory>);

/// The gRPC response body of a Watch call.
pub(super) struct WatchBody {
    event_loop: EventLoop,
    id: StreamId,
    /// `None` once the stream has ended.
    responses: Option<ResponseStream<ChargedResponse>>,
    /// Encodes the next response on another thread. It is first polled when all earlier data has
    /// been taken, so a client that stops reading never holds a worker's permit.
    encoding: Option<BoxFuture<'static, Result<Chunks, Status>>>,
    /// The encoded data that has yet to be sent.
    chunks: Chunks,
    /// The trailers, from the end of `responses` until they are sent.
    trailers: Option<http::HeaderMap>,
    is_compressed: bool,
}

impl WatchBody {
    pub(super) fn new(
        event_loop: EventLoop,
        id: StreamId,
        responses: ResponseStream<ChargedResponse>,
        is_compressed: bool,
    ) -> Self {
        if is_compressed {
            event_loop.watches(|watches| watches.set_compressed(id));
        }
        Self {
            event_loop,
            id,
            responses: Some(responses),
            encoding: None,
            chunks: Chunks::new(),
            trailers: None,
            is_compressed,
        }
    }

    /// Returns the next data, or `None` once the stream has ended.
    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        loop {
            if let Some(encoding) = &mut self.encoding {
                match ready!(encoding.poll_unpin(context)) {
                    Ok(chunks) => self.chunks = chunks,
                    Err(error) => self.end(Some(&error)),
                }
                self.encoding = None;
            }
            let chunk = self.chunks.pop_front();
            let mut data = chunk.unwrap_or_else(|| self.encode_ready(context));
            if data.len() > FRAME_BYTES_MAX {
                self.chunks.push_front(data.split_off(FRAME_BYTES_MAX));
            }
            if !data.is_empty() {
                return Poll::Ready(Some(data));
            } else if self.responses.is_none() {
                return Poll::Ready(None);
            } else if self.encoding.is_none() {
                return Poll::Pending;
            }
        }
    }

    /// Encodes the responses that are ready, up to a large one. Small ones share a frame.
    fn encode_ready(&mut self, context: &mut Context<'_>) -> Bytes {
        let mut out = Vec::new();
        while out.len() < UNCHARGED_BYTES_MAX / 2
            && self.encoding.is_none()
            && let Some(responses) = &mut self.responses
            && let Poll::Ready(next) = responses.poll_next_unpin(context)
        {
            match next.map(|next| self.encode_or_offload(next?, &mut out)) {
                Some(Ok(None)) => {}
                Some(Ok(Some(charge))) => return charge.attach(out.into()),
                end => self.end(end.and_then(Result::err).as_ref()),
            }
        }
        out.into()
    }

    /// Appends a response to `out`, or leaves its encoding to another thread. Returns its memory
    /// reservation, which is `None` for a small response and for one that is encoded elsewhere.
    fn encode_or_offload(
        &mut self,
        (pulled, memory): ChargedResponse,
        out: &mut Vec<u8>,
    ) -> Result<Option<Charge>, Status> {
        let (event_loop, is_compressed) = (&self.event_loop, self.is_compressed);
        let shared = memory.clone().and_then(|it| Some((it.shared?, it.charge)));
        let charge = memory.map(|it| it.charge);
        self.encoding = Some(match pulled {
            Pulled::Reply(reply) if let Some((buffer, charge)) = shared => {
                let events = append_shared(reply.response, &buffer, out)?;
                self.chunks.push_back(charge.attach(events));
                return Ok(Some(charge));
            }
            Pulled::Reply(reply) if is_inline(&reply.response, is_compressed) => {
                return append(&reply.response, is_compressed, out).map(|()| charge);
            }
            Pulled::Reply(reply) => {
                encode(event_loop.clone(), reply.response, charge, is_compressed).boxed()
            }
            Pulled::Large(large) => encode_large(event_loop.clone(), large, is_compressed).boxed(),
        });
        Ok(None)
    }

    fn end(&mut self, error: Option<&Status>) {
        self.trailers = Some(trailers(error));
        self.responses = None;
    }
}

impl http_body::Body for WatchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let data = self.poll_data(context);
        self.event_loop
            .watches(|watches| watches.set_client_waiting(self.id, data.is_pending()));
        let frame = ready!(data).map(Frame::data);
        Poll::Ready(
            frame
                .or_else(|| self.trailers.take().map(Frame::trailers))
                .map(Ok),
        )
    }

    fn is_end_stream(&self) -> bool {
        self.responses.is_none() && self.trailers.is_none()
    }
}
