//! Reports of damaged files.

use std::fmt;

use crate::primitives::types::{Index, Revision, Term};

/// The operator's remedy for a member that has lost state. It ends every such error message.
pub const REMEDY: &str = "If the other members have a quorum, start this member with \
    --auto-rejoin, or run `quoratectl member remove` and add it again with an empty data \
    directory. Otherwise, run `quorateutl recover` on a member whose data is intact, or restore a \
    backup";

/// The error for a restored member whose peers still run the old cluster under the same IDs.
pub const PARTIAL_RESTORE: &str = "this member was restored from a snapshot, but its peers have \
    already run with it, and would undo the restore. Stop and restore all members before you start \
    any, or restore with a new --initial-cluster-token. To replace only this member, empty its data \
    directory and start it with --auto-rejoin";

/// Only a restore creates data without an election. Data beyond the `last` entry is a leader's
/// snapshot instead, whose WAL record was lost.
pub(crate) fn is_restored(last: (Index, Term), applied: Index, revision: Revision) -> bool {
    last.1 == Term(1) && revision.0 > 1 && applied <= last.0
}

/// Damage in one of a member's files.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileDamage {
    /// The path of the file.
    pub path: String,
    /// The offset of the damaged byte, or of the record or value that contains it, if known.
    pub offset: Option<u64>,
    /// A description of the damage.
    pub problem: String,
    /// The data that is affected.
    pub data: DamagedData,
}

/// The data that a [`FileDamage`] affects, which determines the repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DamagedData {
    /// The checkpoint. Any new checkpoint replaces it.
    Checkpoint,
    /// A closed WAL segment. A checkpoint at or after the given index lets it be purged.
    Segment(Index),
    /// A value that the store reads from the file. There is no copy in memory, so the node fetches
    /// one from a peer.
    Value,
}

impl FileDamage {
    pub(crate) fn missing(path: &str, data: DamagedData) -> Self {
        Self {
            path: path.to_owned(),
            offset: None,
            problem: "the file has been deleted".to_owned(),
            data,
        }
    }

    /// Returns the message for damage that local repair cannot fix.
    pub fn with_remedy(&self) -> String {
        format!("{self}. {REMEDY}")
    }
}

impl fmt::Display for FileDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is damaged", self.path)?;
        if let Some(offset) = self.offset {
            write!(f, " at offset {offset}")?;
        }
        write!(f, ": {}", self.problem)
    }
}
