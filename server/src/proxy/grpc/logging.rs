//! gRPC payload logging (`--experimental-enable-grpc-logging`): one line per request or response
//! message, in etcd's format.
//!
//! [`LoggedBody`] wraps an HTTP body and inspects the messages that pass through. It never delays,
//! changes or rejects a message. Protobuf reflection converts each message to JSON, so this module
//! needs no code per message type, only a list of the secret fields to omit.

use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes, BytesMut};
use http::{Request, Response};
use http_body::{Frame, SizeHint};
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};
use tonic::body::Body;
use tonic::{Code, Status};
use tracing::info;

use quorate_net::grpc::messages::{FRAME_HEADER_BYTES, descriptors, find_method, frame_header};

/// The size limit for logging a message's content. A larger message is not buffered, and only its
/// length is logged.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// The fields that are never logged. `blob` is a snapshot chunk, which contains password hashes.
const SECRET_FIELDS: [&str; 4] = ["password", "hashedPassword", "token", "blob"];

/// Holds the protobuf descriptors needed to log the messages of any etcd RPC.
#[derive(Debug)]
pub(super) struct MessageLogger {
    descriptors: DescriptorPool,
}

impl MessageLogger {
    pub(super) fn new() -> Self {
        Self {
            descriptors: descriptors(),
        }
    }

    /// Returns a logger for the RPC at `path`, or `None` if the method is unknown. A request is
    /// logged when its body is read. As in etcd, a request that is rejected before that point is
    /// not logged.
    pub(super) fn find_call(&self, path: &str, peer: SocketAddr) -> Option<LoggedCall> {
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        let method = find_method(&self.descriptors, service, method)?;
        Some(LoggedCall { method, peer })
    }
}

/// The method and client of one RPC, which are included in each of its log lines.
#[derive(Clone, Debug)]
pub(super) struct LoggedCall {
    method: MethodDescriptor,
    /// The client's address.
    peer: SocketAddr,
}

#[derive(Clone, Copy, Debug)]
enum Direction {
    Request,
    Response,
}

impl LoggedCall {
    /// Wraps `request` so that its messages are logged as they are read.
    pub(super) fn request(&self, request: Request<Body>) -> Request<Body> {
        request.map(|body| self.body(body, Direction::Request))
    }

    /// Wraps `response` so that its messages are logged as they are sent. An error status in the
    /// headers is logged immediately.
    pub(super) fn response(&self, response: Response<Body>) -> Response<Body> {
        if let Some(status) = Status::from_header_map(response.headers())
            && status.code() != Code::Ok
        {
            self.log_response("", Some(status.message()));
        }
        response.map(|body| self.body(body, Direction::Response))
    }

    fn body(&self, body: Body, direction: Direction) -> Body {
        let descriptor = match direction {
            Direction::Request => self.method.input(),
            Direction::Response => self.method.output(),
        };
        Body::new(LoggedBody {
            body,
            call: self.clone(),
            direction,
            messages: MessageDecoder::new(descriptor),
        })
    }

    fn log_request(&self, content: &str) {
        let service = self.method.parent_service();
        info!(
            grpc.request.content = content,
            grpc.service = service.full_name(),
            grpc.method = self.method.name(),
            peer.address = %self.peer,
            "received payload logged as grpc.request.content field"
        );
    }

    fn log_response(&self, content: &str, error: Option<&str>) {
        let service = self.method.parent_service();
        info!(
            grpc.response.error = error,
            grpc.response.content = content,
            grpc.service = service.full_name(),
            grpc.method = self.method.name(),
            peer.address = %self.peer,
            "returned response payload logged as grpc.response.content field"
        );
    }
}

/// An HTTP body that forwards its frames unchanged, and logs each gRPC message in them.
#[derive(Debug)]
struct LoggedBody {
    body: Body,
    call: LoggedCall,
    direction: Direction,
    messages: MessageDecoder,
}

