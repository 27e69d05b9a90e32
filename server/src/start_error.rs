//! Why a member cannot start.

use std::path::PathBuf;

use crate::auth::AuthOptionsError;
use crate::bootstrap::BootstrapError;

/// Why a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An address cannot be had.
    #[error("listen {url}: {source}")]
    Listen {
        /// The URL.
        url: String,
        /// The system's words.
        source: std::io::Error,
    },
    /// A listener of a kind that is not there yet.
    #[error("quorate: listening on {0} is not supported")]
    NotOffered(String),
    /// Clients cannot be recognised as it is asked for.
    #[cfg(not(madsim))]
    #[error("{0}")]
    ClientSecurity(quorate_net::tls::TlsError),
    /// Peers cannot be recognised as it is asked for.
    #[cfg(not(madsim))]
    #[error("{0}")]
    PeerSecurity(quorate_net::tls::TlsError),
    /// The data directory cannot be used.
    #[error("data directory {path}: {error}")]
    DataDirectory {
        /// The directory.
        path: PathBuf,
        /// What is wrong.
        error: String,
    },
    /// Memory cannot be kept from being swapped out.
    #[error("{0}")]
    Memory(String),
    /// Traces cannot be sent.
    #[error("{0}")]
    Tracing(String),
    /// The tokens that were asked for cannot be made.
    #[error("--auth-token: {0}")]
    AuthToken(#[from] AuthOptionsError),
    /// The disk holds no member that could start.
    #[error(transparent)]
    Bootstrap(Box<BootstrapError>),
    /// What the disk holds differs from what the other members have.
    #[error("{0}")]
    Inconsistent(String),
    /// The member cannot go on, though it had started.
    #[error("{0}")]
    Stopped(String),
    /// The system gives no more threads or event queues.
    #[error("cannot create a thread or an event queue: {0}")]
    System(#[from] std::io::Error),
}

impl From<BootstrapError> for StartError {
    fn from(error: BootstrapError) -> Self {
        Self::Bootstrap(Box::new(error))
    }
}
