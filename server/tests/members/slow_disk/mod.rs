//! Hangs the disks of members with the library in `library.rs`.

use std::fs::File;
use std::process::Command;

use quorate_testkit::Member;
use tempfile::TempDir;

const SOURCE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/members/slow_disk/library.rs"
);
const LIBRARY: &str = "libslow_disk.so";

pub(crate) struct SlowDisk(TempDir);

impl SlowDisk {
    pub(crate) fn build() -> Self {
        let directory = TempDir::new().unwrap();
        let compiled = Command::new("rustc")
            .args(["--edition", "2024", "--crate-type", "cdylib", SOURCE, "-o"])
            .arg(directory.path().join(LIBRARY))
            .status();
        assert!(compiled.unwrap().success());
        Self(directory)
    }

    pub(crate) fn attach(&self, member: Member) -> Member {
        let lock = self.0.path().join(&member.name);
        member
            .with_variable("LD_PRELOAD", self.0.path().join(LIBRARY).display())
            .with_variable("SLOW_DISK", lock.display())
    }

    /// Blocks the member's `fdatasync` calls until the returned file is dropped.
    pub(crate) fn hang(&self, member: &Member) -> File {
        let file = File::create(self.0.path().join(&member.name)).unwrap();
        file.lock().unwrap();
        file
    }
}
