//! Encodes the responses of a watch stream. tonic's encoder is bypassed, because it keeps a buffer
//! of the largest message for the lifetime of the stream.

use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::StreamExt as _;
use http_body::Frame;
use prost::Message as _;
use quorate_net::grpc::messages::FRAME_HEADER_BYTES;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;

use crate::admission::{Charge, UNCHARGED_BYTES_MAX};
use crate::services::pipeline::framing::{prefix, trailers};
use crate::services::pipeline::leader_watch::ResponseStream;

/// A response, and the charge for its memory if it is large.
pub(super) type ChargedResponse = (pb::WatchResponse, Option<Charge>);

/// The gRPC response body of a Watch call.
pub(super) struct WatchBody {
    /// `None` once the stream has ended.
    responses: Option<ResponseStream<ChargedResponse>>,
    /// The trailers, from the end of `responses` until they are sent.
    trailers: Option<http::HeaderMap>,
    is_compressed: bool,
}

impl WatchBody {
    pub(super) fn new(responses: ResponseStream<ChargedResponse>, is_compressed: bool) -> Self {
        Self {
            responses: Some(responses),
            trailers: None,
            is_compressed,
        }
    }

    /// Encodes the responses that are ready. Small ones share a frame.
    fn encode_ready(&mut self, context: &mut Context<'_>) -> Bytes {
        let mut out = Vec::new();
        while out.len() < UNCHARGED_BYTES_MAX / 2
            && let Some(responses) = &mut self.responses
            && let Poll::Ready(next) = responses.poll_next_unpin(context)
        {
            let appended = next.map(|next| {
                let (response, charge) = next?;
                append(&response, self.is_compressed, &mut out).map(|()| charge)
            });
            match appended {
                Some(Ok(None)) => {}
                Some(Ok(Some(charge))) => return charge.attach(out.into()),
                end => {
                    self.trailers = Some(trailers(end.and_then(Result::err).as_ref()));
                    self.responses = None;
                }
            }
        }
        out.into()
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
        let data = self.encode_ready(context);
        if !data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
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
