//! The modules that a failure report can name, and their source files.

use std::fmt;

const CORE: &str = "core/src/";

/// A directory of the core, together with the files elsewhere that do the same job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Module {
    name: &'static str,
    paths: &'static [&'static str],
}

const fn module(name: &'static str, paths: &'static [&'static str]) -> Module {
    Module { name, paths }
}

pub(crate) const APPLY: Module = module(
    "apply",
    &[
        "core/src/apply",
        "core/src/node/applying.rs",
        "core/src/node/backlog.rs",
    ],
);
pub(crate) const AUTH: Module = module("auth", &["core/src/auth"]);
pub(crate) const BACKUP: Module = module("backup", &["lib/backup"]);
pub(crate) const CHECKPOINT: Module = module(
    "checkpoint",
    &[
        "core/src/checkpoint",
        "core/src/node/checkpoints.rs",
        "core/src/node/snapshots.rs",
        "core/src/apply/restore.rs",
    ],
);
pub(crate) const CONSENSUS: Module = module(
    "consensus",
    &["core/src/consensus", "core/src/node/leadership.rs"],
);
pub(crate) const CORRUPTION: Module = module(
    "corruption",
    &["core/src/corruption.rs", "core/src/node/corruption.rs"],
);
pub(crate) const LEASE: Module = module(
    "lease",
    &[
        "core/src/lease",
        "core/src/node/leases.rs",
        "core/src/node/queries.rs",
    ],
);
pub(crate) const MEMBER: Module = module(
    "member",
    &[
        "core/src/member",
        "core/src/node/membership.rs",
        "core/src/node/announcer.rs",
    ],
);
pub(crate) const MVCC: Module = module("mvcc", &["core/src/mvcc"]);
pub(crate) const NODE: Module = module("node", &["core/src/node"]);
pub(crate) const OFFLINE: Module = module(
    "offline",
    &["core/src/offline", "core/src/node/force_new_cluster.rs"],
);
pub(crate) const POLICY: Module =
    module("policy", &["core/src/policy", "core/src/node/policies.rs"]);
pub(crate) const READS: Module = module("reads", &["core/src/node/reads.rs"]);
pub(crate) const REPLICA: Module =
    module("replica", &["core/src/replica", "core/src/node/recover.rs"]);
pub(crate) const REQUEST: Module =
    module("request", &["core/src/request", "core/src/request_ids.rs"]);
pub(crate) const WAL: Module = module("wal", &["core/src/wal"]);
pub(crate) const WATCH: Module = module("watch", &["core/src/watch"]);

const ALL: [Module; 17] = [
    APPLY, AUTH, BACKUP, CHECKPOINT, CONSENSUS, CORRUPTION, LEASE, MEMBER, MVCC, NODE, OFFLINE,
    POLICY, READS, REPLICA, REQUEST, WAL, WATCH,
];

impl Module {
    /// Returns the module with the most specific path that covers `file`, which is relative to the
    /// repository's root.
    pub fn of_file(file: &str) -> Option<Self> {
        let covering = ALL.into_iter().filter_map(|module| {
            let path = module.paths.iter().find(|path| file.starts_with(**path))?;
            Some((path.len(), module))
        });
        covering.max_by_key(|(length, _)| *length).map(|it| it.1)
    }

    /// A short name, such as `wal`.
    pub fn name(self) -> &'static str {
        self.name
    }

    /// The module's directories and files, relative to the repository's root.
    pub fn paths(self) -> &'static [&'static str] {
        self.paths
    }

    /// Returns whether `file` is under one of [`Self::paths`].
    pub fn contains(self, file: &str) -> bool {
        self.paths.iter().any(|path| file.starts_with(path))
    }

    /// Returns the module that supplies most of this module's input. Bad input from that module can
    /// fail an assertion in this one.
    pub(crate) fn supplier(self) -> Self {
        match self.name {
            "auth" | "lease" | "member" | "mvcc" => APPLY,
            "apply" | "checkpoint" | "watch" => MVCC,
            "offline" | "wal" => REPLICA,
            "replica" => WAL,
            "node" | "reads" => CONSENSUS,
            _ => NODE,
        }
    }
}

/// Prints the paths, as in "core/src/lease (with node/leases.rs)".
impl fmt::Display for Module {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.paths[0])?;
        let others = self.paths[1..].iter().map(|it| it.trim_start_matches(CORE));
        match others.collect::<Vec<_>>().join(", ").as_str() {
            "" => Ok(()),
            others => write!(f, " (with {others})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn all_paths_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for path in ALL.iter().flat_map(|module| module.paths) {
            assert!(root.join(path).exists(), "{path} does not exist");
        }
    }

    #[test]
    fn a_file_belongs_to_its_most_specific_module() {
        assert_eq!(Module::of_file("core/src/node/leases.rs"), Some(LEASE));
        assert_eq!(Module::of_file("core/src/node/mod.rs"), Some(NODE));
        assert_eq!(Module::of_file("sim/src/run.rs"), None);
    }
}
