//! Tests that an interrupted `quorate-bench kubernetes` leaves no process and no data behind.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;

use quorate_testkit::retry::wait_for;
use quorate_testkit::{Process, Signal};

#[tokio::test]
async fn interrupted_trial_stops_its_members_and_deletes_their_data() {
    for signal in [Signal::INT, Signal::TERM] {
        let directory = tempfile::tempdir().unwrap();
        let (server, data) = (directory.path().join("m"), directory.path().join("data"));
        // This member never becomes ready, so the trial keeps waiting for it.
        fs::write(&server, "#!/bin/sh\necho $$ >\"$0.pid\"\nexec sleep 600\n").unwrap();
        fs::set_permissions(&server, Permissions::from_mode(0o755)).unwrap();
        let mut bench = Process::spawn(
            Command::new(env!("CARGO_BIN_EXE_quorate-bench"))
                .args(["kubernetes", "--members", "1", "--ours", "m"])
                .args(["--directory", "data", "--output", "output"])
                .current_dir(&directory),
        );
        let pid: u32 = wait_for("the member starts", async || {
            let text = fs::read_to_string(server.with_extension("pid")).ok()?;
            text.trim().parse().ok()
        })
        .await;

        bench.signal(signal);
        let (status, log) = bench.wait_exit();
        assert_eq!(status.signal(), Some(signal.as_raw()), "{log}");
        assert!(!Path::new(&format!("/proc/{pid}")).exists());
        assert_eq!(data.read_dir().unwrap().count(), 0);
    }
}
