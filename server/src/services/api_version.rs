//! Clients that are told what only etcd 3.8 tells: the leader in each header, and headers in answers that have none in
//! 3.7.
//!
//! Clients of Go say of which version they are, and those of 3.7 get what 3.7 answers: `etcdctl -w protobuf` prints
//! unknown fields, too. All others can skip what they do not know.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use quorate_core::member::version::major_minor;
use quorate_net::grpc::metadata;
use tonic::Status;
use tonic::body::Body;

use crate::rpc::{MethodType, Rpc};
use crate::state;

/// What of it a caller gets.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientProfile {
    supports_v3_8: bool,
    /// Whether responses are made one after the other, while their body is read.
    is_stream: bool,
}

impl ClientProfile {
    pub(super) fn from_headers(rpc: Option<Rpc>, headers: &HeaderMap) -> Self {
        let version = metadata::find(headers, "client-api-version");
        let version = version.and_then(|version| major_minor(version.to_str().ok()?));
        Self {
            supports_v3_8: version.is_none_or(|version| version >= (3, 8)),
            is_stream: rpc.is_some_and(|rpc| rpc.method_type() != MethodType::Unary),
        }
    }

    /// Polls what answers the caller.
    pub(super) fn scope<T>(self, poll: impl FnOnce() -> T) -> T {
        state::with_client_version(self.supports_v3_8, poll)
    }

    /// Lets the responses that are still to be made tell the same.
    pub(super) fn wrap_stream(self, response: Response<Body>) -> Response<Body> {
        if self.supports_v3_8 && self.is_stream {
            response.map(|body| Body::new(ExtendedHeaderBody(body)))
        } else {
            response
        }
    }
}

/// The body of an answer to a client that is told everything.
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
