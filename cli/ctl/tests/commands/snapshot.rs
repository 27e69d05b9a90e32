//! Tests that `snapshot restore` and `snapshot status` delegate to `quorateutl`.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// Returns a temporary directory that contains only the quoratectl binary.
fn install_binary() -> TempDir {
    // Hard-link the binary and do not copy it. While a copy is being written, a process forked by
    // another test could inherit its writable file descriptor, and executing the copy would then
    // fail with ETXTBSY.
    let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let binary = directory.path().join("quoratectl");
    std::fs::hard_link(env!("CARGO_BIN_EXE_quoratectl"), binary).unwrap();
    directory
}

/// Runs the `quoratectl` binary that is located in `directory`, with the environment variable
/// `PATH` set to `path`. Returns stdout, stderr and the exit code.
fn run(directory: &Path, path: &Path, arguments: &str) -> (String, String, Option<i32>) {
    let output = Command::new(directory.join("quoratectl"))
        .args(arguments.split(' '))
        .env("PATH", path)
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (
        text(output.stdout),
        text(output.stderr),
        output.status.code(),
    )
}

#[test]
fn quorateutl_is_found_next_to_the_binary_or_on_the_path() {
    let tool = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/quorateutl");
    let (with_tool, without_tool) = (install_binary(), install_binary());
    symlink(&tool, with_tool.path().join("quorateutl")).unwrap();
    let empty_path = Path::new("");
    for (directory, path) in [
        (with_tool.path(), empty_path),
        (without_tool.path(), tool.parent().unwrap()),
    ] {
        for (arguments, passed) in [
            (
                "snapshot restore b.db --data-dir d --name=m1 -w json",
                "<snapshot>\n<restore>\n<b.db>\n<--data-dir>\n<d>\n<--name=m1>\n<-w>\n<json>\n",
            ),
            (
                "--endpoints h:1 snapshot restore --data-dir d b.db",
                "<snapshot>\n<restore>\n<--data-dir>\n<d>\n<b.db>\n",
            ),
            (
                "-w table snapshot status b.db",
                "<snapshot>\n<status>\n<--write-out=table>\n<b.db>\n",
            ),
            ("snapshot status --help", "<snapshot>\n<status>\n<--help>\n"),
        ] {
            let expected = (passed.to_owned(), "trouble\n".to_owned(), Some(3));
            assert_eq!(run(directory, path, arguments), expected);
        }
    }
}

#[test]
fn missing_quorateutl_is_reported() {
    let directory = install_binary();
    let (output, errors, code) = run(directory.path(), directory.path(), "snapshot restore b.db");
    let expected = "Error: snapshot restore requires quorateutl; install it in the same directory as \
                    quoratectl or on the PATH\n";
    assert_eq!((&output[..], &errors[..], code), ("", expected, Some(1)));
}
