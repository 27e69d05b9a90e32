//! The error type that can grow beyond etcd's table.

use super::{Code, RequestError};
use crate::primitives::repair::FileDamage;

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
    /// A write timed out while it waited for a leader. It can never be applied.
    #[error("{}", RequestError::Timeout)]
    NotProposed,
}

impl CoreError {
    /// The gRPC code that clients see.
    pub fn code(&self) -> Code {
        match self {
            Self::Request(error) => error.code(),
            Self::DamagedValue(_) | Self::NotProposed => Code::Unavailable,
        }
    }

    /// Converts to the error that clients see. A `From` impl would let `?` drop the typed cause.
    pub fn into_client_error(self) -> RequestError {
        match self {
            Self::Request(error) => error,
            Self::NotProposed => RequestError::Timeout,
            Self::DamagedValue(_) => RequestError::Other(self.to_string().into()),
        }
    }
}
