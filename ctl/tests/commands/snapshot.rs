//! `snapshot restore` and `snapshot status`, which are left to the tool for files.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// A folder with the binary and nothing else in it.
fn installed() -> TempDir {
    // A link, since what was just written may still be open in a process that another test starts, and cannot be run then.
    let folder = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let binary = folder.path().join("quoratectl");
    std::fs::hard_link(env!("CARGO_BIN_EXE_quoratectl"), binary).expect("one file system");
    folder
}

/// Output, errors and exit code.
fn run(folder: &Path, path: &Path, arguments: &str) -> (String, String, Option<i32>) {
    let output = Command::new(folder.join("quoratectl"))
        .args(arguments.split(' '))
        .env("PATH", path)
        .output()
        .expect("the binary is built");
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    (
        text(output.stdout),
        text(output.stderr),
        output.status.code(),
    )
}

#[test]
fn a_snapshot_is_restored_by_the_tool_beside_the_binary_or_on_the_path() {
    let tool = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/quorateutl");
    let (beside, elsewhere) = (installed(), installed());
    symlink(&tool, beside.path().join("quorateutl")).expect("a link");
    let nowhere = Path::new("");
    for (folder, path) in [
        (beside.path(), nowhere),
        (elsewhere.path(), tool.parent().expect("a folder")),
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
            ("snapshot status --help", "<snapshot>\n<status>\n<--help>\n"),
        ] {
            let expected = (passed.to_owned(), "trouble\n".to_owned(), Some(3));
            assert_eq!(run(folder, path, arguments), expected);
        }
    }
}

#[test]
fn who_lacks_the_tool_for_files_is_told_which_one_it_is() {
    let folder = installed();
    let (output, errors, code) = run(folder.path(), folder.path(), "snapshot restore b.db");
    let expected = "Error: snapshot restore requires quorateutl; install it in the same directory as \
                    quoratectl or on the PATH\n";
    assert_eq!((&output[..], &errors[..], code), ("", expected, Some(1)));
}
