//! Client errors, which tell a write that was not applied from one whose outcome is unknown.

use std::str::Utf8Error;

use quorate_proto::errors;
use tonic::{Code, Status};

/// The text of the [`Error::LeaseKeepAliveError`] for a missing lease, as in `etcd-client`.
pub(crate) const NO_LEASE_TO_RENEW: &str = "lease not found";

/// The result of a client call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Error from a client call. **Every variant except [`Error::OutcomeUnknown`] means that the
/// request was not applied and never will be.**
///
/// The `is_*` methods identify common causes, so there is no need to compare messages. A cause does
/// not imply that a write was rejected: check [`Error::is_outcome_unknown`] for that.
///
/// # Examples
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
/// use quorate_client::PutOptions;
///
/// # let lease = 1;
/// let options = PutOptions::new().with_lease(lease);
/// match client.put("/workers/a", "up", Some(options)).await {
///     Ok(_) => println!("registered"),
///     Err(error) if error.is_lease_not_found() => println!("grant a new lease"),
///     Err(error) if error.is_outcome_unknown() => println!("the put may still be applied"),
///     Err(error) if error.is_transient() => println!("not applied; retry after a delay"),
///     Err(error) => return Err(error),
/// }
/// # Ok(()) }
/// ```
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
            Self::GRpcStatus(status) if status.message() == errors::TOO_MANY_REQUESTS => true,
            Self::GRpcStatus(status) => {
                status.code() == Code::Unavailable
                    && status.message() != errors::NOT_SUPPORTED_FOR_LEARNER
            }
            _ => false,
        }
    }

    /// Returns whether the requested revision has been compacted.
    pub fn is_compacted(&self) -> bool {
        matches!(self, Self::GRpcStatus(status) if status.message() == errors::COMPACTED)
    }

    /// Returns whether the requested revision does not exist yet.
    pub fn is_future_revision(&self) -> bool {
        self.has_message(errors::FUTURE_REV)
    }

    /// Returns whether a lease has expired, was revoked or never existed.
    pub fn is_lease_not_found(&self) -> bool {
        match self {
            Self::SessionLost(Loss::LeaseGone) => true,
            Self::LeaseKeepAliveError(reason) => reason == NO_LEASE_TO_RENEW,
            _ => self.has_message(errors::LEASE_NOT_FOUND),
        }
    }

    /// Returns whether the member reported that it has no Raft leader.
    ///
    /// Most calls wait for a leader, and fail with [`Error::Timeout`] if none is elected. Use
    /// [`Self::is_transient`] to decide whether to retry.
    pub fn is_no_leader(&self) -> bool {
        self.has_message(errors::NO_LEADER)
    }

    /// Returns whether [`Client::leader`](crate::Client::leader) found no candidate.
    pub fn is_no_election_leader(&self) -> bool {
        self.has_message(errors::ELECTION_NO_LEADER)
    }

    /// Returns whether the caller of [`Client::proclaim`](crate::Client::proclaim) does not lead
    /// the election.
    pub fn is_not_election_leader(&self) -> bool {
        self.has_message(errors::ELECTION_NOT_LEADER)
    }

    /// Returns whether a quota or the member's memory is exhausted, or a NOSPACE alarm is active.
    ///
    /// etcd can apply a write and then report this error, so the outcome is unknown.
    pub fn is_no_space(&self) -> bool {
        self.has_message(errors::NO_SPACE)
    }

    /// Returns whether the member rejected the request to shed load. Retry after a delay.
    pub fn is_overloaded(&self) -> bool {
        self.has_message(errors::TOO_MANY_REQUESTS)
    }

    /// Returns whether the user's roles do not allow the request.
    pub fn is_permission_denied(&self) -> bool {
        self.has_message(errors::PERMISSION_DENIED)
    }

    /// Returns whether a login failed because the user name or the password is wrong.
    pub fn is_auth_failed(&self) -> bool {
        self.has_message(errors::AUTH_FAILED)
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

    /// etcd's protocol identifies an error only by its message. Many errors share a code, and the
    /// Lock and Election services replace every code with `Unknown`.
    fn has_message(&self, message: &str) -> bool {
        match self {
            Self::OutcomeUnknown(cause) => cause.has_message(message),
            Self::GRpcStatus(status) => status.message() == message,
            // The reason for canceling a watch starts with the status code.
            Self::WatchError(reason) => reason.ends_with(message),
            _ => false,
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
