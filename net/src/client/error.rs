//! Client errors, and the rules for which of them are retryable.

use std::error::Error as _;

use tonic::{Code, Status};

use super::endpoint::EndpointError;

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
/// transport errors as `Unknown`, for example when a TLS server restarts between two calls.
pub(super) fn normalize_status(status: Status) -> Status {
    let source = status.source();
    let is_broken = source.is_some_and(|source| source.is::<tonic::transport::Error>());
    if is_broken && status.code() == Code::Unknown {
        return Status::unavailable(status.message());
    }
    status
}

impl ClientError {
    /// Returns whether the call that failed with this error may be retried.
    pub(super) fn is_retryable(&self, is_idempotent: bool) -> bool {
        match self {
            Self::Connect(_) => true,
            Self::Status(status) => is_idempotent && status.code() == Code::Unavailable,
            Self::NoEndpoints | Self::Token | Self::Deadline => false,
        }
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

    #[test]
    fn possibly_executed_write_is_not_retryable() {
        let status = |code| ClientError::Status(Box::new(Status::new(code, "")));
        assert!(!status(Code::Unavailable).is_retryable(false));
        assert!(status(Code::Unavailable).is_retryable(true));
        assert!(
            !status(Code::Unknown).is_retryable(true),
            "only Unavailable is retried"
        );
        assert!(!ClientError::Deadline.is_retryable(true));
    }
}