impl http_body::Body for LoggedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(bytes) = frame.data_ref()
        {
            for content in self.messages.read(bytes) {
                match self.direction {
                    Direction::Request => self.call.log_request(&content),
                    Direction::Response => self.call.log_response(&content, None),
                }
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Reassembles length-prefixed gRPC messages from the chunks of an HTTP body.
#[derive(Debug)]
struct MessageDecoder {
    descriptor: MessageDescriptor,
    /// The part of the current message that has arrived so far. The buffer stays empty while a
    /// large or compressed message is being skipped.
    buffer: BytesMut,
    /// The number of bytes that remain to be discarded from the current message. The contents of a
    /// large or compressed message are discarded, and only its length is logged.
    bytes_to_skip: usize,
}

impl MessageDecoder {
    fn new(descriptor: MessageDescriptor) -> Self {
        Self {
            descriptor,
            buffer: BytesMut::new(),
            bytes_to_skip: 0,
        }
    }

    /// Consumes a chunk of the body, and returns the log text for each message that the chunk
    /// completes. For a large or compressed message, only the length is logged. That text is
    /// returned as soon as the message's length prefix has arrived.
    fn read(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut contents = Vec::new();
        // Process the input in bounded chunks, so that a large message is not copied into the
        // buffer only to be skipped.
        for chunk in bytes.chunks(MESSAGE_BYTES_MAX) {
            let skipped = self.bytes_to_skip.min(chunk.len());
            self.bytes_to_skip -= skipped;
            self.buffer.extend_from_slice(&chunk[skipped..]);
            while let Some(content) = self.take() {
                contents.push(content);
            }
        }
        contents
    }

    /// Removes the next message from the buffer and returns its log text, or `None` if more bytes
    /// are needed. A large or compressed message is skipped without waiting for all of it.
    fn take(&mut self) -> Option<String> {
        let (is_compressed, length) = frame_header(&self.buffer)?;
        if is_compressed || length > MESSAGE_BYTES_MAX {
            self.buffer.advance(FRAME_HEADER_BYTES);
            let skipped = length.min(self.buffer.len());
            self.buffer.advance(skipped);
            self.bytes_to_skip = length - skipped;
            return Some(length_text(length));
        }
        if self.buffer.len() < FRAME_HEADER_BYTES + length {
            return None;
        }
        self.buffer.advance(FRAME_HEADER_BYTES);
        let message = self.buffer.split_to(length);
        let json = json(self.descriptor.clone(), message);
        Some(json.unwrap_or_else(|| length_text(length)))
    }
}

/// Returns the placeholder that is logged when a message's content cannot be shown.
fn length_text(length: usize) -> String {
    format!("{length} bytes")
}

/// Converts a message to canonical protobuf JSON, omitting [`SECRET_FIELDS`]. Returns `None` if the
/// message is malformed.
fn json(descriptor: MessageDescriptor, message: BytesMut) -> Option<String> {
    let mut message = DynamicMessage::decode(descriptor, message).ok()?;
    for name in SECRET_FIELDS {
        message.clear_field_by_name(name);
    }
    serde_json::to_string(&message).ok()
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, StreamBody};
    use prost::Message;
    use quorate_proto::{etcdserverpb as pb, mvccpb};
    use quorate_testkit::requests;

    use super::*;

    fn call(path: &str) -> LoggedCall {
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        let call = MessageLogger::new().find_call(path, peer);
        call.unwrap()
    }

    fn frame(message: &impl Message) -> Vec<u8> {
        let length = u32::try_from(message.encoded_len()).unwrap();
        let header = [&[0], &length.to_be_bytes()[..]].concat();
        [header, message.encode_to_vec()].concat()
    }

    fn put(value: Vec<u8>) -> pb::PutRequest {
        requests::put("foo", value)
    }

    fn puts() -> MessageDecoder {
        MessageDecoder::new(call("/etcdserverpb.KV/Put").method.input())
    }

    const PUT: &str = r#"{"key":"Zm9v","value":"YmFy"}"#;

    #[test]
    fn messages_are_decoded_across_any_chunk_boundary() {
        let bytes = [frame(&put(b"bar".to_vec())), frame(&put(Vec::new()))].concat();
        for size in 1..=bytes.len() {
            let mut messages = puts();
            let chunks = bytes.chunks(size);
            let contents: Vec<_> = chunks.flat_map(|chunk| messages.read(chunk)).collect();
            assert_eq!(contents, [PUT, r#"{"key":"Zm9v"}"#], "chunk size {size}");
        }
    }

    #[test]
    fn large_compressed_and_malformed_messages_log_only_their_length() {
        let long = frame(&put(vec![0; 3 * MESSAGE_BYTES_MAX]));
        let length = long.len() - FRAME_HEADER_BYTES;
        let (compressed, malformed) = ([1, 0, 0, 0, 2, 7, 7], [0, 0, 0, 0, 1, 7]);
        let short = frame(&put(b"bar".to_vec()));
        let bytes = [&long[..], &compressed, &malformed, &short].concat();
        for size in [1, 1000, MESSAGE_BYTES_MAX, bytes.len()] {
            let mut messages = puts();
            let mut contents = Vec::new();
            for chunk in bytes.chunks(size) {
                contents.extend(messages.read(chunk));
                assert!(messages.buffer.len() <= FRAME_HEADER_BYTES + MESSAGE_BYTES_MAX);
            }
            let expected = [&format!("{length} bytes"), "2 bytes", "1 bytes", PUT];
            assert_eq!(contents, expected, "chunk size {size}");
        }
    }

    #[test]
    fn json_matches_etcd() {
        let header = pb::ResponseHeader {
            cluster_id: 3_586_811_377_195_397_337,
            member_id: 7_616_583_982_444_832_909,
            revision: 2,
            raft_term: 2,
            leader_id: 7_616_583_982_444_832_909,
        };
        let kv = mvccpb::KeyValue {
            key: "foo".into(),
            value: "bar".into(),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            ..mvccpb::KeyValue::default()
        };
        let range = pb::RangeResponse {
            header: Some(header),
            kvs: vec![kv],
            count: 1,
            ..pb::RangeResponse::default()
        };
        let grant = pb::LeaseGrantRequest { ttl: 100, id: 0 };
        let range_call = call("/etcdserverpb.KV/Range").method;
        let grant_call = call("/etcdserverpb.Lease/LeaseGrant").method;
        assert_eq!(
            MessageDecoder::new(range_call.output()).read(&frame(&range)),
            [
                r#"{"header":{"clusterId":"3586811377195397337","memberId":"7616583982444832909","revision":"2","raftTerm":"2"},"kvs":[{"key":"Zm9v","createRevision":"2","modRevision":"2","version":"1","value":"YmFy"}],"count":"1"}"#
            ]
        );
        assert_eq!(
            MessageDecoder::new(grant_call.input()).read(&frame(&grant)),
            [r#"{"TTL":"100"}"#]
        );
    }

    #[test]
    fn secrets_are_redacted() {
        let (name, secret) = ("alice".to_owned(), "secret".to_owned());
        let login = requests::authenticate(&name, &secret);
        let add = pb::AuthUserAddRequest {
            name: name.clone(),
            password: secret.clone(),
            hashed_password: secret.clone(),
            ..pb::AuthUserAddRequest::default()
        };
        let change = pb::AuthUserChangePasswordRequest {
            name,
            password: secret.clone(),
            hashed_password: secret.clone(),
        };
        let token = pb::AuthenticateResponse {
            token: secret.clone(),
            ..pb::AuthenticateResponse::default()
        };
        let backup = pb::SnapshotResponse {
            blob: secret.into(),
            ..pb::SnapshotResponse::default()
        };
        let auth = |method: &str| call(&format!("/etcdserverpb.Auth/{method}")).method;
        let snapshot = call("/etcdserverpb.Maintenance/Snapshot").method;
        let alice = r#"{"name":"alice"}"#;
        for (descriptor, frame, expected) in [
            (auth("Authenticate").input(), frame(&login), alice),
            (auth("UserAdd").input(), frame(&add), alice),
            (auth("UserChangePassword").input(), frame(&change), alice),
            (auth("Authenticate").output(), frame(&token), "{}"),
            (snapshot.output(), frame(&backup), "{}"),
        ] {
            assert_eq!(MessageDecoder::new(descriptor).read(&frame), [expected]);
        }
    }

    #[tokio::test]
    async fn body_is_forwarded_unchanged() {
        let bytes = Bytes::from(frame(&put(b"bar".to_vec())));
        let mut trailers = http::HeaderMap::new();
        trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
        let frames = [
            Ok::<_, Status>(Frame::data(bytes.slice(..7))),
            Ok(Frame::data(bytes.slice(7..))),
            Ok(Frame::trailers(trailers.clone())),
        ];
        let body = Body::new(StreamBody::new(tokio_stream::iter(frames)));
        let mut passed = call("/etcdserverpb.KV/Put").body(body, Direction::Request);
        for expected in [bytes.slice(..7), bytes.slice(7..)] {
            let frame = passed.frame().await.unwrap().unwrap();
            assert_eq!(frame.into_data().unwrap(), expected);
        }
        let last = passed.frame().await.unwrap().unwrap();
        assert_eq!(last.into_trailers().unwrap(), trailers);
    }
}
