//! What a call can end with.

use std::error::Error as _;

use tonic::{Code, Status};

use super::endpoint::EndpointError;

/// Why a call has no answer.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// There is no endpoint to ask.
    #[error("no endpoints")]
    NoEndpoints,
    /// The token has characters that a header cannot carry.
    #[error("the token is not printable ASCII")]
    Token,
    /// No connection: nothing was sent.
    #[error(transparent)]
    Connect(EndpointError),
    /// The server's answer, or the end of the connection. The call may have been carried out.
    #[error("{}", .0.message())]
    Status(Box<Status>),
    /// The time was over. The call may have been carried out.
    #[error("context deadline exceeded")]
    Deadline,
}

impl From<Status> for ClientError {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// A connection that breaks is `Unavailable` to Go's clients, however it breaks. tonic has `Unknown` for some ways, such as
/// a server that restarts between two calls by TLS.
pub(super) fn normalize_status(status: Status) -> Status {
    let source = status.source();
    let is_broken = source.is_some_and(|source| source.is::<tonic::transport::Error>());
    if is_broken && status.code() == Code::Unknown {
        return Status::unavailable(status.message());
    }
    status
}

impl ClientError {
    /// Whether the same call may be sent again.
    pub(super) fn is_retryable(&self, is_idempotent: bool) -> bool {
        match self {
            Self::Connect(_) => true,
            Self::Status(status) => is_idempotent && status.code() == Code::Unavailable,
            Self::NoEndpoints | Self::Token | Self::Deadline => false,
        }
    }

    /// The gRPC code, as Go's client would have it.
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
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use hyper_util::rt::TokioIo;
    use quorate_proto::etcdserverpb as pb;
    use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
    use tonic::transport::Endpoint;

    use super::*;
    use crate::grpc::etcdserverpb::kv_client::KvClient;

    /// A connection whose other end is gone, which only a write notices.
    struct BrokenStream;

    impl AsyncRead for BrokenStream {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncWrite for BrokenStream {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &[u8],
        ) -> Poll<io::Result<usize>> {
            Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn broken_connection_maps_to_unavailable() {
        let connector = tower::service_fn(async |_| Ok::<_, io::Error>(TokioIo::new(BrokenStream)));
        let channel = Endpoint::from_static("http://member").connect_with_connector_lazy(connector);
        let mut kv = KvClient::new(channel);
        let call = kv.range(pb::RangeRequest::default()).await;
        let status = normalize_status(call.expect_err("nobody is there"));
        assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    }

    #[test]
    fn possibly_executed_write_is_not_retryable() {
        let status = |code| ClientError::Status(Box::new(Status::new(code, "")));
        assert!(!status(Code::Unavailable).is_retryable(false));
        assert!(status(Code::Unavailable).is_retryable(true));
        assert!(
            !status(Code::Unknown).is_retryable(true),
            "an answer is an answer"
        );
        assert!(!ClientError::Deadline.is_retryable(true));
    }
}
