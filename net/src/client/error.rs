//! The adapter's error type.

use quorate_client::Error;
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

impl From<Error> for ClientError {
    fn from(error: Error) -> Self {
        match error {
            Error::OutcomeUnknown(cause) => Self::from(*cause),
            Error::Unreachable { endpoint, reason } => {
                Self::Connect(EndpointError::Unreachable { endpoint, reason })
            }
            Error::GRpcStatus(status) => status.into(),
            Error::Timeout => Self::Deadline,
            // The adapter validates all other arguments itself.
            Error::InvalidArgs(_) => Self::Token,
            other => Status::new(other.code(), other.to_string()).into(),
        }
    }
}

impl ClientError {
    /// Returns whether the cause is an outage that may pass. The call may have been executed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Status(status) => {
                status.code() == Code::Unavailable
                    && Error::from(Status::clone(status)).is_transient()
            }
            Self::Connect(_) | Self::Deadline => true,
            Self::NoEndpoints | Self::Token => false,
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
        let status = quorate_client::raw::normalize_status(call.unwrap_err());
        assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    }
}
