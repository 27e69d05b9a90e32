//! Transcodes a gRPC response body to JSON.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::stream;
use http::HeaderMap;
use http_body::{Body as _, Frame};
use http_body_util::{Full, StreamBody};
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use tonic::body::Body;
use tonic::{Code, Status};

use super::json_stream::{JsonStream, STEP_BYTES};
use super::{FRAME_HEADER_BYTES, error_line, frame_header};

const LINE_START: &[u8] = b"{\"result\":";

/// An HTTP response body with one line of JSON per gRPC response message.
#[derive(Debug)]
pub(super) struct JsonLines {
    descriptor: MessageDescriptor,
    /// gRPC frame bytes that have been received but not yet decoded.
    buffer: BytesMut,
    /// The gRPC response body, or `None` once it has ended.
    body: Option<Body>,
    /// The line that [`Self::into_stream`] has read ahead.
    first_line: Option<Bytes>,
    /// The large message that is being converted, and its line so far.
    partial: Option<(JsonStream, Vec<u8>)>,
    /// The latest gRPC frame, which keeps its memory charged while its lines are unsent.
    frame: Bytes,
}

impl JsonLines {
    pub(super) fn new(descriptor: MessageDescriptor, body: Body) -> Self {
        Self {
            descriptor,
            buffer: BytesMut::new(),
            body: Some(body),
            first_line: None,
            partial: None,
            frame: Bytes::new(),
        }
    }

    /// Waits for the first response of a streaming call, and returns the whole stream. Fails if the
    /// call fails before that, so that the error can still determine the HTTP status.
    pub(super) async fn into_stream(mut self) -> Result<Body, Status> {
        self.first_line = poll_fn(|context| self.poll_line(context)).await?;
        Ok(Body::new(self))
    }

    /// Returns the JSON of a unary call's response. A large one is converted as it is sent.
    pub(super) async fn into_unary(mut self) -> Result<Body, Status> {
        let length = loop {
            let length = frame_header(&self.buffer).map(|(_, length)| length);
            match length.filter(|it| *it > STEP_BYTES) {
                Some(length) => break length,
                None if self.body.is_none() => return self.convert_whole(),
                None => poll_fn(|context| self.poll_input(context)).await?,
            }
        };
        self.buffer.advance(FRAME_HEADER_BYTES);
        let mut text = Vec::new();
        let json = JsonStream::new(self.descriptor.clone(), length, STEP_BYTES, &mut text);
        let chunks = stream::try_unfold((self, json, text), async |(mut lines, mut json, text)| {
            let chunk = lines.next_chunk(&mut json, text).await?;
            let frame = (!chunk.is_empty()).then(|| Frame::data(Bytes::from(chunk)));
            Ok::<_, Status>(frame.map(|frame| (frame, (lines, json, Vec::new()))))
        });
        Ok(Body::new(StreamBody::new(chunks)))
    }

    fn convert_whole(mut self) -> Result<Body, Status> {
        let (_, length) = frame_header(&self.buffer).ok_or_else(incomplete)?;
        self.buffer.advance(FRAME_HEADER_BYTES);
        let encoded = self.buffer.get(..length).ok_or_else(incomplete)?;
        let mut text = Vec::new();
        if let Ok(message) = DynamicMessage::decode(self.descriptor.clone(), encoded) {
            write_json(&message, &mut text)?;
        } else {
            // Unlike prost, the conversion in steps has no limit on nesting.
            let mut json = JsonStream::new(self.descriptor, length, STEP_BYTES, &mut text);
            while json.step(&mut self.buffer, &mut text)? {}
            if !json.is_finished() {
                return Err(incomplete());
            }
        }
        Ok(Body::new(Full::new(Bytes::from(text))))
    }

    /// Appends the next part of the response to `text`, or nothing if the response is complete.
    async fn next_chunk(
        &mut self,
        json: &mut JsonStream,
        mut text: Vec<u8>,
    ) -> Result<Vec<u8>, Status> {
        // Let the thread's other connections run between chunks.
        tokio::task::yield_now().await;
        while text.len() < STEP_BYTES && !json.is_finished() {
            if !json.step(&mut self.buffer, &mut text)? {
                self.body.as_ref().ok_or_else(incomplete)?;
                poll_fn(|context| self.poll_input(context)).await?;
            }
        }
        // The call counts as canceled unless its trailers are read.
        while json.is_finished() && self.body.is_some() {
            poll_fn(|context| self.poll_input(context)).await?;
        }
        Ok(text)
    }

    /// Removes and decodes the first complete message in the buffer, if there is one.
    fn take_message(&mut self) -> Result<Option<DynamicMessage>, Status> {
        let Some((_, length)) = frame_header(&self.buffer) else {
            return Ok(None);
        };
        if self.buffer.len() < FRAME_HEADER_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(FRAME_HEADER_BYTES);
        let message = self.buffer.split_to(length);
        DynamicMessage::decode(self.descriptor.clone(), message)
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }

