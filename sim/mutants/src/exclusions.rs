//! The parts of the core that are not mutated.
//!
//! These lists match the core's source as text, so the compiler cannot keep them up to date. The
//! tests below fail if an entry no longer matches anything.

use std::path::Path;

/// The files and directories in `core/src` that are not mutated. Their code either never runs in a
/// simulated cluster or never changes state. They contain:
///
/// - Operator tools and error messages.
/// - The request validation that the server does before it calls the Raft node.
/// - Injected bugs and test support.
/// - The hash function that the simulator uses for its own random choices.
const PATHS: &[&str] = &[
    "bugs",
    "files/checkpoint/bolt/check.rs",
    "files/checkpoint/bolt/checksum.rs",
    "files/checkpoint/error.rs",
    "files/checkpoint/json.rs",
    "files/checkpoint/snap/mod.rs",
    "files/checkpoint/stream.rs",
    "files/checkpoint/version.rs",
    "files/wal/error.rs",
    "files/wal/skip.rs",
    "lib.rs",
    "machine/node/check.rs",
    "machine/node/force_new_cluster.rs",
    "machine/node/measure.rs",
    "machine/node/versions.rs",
    "maintenance/offline/mod.rs",
    "primitives/disk.rs",
    "primitives/error",
    "primitives/splitmix.rs",
    "primitives/sync",
    "primitives/types.rs",
    "protocol/interface/config.rs",
    "state/apply/entry",
    "state/apply/kv/step_tests.rs",
    "state/member/escape.rs",
    "state/member/url",
    "state/member/version.rs",
    "store/lease/property_tests.rs",
    "store/request",
    "store/watch/model",
    "store/watch/steps.rs",
    "testing",
];

/// Functions that are not mutated, because they only report memory usage.
const FUNCTIONS: &[&str] = &["len_max", "memory_bytes"];

/// Code that contains one of these substrings is not mutated, because it only concerns metrics or
/// memory capacity.
const PATTERNS: &[&str] = &[
    ".metrics",
    ".txn_counts.",
    "shrink_to",
    "_capacity(",
    "reserve",
    "black_box",
];

/// Returns whether `file`, a path relative to `core/src`, is test code or is listed in [`PATHS`].
pub(crate) fn excludes_file(file: &Path) -> bool {
    let is_test = file.iter().any(|it| it == "tests" || it == "tests.rs");
    is_test || PATHS.iter().any(|path| file.starts_with(path))
}

/// Returns whether the code `source` in `function` must not be mutated.
pub(crate) fn excludes_code(function: &str, source: &str) -> bool {
    FUNCTIONS.contains(&function) || PATTERNS.iter().any(|it| source.contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{WORKSPACE, find};

    #[test]
    fn every_excluded_path_exists() {
        let sources = Path::new(WORKSPACE).join("core/src");
        let stale: Vec<_> = PATHS
            .iter()
            .filter(|it| !sources.join(it).exists())
            .collect();
        assert!(stale.is_empty(), "not in core/src: {stale:?}");
    }

    #[test]
    fn every_excluded_function_and_pattern_removes_a_mutant() {
        let all = find::candidates(Path::new(WORKSPACE)).unwrap();
        let functions = FUNCTIONS
            .iter()
            .filter(|name| all.iter().all(|it| it.function != **name));
        let patterns = PATTERNS
            .iter()
            .filter(|text| all.iter().all(|it| !it.from.contains(**text)));
        let stale: Vec<_> = functions.chain(patterns).collect();
        assert!(stale.is_empty(), "no mutant in core/src matches {stale:?}");
    }
}
