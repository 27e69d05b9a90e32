//! The program ends quietly when nobody reads what it prints.

use std::net::TcpListener;
use std::process::{Command, Stdio};

#[test]
fn closed_stdout_exits_with_141_and_no_message() {
    // An "attack" that connects to nobody else than this test, and then prints one line.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it has one").to_string();
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-bench"))
        .args(["hostile-attack", "--name", "connections that say nothing"])
        .args(["--server", &address, "--milliseconds", "1", "--core", "0"])
        .stdout(writer)
        .stderr(Stdio::piped())
        .output()
        .expect("the binary runs");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert_eq!(output.status.code(), Some(141));
}
