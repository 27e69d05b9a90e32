//! WAL error types.

use crate::primitives::disk::DiskError;
use crate::primitives::repair::{DamagedData, FileDamage, REMEDY};
use crate::primitives::types::Index;

/// An error from opening, reading or writing the WAL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    /// A disk operation failed. After a failed write or sync, the state of the file is unknown.
    #[error("write-ahead log: {0}")]
    Disk(#[from] DiskError),
    /// The directory contains no WAL segment.
    #[error("write-ahead log: no segment in {0}")]
    Absent(String),
    /// The WAL is corrupt.
    #[error("write-ahead log: {0}")]
    Damaged(Damage),
}

impl WalError {
    /// Describes this error in the closed segment `path` as damage to repair. `next_first` is the
    /// first index of the next segment.
    pub(crate) fn to_file_damage(&self, path: &str, next_first: Index) -> FileDamage {
        let (offset, problem) = match self {
            Self::Damaged(it) => (
                Some(it.offset),
                format!("expected {}, found {}", it.expected, it.found),
            ),
            other => (None, other.to_string()),
        };
        FileDamage {
            path: path.to_owned(),
            offset,
            problem,
            data: DamagedData::Segment(next_first),
        }
    }
}

/// The location and description of WAL corruption.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{path} is damaged at offset {offset}: expected {expected}, found {found}. This is not a torn \
     write from a power loss. Acknowledged entries may be missing, so the member will not start. \
     No file was modified. {REMEDY}"
)]
pub struct Damage {
    /// The path of the corrupt segment.
    pub path: String,
    /// The byte offset of the invalid frame.
    pub offset: u64,
    /// A description of the expected data.
    pub expected: String,
    /// A description of the data that was found.
    pub found: String,
}
