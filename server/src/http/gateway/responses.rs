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

    /// Removes the first complete message from the buffer and returns its `{"result":...}` line.
    fn take_line(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(message) = self.take_message()? else {
            return Ok(None);
        };
        let mut line = b"{\"result\":".to_vec();
        write_json(&message, &mut line)?;
        line.extend_from_slice(b"}\n");
        Ok(Some(line.into()))
    }

    /// Ends the stream, and returns its error line unless `status` is OK.
    fn end(&mut self, status: &Status) -> Option<Bytes> {
        (self.body, self.buffer) = (None, BytesMut::new());
        (status.code() != Code::Ok).then(|| error_line(status))
    }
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
        let line = loop {
            match self.take_line() {
                Ok(None) => {}
                Ok(line) => break line,
                Err(error) => break self.end(&error),
            }
            let Some(body) = &mut self.body else {
                break None;
            };
            match ready!(Pin::new(body).poll_frame(context)).map(|it| it.map(Frame::into_data)) {
                Some(Ok(Ok(frames))) => self.buffer.extend_from_slice(&frames),
                Some(Ok(Err(frame))) => {
                    let status = frame.trailers_ref().and_then(Status::from_header_map);
                    break self.end(&status.unwrap_or_else(|| Status::ok("")));
                }
                Some(Err(error)) => break self.end(&error),
                None => break self.end(&Status::ok("")),
            }
        };
        Poll::Ready(line.map(|line| Ok(Frame::data(line))))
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

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn each_message_is_its_own_frame_even_if_they_arrive_together() {
        let pool = prost_reflect::DescriptorPool::global();
        let descriptor = pool.get_message_by_name("google.protobuf.Empty").unwrap();
        let three_empty_messages = http_body_util::Full::new(Bytes::from_static(&[0; 15]));
        let mut body = JsonLines::new(descriptor, Body::new(three_empty_messages));
        let frames = std::iter::from_fn(|| body.frame().now_or_never()?);
        let lines: Vec<_> = frames.map(|it| it.unwrap().into_data().unwrap()).collect();
        assert_eq!(lines, ["{\"result\":{}}\n"; 3]);
    }
}
