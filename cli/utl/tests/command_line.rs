//! Tests of the `quorateutl` binary that need no member. Their presence also makes `cargo test`
//! build the binary, which the tests of `quorate-sim chaos` run.

use std::process::Command;

#[test]
fn a_missing_snapshot_is_reported_on_stderr() {
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_quorateutl"))
        .current_dir(&directory)
        .args(["snapshot", "status", "missing.db"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(output.stdout, b"");
    assert_eq!(
        String::from_utf8(output.stderr).unwrap(),
        "Error: stat missing.db: no such file or directory\n"
    );
}

#[test]
fn sizing_takes_sizes_with_units() {
    let run = |volume| {
        Command::new(env!("CARGO_BIN_EXE_quorateutl"))
            .args([
                "sizing",
                "--nodes=1",
                "--pod-bytes=1kB",
                "--volume-bytes",
                volume,
            ])
            .output()
            .unwrap()
    };
    assert!(run("20GiB").status.success());
    assert!(!run("20KiB").status.success());
    let error = String::from_utf8(run("large").stderr).unwrap();
    assert!(error.contains("expected a size such as"), "{error}");
}

#[test]
fn a_path_that_is_not_utf_8_is_rejected() {
    use std::os::unix::ffi::OsStrExt as _;

    let output = Command::new(env!("CARGO_BIN_EXE_quorateutl"))
        .args(["snapshot", "restore", "missing.db", "--data-dir"])
        .arg(std::ffi::OsStr::from_bytes(b"donn\xe9es"))
        .output()
        .unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains(r#""donn\xE9es" is not UTF-8"#), "{error}");
}
