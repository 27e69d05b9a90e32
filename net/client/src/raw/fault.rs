//! Classifies errors for the retry policy, and decides whether a failed write may be applied.

use std::error::Error as _;

use quorate_proto::errors;
use tonic::{Code, Status};

use super::login::token_fault;
use super::policy::Fault;
use crate::error::Error;
use crate::transport::Endpoint;

/// Maps every transport error to `Unavailable`, as Go's gRPC client does. tonic reports some
/// transport errors with other codes, for example when a server exits during a response.
pub fn normalize_status(status: Status) -> Status {
    let is_vague = matches!(
        status.code(),
        Code::Unknown | Code::Internal | Code::Cancelled
    );
    // A status that a member sent has no source.
    if is_vague && status.source().is_some() {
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

impl Error {
    pub(super) fn fault(&self) -> Fault {
        match self {
            Self::Unreachable { .. } => Fault::Unreachable,
            Self::Tls { .. } => Fault::Tls,
            // The codes of these rejections differ between etcd versions.
            Self::GRpcStatus(status) if status.message() == errors::NOT_SUPPORTED_FOR_LEARNER => {
                Fault::Learner
            }
            Self::GRpcStatus(status) if let Some(fault) = token_fault(status.message()) => fault,
            // An immediate retry would only add to the load.
            Self::GRpcStatus(status) if status.message() == errors::TOO_MANY_REQUESTS => {
                Fault::Permanent
            }
            Self::GRpcStatus(status)
                if self.is_transient() && status.message().starts_with(errors::TIMEOUT) =>
            {
                Fault::TimedOut
            }
            _ if self.is_transient() => Fault::Unavailable,
            _ => Fault::Permanent,
        }
    }

    /// Returns whether opening a stream again may fix the error. Members and proxies also report
    /// some passing failures with codes that have no specific meaning.
    pub(super) fn is_recoverable(&self) -> bool {
        let is_vague = matches!(
            self.code(),
            Code::Internal | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded
        );
        is_vague || self.is_transient()
    }

    /// Converts the error of a write that was sent. The outcome is unknown unless the error proves
    /// that the write was rejected.
    pub(super) fn after_write(self) -> Self {
        match (self.fault(), &self) {
            (Fault::Unreachable | Fault::Tls | Fault::Learner, _) => self,
            (Fault::Token | Fault::OutdatedToken, _) => self,
            (_, Self::GRpcStatus(status)) if is_rejection(status) => self,
            _ => Self::OutcomeUnknown(Box::new(self)),
        }
    }
}

/// The code alone is not enough. tonic reports an oversized response as `OutOfRange`, and etcd can
/// apply a write and then report "database space exceeded".
fn is_rejection(status: &Status) -> bool {
    let message = status.message();
    match status.code() {
        Code::InvalidArgument
        | Code::NotFound
        | Code::FailedPrecondition
        | Code::PermissionDenied
        | Code::OutOfRange => message.starts_with(errors::PREFIX),
        _ => matches!(
            message,
            errors::TOO_MANY_REQUESTS | errors::ELECTION_NOT_LEADER
        ),
    }
}
