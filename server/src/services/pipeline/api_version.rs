//! Detects the client's API version, to decide whether responses include the fields that etcd 3.8
//! added. etcd 3.8 adds the leader ID to every response header, and adds a header to snapshot
//! responses.
//!
//! Go clients report their version. A Go client older than 3.8 gets exactly the same responses as
//! from etcd 3.7. Otherwise the output of `etcdctl -w protobuf` would change, because it includes
//! unknown fields. All other clients get the new fields and can ignore them.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use quorate_core::state::member::version::major_minor;
use quorate_net::grpc::metadata;
use tonic::Status;
use tonic::body::Body;

use crate::rpc::{MethodType, Rpc};
use crate::state;

/// Determines whether the responses to one RPC include the header fields that etcd 3.8 added, such
/// as the leader ID.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientProfile {
    supports_v3_8: bool,
    /// Whether the call is a streaming RPC. The responses of such an RPC are built later, each time
    /// that the HTTP response body is polled.
    is_stream: bool,
}

impl ClientProfile {
    pub(crate) fn from_headers(rpc: Option<Rpc>, headers: &HeaderMap) -> Self {
        let version = metadata::find(headers, "client-api-version");
        let version = version.and_then(|version| major_minor(version.to_str().ok()?));
        Self {
            supports_v3_8: version.is_none_or(|version| version >= (3, 8)),
            is_stream: rpc.is_some_and(|rpc| rpc.method_type() != MethodType::Unary),
        }
    }

    /// Calls `poll`, and makes `supports_v3_8` available in a thread-local during that call. The
    /// code that builds response headers reads the thread-local to decide whether to include the
    /// fields that etcd 3.8 added.
    pub(crate) fn scope<T>(self, poll: impl FnOnce() -> T) -> T {
        state::with_client_version(self.supports_v3_8, poll)
    }

    /// Wraps the response body so that every streamed message includes the response header fields
    /// that etcd 3.8 added. Returns `response` unchanged if the call is not a streaming RPC, or if
    /// the client does not support those fields.
    pub(crate) fn wrap_stream(self, response: Response<Body>) -> Response<Body> {
        if self.supports_v3_8 && self.is_stream {
            response.map(|body| Body::new(ExtendedHeaderBody(body)))
        } else {
            response
        }
    }
}

/// A streaming response body whose messages include the `ResponseHeader` fields that etcd 3.8
/// added. The headers are built while the body is polled. Each poll therefore sets a thread-local
/// flag that enables those fields.
struct ExtendedHeaderBody(Body);

impl HttpBody for ExtendedHeaderBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        state::with_client_version(true, || Pin::new(&mut self.0).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
