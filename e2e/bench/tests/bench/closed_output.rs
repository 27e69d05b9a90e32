//! Tests that `quorate-bench` exits quietly when its stdout pipe is closed.

use std::net::TcpListener;
use std::process::{Command, Stdio};

#[test]
fn closed_stdout_exits_with_141_and_no_message() {
    // Run the `hostile-attack` subcommand, because it prints to stdout without needing a real
    // server. It connects only to this test's listener.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-bench"))
        .args(["hostile-attack", "--name", "connections that say nothing"])
        .args(["--server", &address, "--milliseconds", "1", "--core", "0"])
        .stdout(writer)
        .stderr(Stdio::piped())
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert_eq!(output.status.code(), Some(141));
}
