//! Client errors, which tell a write that was not applied from one whose outcome is unknown.

use std::str::Utf8Error;

use tonic::{Code, Status};

/// A learner's rejection. Its status code differs between etcd versions.
pub(crate) const NOT_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";
/// The status code of this rejection also varies.
pub(crate) const OVERLOADED: &str = "etcdserver: too many requests";
pub(crate) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// The result of a client call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Error from a client call. **Every variant except [`Error::OutcomeUnknown`] means that the
/// request was not applied and never will be.**
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A write was sent, and then failed for the enclosed reason. It may have been applied, and may
    /// still be applied later. Send it again only if a duplicate is harmless.
    #[error("the write may or may not be applied: {0}")]
    OutcomeUnknown(Box<Error>),
    /// An endpoint, a token or a TLS setting is invalid.
    #[error("invalid arguments: {0}")]
    InvalidArgs(String),
    /// No member could be reached.
    #[error("failed to connect to {endpoint}: {reason}")]
    Unreachable {
        /// The last endpoint that was tried.
        endpoint: String,
        /// The cause of the failure.
        reason: String,
    },
    /// The TLS handshake failed on every endpoint, for example because one side does not trust the
    /// other's certificate. Retrying does not help until the certificates or settings change.
    #[error("failed to connect to {endpoint}: {reason}")]
    #[non_exhaustive]
    Tls {
        /// The last endpoint that was tried.
        endpoint: String,
        /// The cause of the failure.
        reason: String,
    },
    /// The member returned an error, or the connection broke.
    #[error("{}", .0.message())]
    GRpcStatus(#[from] Status),
    /// The call timed out.
    #[error("context deadline exceeded")]
    Timeout,
    /// The member canceled a watch, or the watch stream has ended.
    #[error("{0}")]
    WatchError(String),
    /// A watch cannot resume, because the cluster has another ID or has gone back to an earlier
    /// revision. Read the keys again, and start a new watch.
    #[error("the watch cannot resume, because the cluster was restored or replaced")]
    Restored,
    /// The lease does not exist, or its keep-alive stream has been dropped.
    #[error("{0}")]
    LeaseKeepAliveError(String),
    /// A session, lock or leadership was lost. Its keys may remain until its lease expires.
    #[error("session expired: {0}")]
    SessionLost(#[from] Loss),
    /// A key or value is not UTF-8.
    #[error(transparent)]
    Utf8Error(#[from] Utf8Error),
}

impl Error {
    /// Returns whether the request may have been applied, or may still be applied.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::OutcomeUnknown(_))
    }

    /// Returns whether the cause is an outage or overload that may pass. Before retrying a write,
    /// also check [`Self::is_outcome_unknown`].
    pub fn is_transient(&self) -> bool {
        match self {
            Self::OutcomeUnknown(cause) => cause.is_transient(),
            Self::Unreachable { .. } | Self::Timeout => true,
            Self::GRpcStatus(status) if status.message() == OVERLOADED => true,
            Self::GRpcStatus(status) => {
                status.code() == Code::Unavailable && status.message() != NOT_FOR_LEARNER
            }
            _ => false,
        }
    }

    /// Returns whether the requested revision has been compacted.
    pub fn is_compacted(&self) -> bool {
        matches!(self, Self::GRpcStatus(status) if status.message() == COMPACTED)
    }

    /// Returns the gRPC status code that describes the cause.
    pub fn code(&self) -> Code {
        match self {
            Self::OutcomeUnknown(cause) => cause.code(),
            Self::GRpcStatus(status) => status.code(),
            Self::Unreachable { .. } | Self::Tls { .. } => Code::Unavailable,
            Self::Timeout => Code::DeadlineExceeded,
            Self::InvalidArgs(_) | Self::Utf8Error(_) => Code::InvalidArgument,
            Self::WatchError(_)
            | Self::Restored
            | Self::LeaseKeepAliveError(_)
            | Self::SessionLost(_) => Code::Aborted,
        }
    }

    /// Marks the error of an operation that may have written before it failed.
    pub(crate) fn into_outcome_unknown(self) -> Self {
        match self {
            Self::OutcomeUnknown(_) => self,
            cause => Self::OutcomeUnknown(Box::new(cause)),
        }
    }
}

/// The reason why a session, lock or leadership was lost.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Loss {
    /// The cluster no longer has the lease.
    #[error("its lease expired or was revoked")]
    LeaseGone,
    /// No renewal succeeded in time, so the lease is about to expire or has expired.
    #[error("its lease could not be renewed in time ({0})")]
    NotRenewed(Box<Error>),
    /// The key that represents the lock or the candidate no longer exists.
    #[error("its key was deleted")]
    KeyDeleted,
}
