//! The planted bugs are for the simulator alone.

use std::path::Path;
use std::process::Command;

/// The features of `quorate-core` in a build of these packages, as cargo resolves them; nothing if they do without it.
fn features_of_core(arguments: &[&str]) -> String {
    let cargo = Command::new(env!("CARGO"))
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
        .args(["tree", "--edges", "normal,build", "--prefix", "none"])
        .args(["--format", "{p} [{f}]"])
        .args(arguments)
        .output()
        .expect("cargo tree");
    assert!(cargo.status.success(), "{cargo:?}");
    let tree = String::from_utf8(cargo.stdout).expect("names of crates");
    let core = tree.lines().find(|line| line.starts_with("quorate-core "));
    // The path of the package stands before its features.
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
    // What this test goes by is there where it is asked for.
    let with_feature = ["--package", "quorate-sim", "--features", "museum"];
    assert!(features_of_core(&with_feature).contains("museum"));
}

/// Without the feature each condition is a constant, which the compiler drops with what stands behind it.
#[cfg(not(feature = "museum"))]
#[test]
fn bug_injection_is_compiled_out_without_the_feature() {
    use quorate_core::museum::{Bug, planted};
    const IS_INJECTED: bool = planted(Bug::ReadByLease);
    const { assert!(!IS_INJECTED) }
}
