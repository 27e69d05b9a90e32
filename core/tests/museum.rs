//! Checks that bug injection (the `museum` feature) is compiled only into simulator builds that
//! request it.

use std::path::Path;
use std::process::Command;

/// Returns the features of `quorate-core` that `cargo tree` resolves for `arguments`, or an empty
/// string if the build does not include that crate.
fn features_of_core(arguments: &[&str]) -> String {
    let cargo = Command::new(env!("CARGO"))
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
        .args(["tree", "--edges", "normal,build", "--prefix", "none"])
        .args(["--format", "{p} [{f}]"])
        .args(arguments)
        .output()
        .unwrap();
    assert!(cargo.status.success(), "{cargo:?}");
    let tree = String::from_utf8(cargo.stdout).unwrap();
    let core = tree.lines().find(|line| line.starts_with("quorate-core "));
    // Each line has the form `name version (path) [features]`.
    let features = core.and_then(|line| Some(line.rsplit_once('[')?.1));
    features.unwrap_or_default().to_owned()
}

#[test]
fn no_shipped_binary_enables_bug_injection() {
    for package in ["quorate-server", "quorate-ctl", "quorate-sim"] {
        let features = features_of_core(&["--package", package]);
        assert!(!features.contains("museum"), "{package}: {features}");
    }
    assert!(!features_of_core(&["--workspace"]).contains("museum"));
    // Positive control: the check does detect the feature when it is enabled.
    let with_feature = ["--package", "quorate-sim", "--features", "museum"];
    assert!(features_of_core(&with_feature).contains("museum"));
}

#[test]
fn no_shipped_binary_has_yield_points() {
    assert!(!features_of_core(&["--workspace"]).contains("interleave"));
    let with_feature = [
        "--workspace",
        "--features",
        "quorate-sim-threads/interleave",
    ];
    assert!(features_of_core(&with_feature).contains("interleave"));
}

/// Without the `museum` feature, `planted` (which reports whether a bug is injected) is a constant
/// `false`, so the compiler removes the code of the injected bugs.
#[cfg(not(feature = "museum"))]
#[test]
fn bug_injection_is_compiled_out_without_the_feature() {
    use quorate_core::museum::{Bug, planted};
    const IS_INJECTED: bool = planted(Bug::ReadByLease);
    const { assert!(!IS_INJECTED) }
}
