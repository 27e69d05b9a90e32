//! Tests of `completion` (run in a real bash), `options`, and closed output pipes.

use std::process::Command;

use expect_test::expect;

use super::{check, run_at};

/// Returns the completions that bash offers for the last word of `command_line`.
fn bash_completions(command_line: &str) -> String {
    let script = r#"
        source <("$QUORATECTL" completion bash)
        COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))
        _quoratectl "$1" "${@: -1}" "${@: -2:1}"
        echo "${COMPREPLY[*]}"
    "#;
    let output = Command::new("bash")
        .args(["-c", script, "bash"])
        .args(command_line.split(' '))
        .env("QUORATECTL", env!("CARGO_BIN_EXE_quoratectl"))
        .output()
        .unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_shell_completes_commands_flags_and_values() {
    assert_eq!(bash_completions("quoratectl che"), "check\n");
    assert_eq!(bash_completions("quoratectl check dat"), "datascale\n");
    assert_eq!(bash_completions("quoratectl get --keys"), "--keys-only\n");
    assert_eq!(
        bash_completions("quoratectl get a --write-out "),
        "fields json protobuf simple table\n"
    );
    assert!(!bash_completions("quoratectl get ").contains("ARGS"));
}

#[test]
fn scripts_exist_for_all_etcdctl_shells() {
    for (shell, start) in [
        ("bash", "_quoratectl()"),
        ("zsh", "#compdef quoratectl"),
        ("fish", "# Print an optspec"),
        ("powershell", "\nusing namespace"),
    ] {
        let script = run_at("127.0.0.1:1", &["completion", shell], b"", &[]);
        assert!(script.starts_with(start), "{shell}: {}", &script[..80]);
        assert!(script.contains("datascale"));
    }
    check(expect![[r#"
        $ completion tcsh
        2> Error: invalid argument "tcsh" for "quoratectl completion"
        exit 1
        $ completion
        2> Error: accepts 1 arg(s), received 0
        exit 1
    "#]]);
}

#[test]
fn closed_stdout_exits_silently_with_141() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = Command::new(env!("CARGO_BIN_EXE_quoratectl"))
        .args(["completion", "bash"])
        .stdout(writer)
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(141));
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}

#[test]
fn closed_stderr_preserves_the_exit_code() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let status = Command::new(env!("CARGO_BIN_EXE_quoratectl"))
        .arg("get")
        .stderr(writer)
        .status()
        .unwrap();
    assert_eq!(status.code(), Some(128));
}

#[test]
fn options_lists_only_global_flags() {
    let text = run_at("127.0.0.1:1", &["options"], b"", &[]);
    assert!(text.starts_with("The following options can be passed to any command:\n\n"));
    for flag in ["  -w, --write-out ", "  --insecure-transport"] {
        assert!(text.contains(flag), "{text}");
    }
    assert!(!text.contains("--prefix"), "{text}");
}
