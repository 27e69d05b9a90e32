//! Transcodes a gRPC response body to JSON.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use http_body::Frame;
use http_body_util::BodyExt as _;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use tonic::body::Body;
use tonic::{Code, Status};

use super::{FRAME_HEADER_BYTES, error_line, frame_header};

/// An HTTP response body with one line of JSON per gRPC response message.
#[derive(Debug)]
pub(super) struct JsonLines {
    descriptor: MessageDescriptor,
    /// gRPC frame bytes that have been received but not yet decoded.
    buffer: BytesMut,
    /// The gRPC response body, or `None` once it has ended.
    body: Option<Body>,
}

impl JsonLines {
    pub(super) fn new(descriptor: MessageDescriptor, body: Body) -> Self {
        Self {
            descriptor,
            buffer: BytesMut::new(),
            body: Some(body),
        }
    }

    /// Reads the single response of a unary call and returns it as JSON.
    pub(super) async fn into_unary(mut self) -> Result<Bytes, Status> {
        let body = self.body.take().expect("the body has not been read yet");
        let collected = body.collect().await?;
        if let Some(status) = collected.trailers().and_then(Status::from_header_map)
            && status.code() != Code::Ok
        {
            return Err(status);
        }
        self.buffer.extend_from_slice(&collected.to_bytes());
        let message = self
            .take_message()?
            .ok_or_else(|| Status::internal("quorate: the gRPC service returned no response"))?;
        let mut text = Vec::new();
        write_json(&message, &mut text)?;
        Ok(text.into())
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

    /// Removes all complete messages from the buffer and returns a `{"result":...}` line for each.
    fn take_lines(&mut self) -> Result<Vec<u8>, Status> {
        let mut lines = Vec::new();
        while let Some(message) = self.take_message()? {
            lines.extend_from_slice(b"{\"result\":");
            write_json(&message, &mut lines)?;
            lines.extend_from_slice(b"}\n");
        }
        Ok(lines)
    }
}

impl http_body::Body for JsonLines {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            let Some(body) = &mut self.body else {
                return Poll::Ready(None);
            };
            let final_status = match ready!(Pin::new(body).poll_frame(context)) {
                None => Some(Status::ok("")),
                Some(Err(error)) => Some(error),
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(frames) => {
                        self.buffer.extend_from_slice(&frames);
                        None
                    }
                    Err(frame) => frame
                        .trailers_ref()
                        .and_then(Status::from_header_map)
                        .or(Some(Status::ok(""))),
                },
            };
            let (mut lines, final_status) = match (self.take_lines(), final_status) {
                (Ok(lines), final_status) => (lines, final_status),
                (Err(error), _) => (Vec::new(), Some(error)),
            };
            if let Some(final_status) = final_status {
                self.body = None;
                if final_status.code() != Code::Ok {
                    lines.extend_from_slice(&error_line(&final_status));
                }
            }
            if !lines.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(lines.into()))));
            }
        }
    }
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
