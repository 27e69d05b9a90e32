//! The modules that a failure report can name.

use std::fmt;

/// A module in one of the core's layers, and optionally the file in it that is most likely involved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Module {
    pub(super) path: &'static str,
    file: Option<&'static str>,
}

const fn module(path: &'static str) -> Module {
    Module { path, file: None }
}

pub(crate) const APPLY: Module = module("core/src/state/apply");
pub(crate) const AUTH: Module = module("core/src/state/auth");
pub(crate) const BACKUP: Module = module("server/backup/src");
pub(crate) const CHECKPOINT: Module = module("core/src/files/checkpoint");
pub(crate) const CONSENSUS: Module = module("core/src/protocol/consensus");
pub(crate) const CORRUPTION: Module = module("core/src/decisions/corruption.rs");
pub(crate) const LEASE: Module = module("core/src/store/lease");
pub(crate) const MEMBER: Module = module("core/src/state/member");
pub(crate) const MVCC: Module = module("core/src/store/mvcc");
pub(crate) const NODE: Module = module("core/src/machine/node");
pub(crate) const OFFLINE: Module = module("core/src/maintenance/offline");
pub(crate) const POLICY: Module = module("core/src/decisions/policy");
pub(crate) const REJOIN: Module = module("core/src/maintenance/repair/rejoin");
pub(crate) const REPLICA: Module = module("core/src/machine/replica");
pub(crate) const REQUEST: Module = module("core/src/store/request");
pub(crate) const REQUEST_IDS: Module = module("core/src/primitives/request_ids.rs");
pub(crate) const WAL: Module = module("core/src/files/wal");
pub(crate) const WATCH: Module = module("core/src/store/watch");

#[rustfmt::skip]
const ALL: [Module; 18] = [
    APPLY, AUTH, CHECKPOINT, CONSENSUS, CORRUPTION, LEASE, MEMBER, MVCC, NODE, OFFLINE, POLICY,
    REJOIN, REPLICA, REQUEST, REQUEST_IDS, WAL, WATCH, BACKUP,
];

// Every feature has a part in the node, and some have a distinct part in another module.
pub(crate) const APPLY_RECONCILE: Module = APPLY.at("reconcile.rs");
pub(crate) const APPLY_RESTORE: Module = APPLY.at("restore.rs");
pub(crate) const BACKUP_WRITER: Module = BACKUP.at("writer");
pub(crate) const NODE_ANNOUNCER: Module = NODE.at("announcer.rs");
pub(crate) const NODE_APPLYING: Module = NODE.at("applying.rs");
pub(crate) const NODE_BATCHING: Module = NODE.at("batching.rs");
pub(crate) const NODE_CHECKPOINTS: Module = NODE.at("checkpoints.rs");
pub(crate) const NODE_CORRUPTION: Module = NODE.at("repair/corruption.rs");
pub(crate) const NODE_FORCE_NEW_CLUSTER: Module = NODE.at("force_new_cluster.rs");
pub(crate) const NODE_LEADERSHIP: Module = NODE.at("leadership.rs");
pub(crate) const NODE_LEASES: Module = NODE.at("leases.rs");
pub(crate) const NODE_LIFECYCLE: Module = NODE.at("lifecycle.rs");
pub(crate) const NODE_MEMBERSHIP: Module = NODE.at("membership.rs");
pub(crate) const NODE_POLICIES: Module = NODE.at("policies.rs");
pub(crate) const NODE_PROPOSALS: Module = NODE.at("proposals.rs");
pub(crate) const NODE_QUERIES: Module = NODE.at("queries.rs");
pub(crate) const NODE_READS: Module = NODE.at("reads.rs");
pub(crate) const NODE_RECOVER: Module = NODE.at("recover.rs");
pub(crate) const NODE_REPLACEMENT: Module = NODE.at("repair/replacement.rs");
pub(crate) const NODE_SNAPSHOTS: Module = NODE.at("snapshots.rs");
pub(crate) const NODE_UPKEEP: Module = NODE.at("upkeep.rs");
pub(crate) const REPLICA_OFFLOAD: Module = REPLICA.at("offload");

impl Module {
    /// A report names at most this many modules. A longer list would not narrow the search.
    pub const NAMED_MAX: usize = 3;

    const fn at(self, file: &'static str) -> Self {
        Self {
            file: Some(file),
            ..self
        }
    }

    /// Returns the module that contains `file`, a path relative to the repository's root.
    pub(crate) fn of_file(file: &str) -> Option<Self> {
        ALL.into_iter().find(|module| module.contains(file))
    }

    /// The module's name, such as `wal`.
    pub fn name(self) -> &'static str {
        let in_layer = self
            .path
            .strip_prefix("core/src/")
            .and_then(|it| it.rsplit_once('/'));
        let name = in_layer.map_or(self.path, |(_, name)| name);
        name.trim_end_matches(".rs")
    }

    /// The most specific path that is known, relative to the repository's root.
    pub fn path(self) -> String {
        match self.file {
            Some(file) => format!("{}/{file}", self.path),
            None => self.path.to_owned(),
        }
    }

    /// Returns whether `file`, a path relative to the repository's root, is in this module. The path
    /// may end in a line number.
    pub fn contains(self, file: &str) -> bool {
        let rest = file.strip_prefix(self.path);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', ':']))
    }
}

/// Prints the module, as in "core/src/machine/node (leases.rs)".
impl fmt::Display for Module {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.file {
            Some(file) => write!(f, "{} ({file})", self.path),
            None => f.write_str(self.path),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_belongs_to_its_module() {
        assert_eq!(
            Module::of_file("core/src/machine/node/leases.rs:1:2"),
            Some(NODE)
        );
        let ids = Module::of_file("core/src/primitives/request_ids.rs:1:2");
        assert_eq!(ids.map(Module::name), Some("request_ids"));
        assert_eq!(Module::of_file("sim/src/engine/run.rs"), None);
    }
}
