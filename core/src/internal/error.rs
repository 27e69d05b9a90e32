//! The errors on which a driver or the node itself acts.

use crate::error::{Code, RequestError};
use crate::repair::{Cause, FileDamage, REMEDY};
use crate::replica::OpenError;

/// Why a request to the node or a read of the store failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoreError {
    /// An error that etcd returns in the same case.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The request needs a value that is damaged on this member. It had no effect, and can succeed
    /// on another member or after the repair. The key is omitted, because it may be secret.
    #[error("quorate: this member cannot read a value: {0}")]
    DamagedValue(Box<FileDamage>),
}

impl CoreError {
    /// The gRPC code that clients see.
    pub fn code(&self) -> Code {
        match self {
            Self::Request(error) => error.code(),
            Self::DamagedValue(_) => Code::Unavailable,
        }
    }

    /// Keeps only what a client sees. This is no `From`, so that `?` cannot lose the cause.
    pub fn into_client_error(self) -> RequestError {
        match self {
            Self::Request(error) => error,
            Self::DamagedValue(_) => RequestError::Other(self.to_string().into()),
        }
    }
}

/// Why a member cannot start from its data directory.
#[derive(Debug, thiserror::Error)]
pub enum OpenFailure {
    /// Each file is intact, but together they lack entries. The text describes the gap.
    #[error("the WAL and snap/db are inconsistent: {0}. {REMEDY}")]
    MissingEntries(String),
    /// A file cannot be read or used.
    #[error(transparent)]
    Unusable(OpenError),
}

impl<E: Into<OpenError>> From<E> for OpenFailure {
    fn from(error: E) -> Self {
        Self::Unusable(error.into())
    }
}

impl OpenFailure {
    /// Whether a disk operation failed, as opposed to the data being invalid.
    pub fn is_disk_error(&self) -> bool {
        matches!(self, Self::Unusable(error) if error.is_disk_error())
    }

    /// Returns the reason to rejoin, if the member's own data is damaged or missing. Data that only
    /// this version cannot use does not count, because a copy from the peers would not help.
    pub fn damage(&self) -> Option<Cause> {
        let is_damage = match self {
            Self::MissingEntries(_) => true,
            Self::Unusable(error) => error.is_file_damage(),
        };
        is_damage.then(|| Cause::of_damage(self))
    }
}
