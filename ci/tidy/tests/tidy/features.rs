//! Checks that bug injection (the `museum` feature) is compiled only into simulator builds that
//! request it.

use crate::workspace::cargo_tree;

/// Returns the features of `quorate-core` that `cargo tree` resolves for `arguments`, or an empty
/// string if the build does not include that crate.
fn features_of_core(arguments: &[&str]) -> String {
    let tree = cargo_tree(
        "normal,build",
        &[&["--format", "{p} [{f}]"], arguments].concat(),
    );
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
