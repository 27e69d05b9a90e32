//! The error type of an embedded member.

use quorate_core::files::wal::WalError;
use quorate_core::machine::replica::OpenError;
use quorate_core::primitives::disk::{DiskError, DiskErrorKind};
use quorate_core::protocol::interface::StopReason;

use crate::config::Config;
use crate::host::Failure;
use crate::lifecycle::bootstrap::BootstrapError;
use crate::lifecycle::start_error::StartError;

/// The reason why a member did not start, or has stopped.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
    /// Whether the member failed before it could run.
    pub(crate) is_at_start: bool,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A setting is unknown or invalid, or names a certificate or key that cannot be loaded.
    Config,
    /// A listen address cannot be bound.
    Listen,
    /// The data directory cannot be used, for example because another member has locked it.
    DataDirectory,
    /// The disk has no space for the WAL. Free some space, and start the member again.
    DiskFull,
    /// A WAL operation failed for another reason. Check the disk before starting the member again.
    Wal,
    /// The member's data is damaged or missing. See [`auto_rejoin`](super::Builder::auto_rejoin).
    Damaged,
    /// The member was removed from its cluster.
    Removed,
    /// One of the member's threads panicked, which is a bug in Quorate.
    Panic,
    /// The member has been shut down.
    Stopped,
    /// Any other error. The message has the details.
    Other,
}

impl Error {
    /// Returns the category of this error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(super) fn new(kind: ErrorKind, message: impl ToString) -> Self {
        Self {
            kind,
            message: message.to_string(),
            is_at_start: false,
        }
    }

    pub(super) fn from_stop(reason: &StopReason) -> Self {
        let kind = match reason {
            StopReason::Removed => ErrorKind::Removed,
            StopReason::LostState(_) if reason.damage().is_some() => ErrorKind::Damaged,
            StopReason::LostState(_)
            | StopReason::PartialRestore
            | StopReason::CannotApply(_)
            | StopReason::V2Data(_) => ErrorKind::Other,
        };
        Self::new(kind, reason)
    }

    pub(super) fn from_failure(failure: &Failure) -> Self {
        let kind = match failure {
            Failure::Wal(error) => wal_kind(error),
            Failure::Panic { .. } => ErrorKind::Panic,
        };
        Self::new(kind, failure)
    }

    pub(super) fn from_start(error: &StartError, config: &Config) -> Self {
        let mut message = error.to_string();
        if let StartError::Bootstrap(error) = error
            && let BootstrapError::Open(failure) = &**error
            && let Some(cause) = failure.damage()
        {
            let directory = config.data_dir.display();
            message = format!("data directory {directory}: {}", cause.with_remedy());
        }
        let kind = match error {
            StartError::Inconsistent(_) => ErrorKind::Damaged,
            StartError::Listen { .. } => ErrorKind::Listen,
            StartError::DataDirectory { .. } => ErrorKind::DataDirectory,
            StartError::Bootstrap(error) => bootstrap_kind(error),
            StartError::ClientSecurity(_)
            | StartError::PeerSecurity(_)
            | StartError::Memory(_)
            | StartError::Tracing(_)
            | StartError::AuthToken(_) => ErrorKind::Config,
            StartError::Stopped(_) | StartError::System(_) => ErrorKind::Other,
        };
        Self {
            kind,
            message,
            is_at_start: !matches!(error, StartError::Stopped(_)),
        }
    }
}

fn bootstrap_kind(error: &BootstrapError) -> ErrorKind {
    match error {
        BootstrapError::Config(_) => ErrorKind::Config,
        BootstrapError::Open(failure) if failure.damage().is_some() => ErrorKind::Damaged,
        BootstrapError::AlreadyBootstrapped(_)
        | BootstrapError::Condemned(_)
        | BootstrapError::Log(WalError::Damaged(_)) => ErrorKind::Damaged,
        BootstrapError::Log(error) | BootstrapError::Open(OpenError::Log(error)) => wal_kind(error),
        BootstrapError::Disk(error) | BootstrapError::Open(OpenError::Disk(error)) => {
            full_or(error, ErrorKind::DataDirectory)
        }
        _ => ErrorKind::Other,
    }
}

fn wal_kind(error: &WalError) -> ErrorKind {
    match error {
        WalError::Disk(error) => full_or(error, ErrorKind::Wal),
        _ => ErrorKind::Wal,
    }
}

fn full_or(error: &DiskError, otherwise: ErrorKind) -> ErrorKind {
    match error.kind {
        DiskErrorKind::Full => ErrorKind::DiskFull,
        _ => otherwise,
    }
}