    /// Converts the buffer's first message to its `{"result":...}` line, or returns `None` if that
    /// needs more input. A large message is converted in steps, as it arrives.
    fn poll_convert(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        if self.partial.is_none()
            && let Some((_, length)) = frame_header(&self.buffer).filter(|it| it.1 > STEP_BYTES)
        {
            self.buffer.advance(FRAME_HEADER_BYTES);
            let mut line = LINE_START.to_vec();
            let json = JsonStream::new(self.descriptor.clone(), length, STEP_BYTES, &mut line);
            self.partial = Some((json, line));
        }
        let mut line = if let Some((json, line)) = &mut self.partial {
            let limit = line.len() + STEP_BYTES;
            while !json.is_finished() {
                if line.len() >= limit {
                    // Let the thread's other connections run between steps.
                    ready!(pin!(tokio::task::yield_now()).poll(context));
                }
                if !json.step(&mut self.buffer, line)? {
                    return Poll::Ready(Ok(None));
                }
            }
            std::mem::take(line)
        } else if let Some(message) = self.take_message()? {
            let mut line = LINE_START.to_vec();
            write_json(&message, &mut line)?;
            line
        } else {
            return Poll::Ready(Ok(None));
        };
        self.partial = None;
        if self.buffer.is_empty() {
            // An idle stream must not keep the allocation of its largest message.
            self.buffer = BytesMut::new();
        }
        line.extend_from_slice(b"}\n");
        Poll::Ready(Ok(Some(line.into())))
    }

    /// Returns the next line, or `None` once the call has succeeded.
    fn poll_line(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if let Some(line) = ready!(self.poll_convert(context))? {
                return Poll::Ready(Ok(Some(line)));
            }
            if self.body.is_none() {
                return Poll::Ready(Ok(None));
            }
            ready!(self.poll_input(context))?;
        }
    }

    /// Reads one frame of the gRPC body, which must not have ended.
    fn poll_input(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.frame = Bytes::new();
        let body = self.body.as_mut().expect("the body has not ended");
        let frame = ready!(Pin::new(body).poll_frame(context)).transpose()?;
        match frame.map(Frame::into_data) {
            Some(Ok(frames)) => {
                self.buffer.extend_from_slice(&frames);
                self.frame = frames;
            }
            Some(Err(frame)) => {
                self.body = None;
                check_status(frame.trailers_ref())?;
            }
            None => self.body = None,
        }
        Poll::Ready(Ok(()))
    }
}

fn incomplete() -> Status {
    Status::internal("quorate: the gRPC service returned no complete response")
}

impl http_body::Body for JsonLines {
    type Data = Bytes;
    type Error = Status;

    /// Returns one line per frame. As with etcd, each line is then its own HTTP chunk, which clients
    /// such as `etcd3gw` parse as one JSON document.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let line = match self.first_line.take() {
            Some(line) => Some(line),
            None => ready!(self.poll_line(context)).unwrap_or_else(|status| {
                self.body = None;
                self.partial = None;
                self.buffer = BytesMut::new();
                Some(error_line(&status))
            }),
        };
        Poll::Ready(line.map(|line| Ok(Frame::data(line))))
    }
}

/// Fails if the gRPC headers or trailers report an error.
pub(super) fn check_status(headers: Option<&HeaderMap>) -> Result<(), Status> {
    let status = headers.and_then(Status::from_header_map);
    status
        .filter(|it| it.code() != Code::Ok)
        .map_or(Ok(()), Err)
}

/// Serializes a message as JSON with the original protobuf field names. Default values are omitted,
/// and 64-bit integers are written as strings.
pub(super) fn write_json(message: &DynamicMessage, out: &mut Vec<u8>) -> Result<(), Status> {
    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut serializer = serde_json::Serializer::new(out);
    message
        .serialize_with_options(&mut serializer, &options)
        .map_err(|error| Status::internal(error.to_string()))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::BodyExt as _;

    use super::*;

    #[test]
    fn large_message_is_converted_in_steps_but_sent_as_one_frame() {
        let pool = prost_reflect::DescriptorPool::global();
        let descriptor = pool
            .get_message_by_name("google.protobuf.FileDescriptorSet")
            .unwrap();
        let files = b"\x0a\x03\x0a\x01x".repeat(STEP_BYTES);
        let framed = [&[0][..], &(files.len() as u32).to_be_bytes(), &files].concat();
        let mut body = JsonLines::new(descriptor, Body::new(Full::new(Bytes::from(framed))));
        assert!(body.frame().now_or_never().is_none());
        let frame = (0..100).find_map(|_| body.frame().now_or_never()?).unwrap();
        let files = vec![r#"{"name":"x"}"#; STEP_BYTES].join(",");
        let expected = format!("{{\"result\":{{\"file\":[{files}]}}}}\n");
        assert_eq!(frame.unwrap().into_data().unwrap(), expected);
    }

    #[test]
    fn each_message_is_its_own_frame_even_if_they_arrive_together() {
        let pool = prost_reflect::DescriptorPool::global();
        let descriptor = pool.get_message_by_name("google.protobuf.Empty").unwrap();
        let three_empty_messages = Full::new(Bytes::from_static(&[0; 15]));
        let mut body = JsonLines::new(descriptor, Body::new(three_empty_messages));
        let frames = std::iter::from_fn(|| body.frame().now_or_never()?);
        let lines: Vec<_> = frames.map(|it| it.unwrap().into_data().unwrap()).collect();
        assert_eq!(lines, ["{\"result\":{}}\n"; 3]);
    }
}
