//! Chooses the storage version of a checkpoint. The formats of 3.5 to 3.7 are identical, but etcd
//! refuses a file whose version is newer than its own.

use super::State;
use crate::files::checkpoint::Contents;
use crate::primitives::types::Term;
use crate::state::member::version::{MajorMinor, major_minor};

/// etcd infers this version for a file that has a term, but stores no version.
const UNSTORED: MajorMinor = (3, 5);

/// The version to write until the cluster has decided on one, so that etcd 3.6 can still start.
/// With [`UNSTORED`], recovery would distrust the file's membership.
const UNDECIDED: MajorMinor = (3, 6);

impl State {
    /// Returns the storage version that the cluster version calls for, once that is decided.
    pub(crate) fn wanted_storage_version(&self) -> Option<MajorMinor> {
        match major_minor(self.cluster_version.as_deref()?)? {
            // A leader sets this version while it does not know those of its peers.
            (3, 0) => None,
            version => Some(version.max(UNSTORED)),
        }
    }

    pub(crate) fn storage_version_to_write(&self) -> MajorMinor {
        self.wanted_storage_version().unwrap_or(UNDECIDED)
    }
}

/// Returns the value of [`Contents::storage_version`] for `version`.
pub(super) fn encode(version: MajorMinor) -> Option<String> {
    let (major, minor) = version;
    (version > UNSTORED).then(|| format!("{major}.{minor}.0"))
}

/// Returns the version that etcd detects for a file.
pub(super) fn decode(contents: &Contents) -> Option<MajorMinor> {
    match &contents.storage_version {
        Some(version) => major_minor(version),
        None => (contents.term != Term(0)).then_some(UNSTORED),
    }
}
