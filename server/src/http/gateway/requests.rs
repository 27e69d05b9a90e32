//! Transcodes a JSON request body to gRPC frames.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes, BytesMut};
use http_body::Frame;
use http_body_util::BodyExt as _;
use prost_reflect::MessageDescriptor;
use serde::de::IgnoredAny;
use serde_json::Deserializer;
use tonic::Status;
use tonic::body::Body;
use tracing::debug;

use super::FRAME_HEADER_BYTES;
use super::encode::encode;
use super::scanner::Scanner;

/// A gRPC request body whose messages are transcoded from JSON.
#[derive(Debug)]
pub(super) struct RequestBody {
    descriptor: MessageDescriptor,
    /// JSON that has been received but not yet transcoded.
    buffer: BytesMut,
    /// Tracks the first request in `buffer`.
    scanner: Scanner,
    /// The total size of the input to all parsing attempts.
    #[cfg(test)]
    pub(super) parsed_bytes: usize,
    /// The transcoded request as a gRPC frame, if the call takes a single request. The first poll
    /// of this body takes the frame and leaves `None`. Always `None` for a client-streaming call.
    ready: Option<Bytes>,
    /// The HTTP body that supplies more JSON, or `None` once it has ended.
    body: Option<Body>,
    /// The maximum size of one request's JSON.
    bytes_max: usize,
}

impl RequestBody {
    /// Creates the body of a client-streaming call. Each request is transcoded as soon as it is
    /// complete.
    pub(super) fn streaming(descriptor: MessageDescriptor, body: Body, bytes_max: usize) -> Self {
        Self {
            descriptor,
            buffer: BytesMut::new(),
            scanner: Scanner::default(),
            #[cfg(test)]
            parsed_bytes: 0,
            ready: None,
            body: Some(body),
            bytes_max,
        }
    }

    /// Reads the whole HTTP body and transcodes it as the call's only request. An empty body is
    /// treated as an empty message.
    pub(super) async fn unary(
        descriptor: MessageDescriptor,
        body: Body,
        bytes_max: usize,
    ) -> Result<Self, Status> {
        let json = read_all(body, bytes_max).await?;
        let frame = match next_request(&descriptor, &json)? {
            Some((frame, _)) => frame,
            None if json.iter().all(u8::is_ascii_whitespace) => frame(&descriptor, "{}")?,
            None => return Err(Status::invalid_argument("unexpected EOF")),
        };
        Ok(Self {
            descriptor,
            buffer: BytesMut::new(),
            scanner: Scanner::default(),
            #[cfg(test)]
            parsed_bytes: 0,
            ready: Some(frame),
            body: None,
            bytes_max: 0,
        })
    }

    /// Removes the first complete request from the buffer and returns it as a gRPC frame.
    fn take_request(&mut self) -> Result<Option<Bytes>, Status> {
        if !self.scanner.should_parse(&self.buffer) {
            return Ok(None);
        }
        #[cfg(test)]
        {
            self.parsed_bytes += self.buffer.len();
        }
        let Some((frame, used)) = next_request(&self.descriptor, &self.buffer)? else {
            return Ok(None);
        };
        self.buffer.advance(used);
        self.scanner = Scanner::default();
        Ok(Some(frame))
    }
}

/// Reads a whole body of at most `bytes_max` bytes. Each chunk is copied and dropped immediately,
/// because even a one-byte chunk can keep a large buffer allocated. If the chunks were kept, a
/// client that sent one byte at a time would make the server use thousands of times more memory
/// than the body needs.
pub(super) async fn read_all<B>(mut body: B, bytes_max: usize) -> Result<BytesMut, Status>
where
    B: http_body::Body<Data = Bytes, Error: std::fmt::Display> + Unpin,
{
    let mut json = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let Some(chunk) = frame.data_ref() else {
            continue;
        };
        if json.len() + chunk.len() > bytes_max {
            return Err(Status::resource_exhausted(format!(
                "quorate: the JSON request is larger than {bytes_max} bytes"
            )));
        }
        json.extend_from_slice(chunk);
    }
    Ok(json)
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Infallible;

    /// Returns the next request as a gRPC frame. As in etcd, an invalid or oversized request ends
    /// the request stream without failing the call.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(frame) = self.ready.take() {
            return Poll::Ready(Some(Ok(Frame::data(frame))));
        }
        while self.body.is_some() {
            match self.take_request() {
                Ok(Some(frame)) => return Poll::Ready(Some(Ok(Frame::data(frame)))),
                Ok(None) if self.buffer.len() <= self.bytes_max => {}
                Ok(None) => {
                    debug!(bytes = self.buffer.len(), "request is too large");
                    break;
                }
                Err(error) => {
                    debug!(error = error.message(), "cannot read the request");
                    break;
                }
            }
            let Some(body) = &mut self.body else { break };
            match Pin::new(body).poll_frame(context) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(Ok(frame))) => {
                    if let Ok(json) = frame.into_data() {
                        self.buffer.extend_from_slice(&json);
                    }
                }
                Poll::Ready(Some(Err(_)) | None) => break,
            }
        }
        self.body = None;
        Poll::Ready(None)
    }
}

/// Transcodes the first request in `json`. Returns the gRPC frame and the number of JSON bytes
/// consumed, or `None` if the request is incomplete.
pub(super) fn next_request(
    descriptor: &MessageDescriptor,
    json: &[u8],
) -> Result<Option<(Bytes, usize)>, Status> {
    // When it skips a value, serde_json takes a truncated number, such as `-`, for a syntax error.
    let last = json.iter().rposition(|byte| !b"+-.eE".contains(byte));
    let json = &json[..last.map_or(json.len(), |last| last + 1)];
    // As in etcd, the syntax of the whole request is checked before its fields.
    let mut values = Deserializer::from_slice(json).into_iter::<IgnoredAny>();
    match values.next() {
        None => return Ok(None),
        Some(Ok(IgnoredAny)) => {}
        Some(Err(error)) if error.is_eof() => return Ok(None),
        Some(Err(error)) => return Err(Status::invalid_argument(error.to_string())),
    }
    let json = str::from_utf8(&json[..values.byte_offset()])
        .map_err(|error| Status::invalid_argument(format!("proto: {error}")))?;
    Ok(Some((frame(descriptor, json)?, json.len())))
}

fn frame(descriptor: &MessageDescriptor, json: &str) -> Result<Bytes, Status> {
    // The encoding is nearly always smaller than the JSON.
    let mut frame = Vec::with_capacity(FRAME_HEADER_BYTES + json.len());
    frame.resize(FRAME_HEADER_BYTES, 0);
    encode(descriptor, json, &mut frame)?;
    let length = u32::try_from(frame.len() - FRAME_HEADER_BYTES)
        .map_err(|_| Status::resource_exhausted("quorate: the request is larger than 4 GiB"))?;
    frame[1..FRAME_HEADER_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(frame.into())
}
