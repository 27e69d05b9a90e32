//! Client errors, and their classification for the retry policy.

use std::error::Error as _;

use tonic::{Code, Status};

use super::endpoint::{Endpoint, EndpointError};
use super::login::is_token_error;
use super::policy::Fault;

/// A learner's rejection. Its status code differs between etcd versions.
const NOT_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";

/// Error from a client call.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The configuration lists no endpoints.
    #[error("no endpoints")]
    NoEndpoints,
    /// The auth token contains characters that are invalid in a header.
    #[error("the token is not printable ASCII")]
    Token,
    /// Connecting failed, so the call was not executed.
    #[error(transparent)]
    Connect(EndpointError),
    /// The server returned an error, or the connection broke. The call may have been executed.
    #[error("{}", .0.message())]
    Status(Box<Status>),
    /// The call timed out. It may have been executed.
    #[error("context deadline exceeded")]
    Deadline,
}

impl From<Status> for ClientError {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// Maps every transport error to `Unavailable`, as Go's gRPC client does. tonic reports some
/// transport errors with other codes, for example when a server exits during a response.
pub(super) fn normalize_status(status: Status) -> Status {
    let source = status.source();
    let is_broken = source.is_some_and(|source| {
        source.is::<tonic::transport::Error>() || source.is::<hyper::Error>()
    });
    if is_broken
        && matches!(
            status.code(),
            Code::Unknown | Code::Internal | Code::Cancelled
        )
    {
        return Status::unavailable(status.message());
    }
    status
}

/// Returns the error for a call or stream that the client has stopped waiting for.
pub(super) fn abandoned_status(endpoint: &Endpoint) -> Status {
    Status::unavailable(format!(
        "the member at {endpoint} has stopped serving requests"
    ))
}

impl ClientError {
    pub(super) fn fault(&self) -> Fault {
        match self {
            Self::Connect(_) => Fault::Unreachable,
            Self::Status(status) if status.message() == NOT_FOR_LEARNER => Fault::Learner,
            Self::Status(status) if is_token_error(status.message()) => Fault::Token,
            Self::Status(status) if status.code() == Code::Unavailable => Fault::Unavailable,
            Self::Deadline => Fault::Unavailable,
            Self::Status(_) | Self::NoEndpoints | Self::Token => Fault::Permanent,
        }
    }

    /// Returns whether the cause is an outage that may pass. The call may have been executed.
    pub fn is_transient(&self) -> bool {
        matches!(self.fault(), Fault::Unreachable | Fault::Unavailable)
    }

    /// Returns the gRPC status code that etcd's Go client would report.
    pub fn code(&self) -> Code {
        match self {
            Self::Status(status) => status.code(),
            Self::Connect(_) | Self::NoEndpoints => Code::Unavailable,
            Self::Token => Code::InvalidArgument,
            Self::Deadline => Code::DeadlineExceeded,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use hyper_util::rt::TokioIo;
    use quorate_proto::etcdserverpb as pb;
    use tonic::transport::Endpoint;

    use super::*;
    use crate::grpc::etcdserverpb::kv_client::KvClient;

    #[tokio::test]
    async fn broken_connection_maps_to_unavailable() {
        // Simulate a broken connection. Writes fail because the other end of `writer` is dropped,
        // and reads never complete because the other end of `reader` stays open and idle.
        let (reader, _open) = tokio::io::duplex(1);
        let (writer, _) = tokio::io::duplex(1);
        let mut stream = Some(TokioIo::new(tokio::io::join(reader, writer)));
        let connector = tower::service_fn(move |_| {
            std::future::ready(stream.take().ok_or(io::Error::other("reconnected")))
        });
        let channel = Endpoint::from_static("http://member").connect_with_connector_lazy(connector);
        let mut kv = KvClient::new(channel);
        let call = kv.range(pb::RangeRequest::default()).await;
        let status = normalize_status(call.unwrap_err());
        assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    }
}
