//! Maps each property to the source files that implement it, for the "Where to look" line of a
//! failure report.

pub use crate::compat::check_source_hints::*;

/// Maps a prefix of a property ID to the source files and directories that implement the property.
/// The first matching row applies.
const SOURCE_PATHS: &[(&str, &[&str])] = &[
    (
        "raft.confirmed",
        &[
            "core/src/node/reads.rs",
            "core/src/consensus/read_contexts.rs",
        ],
    ),
    (
        "raft.promise",
        &["core/src/consensus/durability.rs", "core/src/replica"],
    ),
    (
        "raft.purge-order",
        &["core/src/node/checkpoints.rs", "core/src/replica"],
    ),
    (
        "raft.members",
        &["core/src/node/applying.rs", "core/src/member"],
    ),
    (
        "raft.conf-state",
        &["core/src/node/applying.rs", "core/src/consensus"],
    ),
    ("raft.", &["core/src/consensus", "core/src/node/mod.rs"]),
    (
        "members.",
        &["core/src/node/membership.rs", "core/src/member"],
    ),
    (
        "snapshot.",
        &["core/src/checkpoint", "core/src/node/snapshots.rs"],
    ),
    ("durable.", &["core/src/replica", "core/src/wal"]),
    ("state.", &["core/src/apply", "core/src/mvcc"]),
    (
        "linearizable.write",
        &["core/src/apply", "core/src/node/proposals.rs"],
    ),
    (
        "linearizable.",
        &["core/src/node/reads.rs", "core/src/mvcc/range.rs"],
    ),
    (
        "serializable.",
        &["core/src/mvcc/range.rs", "core/src/mvcc/view.rs"],
    ),
    ("watch.", &["core/src/watch"]),
    ("lease.keys", &["core/src/apply", "core/src/lease"]),
    ("lease.", &["core/src/lease", "core/src/node/leases.rs"]),
    ("lock.", &["core/src/apply", "core/src/lease"]),
    ("converge.live", &["core/src/node", "core/src/consensus"]),
    ("converge.", &["core/src/apply", "core/src/checkpoint"]),
    ("auth.", &["core/src/auth", "core/src/apply"]),
    (
        "corruption.",
        &["core/src/node/corruption.rs", "core/src/corruption.rs"],
    ),
    ("quota.", &["core/src/apply", "core/src/node/measure.rs"]),
    ("recover.", &["core/src/offline"]),
    ("contract.id", &["core/src/request_ids.rs"]),
    ("contract.", &["core/src/node"]),
];

/// Returns the source paths that implement `property`. Returns an empty slice for a failure that is
/// not a property violation, such as a panic, which reports its own location.
pub fn source_paths(property: &str) -> &'static [&'static str] {
    let mut rows = SOURCE_PATHS.iter();
    let row = rows.find(|(prefix, _)| property.starts_with(prefix));
    row.map_or(&[], |(_, paths)| paths)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::check::PROPERTIES;

    #[test]
    fn every_property_has_a_hint() {
        for (property, _) in PROPERTIES {
            assert!(!source_paths(property).is_empty(), "{property}");
        }
    }

    #[test]
    fn every_row_is_used_and_names_existing_paths() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (prefix, paths) in SOURCE_PATHS {
            let mut matching = PROPERTIES.iter().filter(|(id, _)| id.starts_with(prefix));
            let is_used = matching.any(|(id, _)| source_paths(id) == *paths);
            assert!(is_used, "no property uses the row for {prefix}");
            for path in *paths {
                assert!(root.join(path).exists(), "{prefix}: {path} does not exist");
            }
        }
    }
}
