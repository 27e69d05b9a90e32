//! Errors that prevent a member from starting.

use std::path::PathBuf;

use super::bootstrap::BootstrapError;
use crate::auth::AuthOptionsError;

/// The reason why a member failed to start, or stopped after starting.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// A listen address cannot be bound.
    #[error("listen {url}: {source}")]
    Listen {
        /// The listen URL.
        url: String,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// The simulated network has no such listener, as for TLS.
    #[cfg(madsim)]
    #[error("quorate: listening on {0} is not supported")]
    NotOffered(String),
    /// The client TLS configuration is invalid or cannot be loaded.
    #[error("{0}")]
    ClientSecurity(quorate_net::tls::TlsError),
    /// The peer TLS configuration is invalid or cannot be loaded.
    #[error("{0}")]
    PeerSecurity(quorate_net::tls::TlsError),
    /// The data directory cannot be used.
    #[error("data directory {path}: {error}")]
    DataDirectory {
        /// The path of the data directory.
        path: PathBuf,
        /// A description of the problem.
        error: String,
    },
    /// Memory cannot be locked for `--memory-mlock`.
    #[error("{0}")]
    Memory(String),
    /// Distributed tracing cannot be set up.
    #[error("{0}")]
    Tracing(String),
    /// The `--auth-token` options are invalid.
    #[error("--auth-token: {0}")]
    AuthToken(#[from] AuthOptionsError),
    /// The member cannot be recovered from disk or bootstrapped.
    #[error(transparent)]
    Bootstrap(Box<BootstrapError>),
    /// The initial corruption check found that the local data differs from that of the peers.
    #[error("{0}")]
    Inconsistent(String),
    /// The member started, but then stopped with a fatal error.
    #[error("{0}")]
    Stopped(String),
    /// The operating system failed to create a thread or an event queue.
    #[error("cannot create a thread or an event queue: {0}")]
    System(#[from] std::io::Error),
}

impl From<BootstrapError> for StartError {
    fn from(error: BootstrapError) -> Self {
        Self::Bootstrap(Box::new(error))
    }
}
