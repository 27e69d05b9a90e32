//! Encodes the responses of a watch stream, within the member's memory for unsent events.
//!
//! A stream takes no event from the hub while its client has too much unsent data, so a stalled
//! watcher is only a cursor into the history. tonic's encoder is bypassed, because it keeps a buffer
//! of the largest message for the lifetime of the stream.

use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use http_body::Frame;
use prost::Message as _;
use quorate_core::error::RequestError;
use quorate_net::grpc::messages::FRAME_HEADER_BYTES;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;

use super::budget::is_uncharged;
use super::framing::{prefix, trailers};
use super::leader_watch::ResponseStream;
use crate::accounting;
use crate::admission::{Charge, Gate, Permit, UNCHARGED_BYTES_MAX};
use crate::state::ServerState;

/// The gRPC response body of a Watch call.
pub(super) struct WatchBody {
    /// `None` once the stream has ended.
    responses: Option<ResponseStream<pb::WatchResponse>>,
    /// The trailers, from the end of `responses` until they are sent.
    trailers: Option<http::HeaderMap>,
    is_compressed: bool,
    gate: Gate,
    /// The usual limit on the size of a response, which a stream reserves when memory is short.
    response_bytes_max: u64,
    waiting: Option<BoxFuture<'static, Result<Permit, RequestError>>>,
}

impl WatchBody {
    pub(super) fn new(
        state: &ServerState,
        responses: ResponseStream<pb::WatchResponse>,
        is_compressed: bool,
    ) -> Self {
        Self {
            responses: Some(responses),
            trailers: None,
            is_compressed,
            gate: state.gates.events.clone(),
            response_bytes_max: state.limits.receive_bytes_max() as u64,
            waiting: None,
        }
    }

    /// Waits until the client may have another response. The permit covers it while it is built.
    fn poll_room(&mut self, context: &mut Context<'_>) -> Poll<Option<Permit>> {
        if self.waiting.is_none() && self.gate.is_idle() {
            return Poll::Ready(None);
        }
        let waiting = self.waiting.get_or_insert_with(|| {
            let (gate, bytes) = (self.gate.clone(), self.response_bytes_max);
            async move { gate.acquire(bytes).await }.boxed()
        });
        let permit = ready!(waiting.poll_unpin(context));
        self.waiting = None;
        Poll::Ready(permit.ok())
    }

    /// Encodes the responses that are ready. Small ones share a frame.
    fn encode_ready(&mut self, context: &mut Context<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        while out.len() < UNCHARGED_BYTES_MAX / 2
            && let Some(responses) = &mut self.responses
            && let Poll::Ready(next) = responses.poll_next_unpin(context)
        {
            let appended = next.map(|it| append(&it?, self.is_compressed, &mut out));
            if !matches!(appended, Some(Ok(()))) {
                self.trailers = Some(trailers(appended.and_then(Result::err).as_ref()));
                self.responses = None;
            }
        }
        out
    }
}

fn append(
    response: &pb::WatchResponse,
    is_compressed: bool,
    out: &mut Vec<u8>,
) -> Result<(), Status> {
    if is_compressed {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&response.encode_to_vec())?;
        let compressed = encoder.finish()?;
        let [_, length @ ..] = prefix(compressed.len())?;
        out.extend([[1].as_slice(), &length, &compressed].into_iter().flatten());
    } else {
        let length = response.encoded_len();
        let prefix = prefix(length)?;
        out.reserve(FRAME_HEADER_BYTES + length);
        out.extend_from_slice(&prefix);
        response.encode_raw(out);
    }
    Ok(())
}

impl http_body::Body for WatchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.responses.is_some() {
            let _reserved = ready!(self.poll_room(context));
            let mut data = Bytes::from(self.encode_ready(context));
            if !is_uncharged(data.len()) {
                let source = accounting::current_source();
                data = Charge::new(self.gate.charge(source, data.len() as u64)).attach(data);
            }
            if !data.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
        }
        match self.responses {
            Some(_) => Poll::Pending,
            None => Poll::Ready(self.trailers.take().map(|it| Ok(Frame::trailers(it)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.responses.is_none() && self.trailers.is_none()
    }
}
