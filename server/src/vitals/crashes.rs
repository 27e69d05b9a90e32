//! Counts the member's recent crashes. A crash is any exit other than a requested shutdown.
//!
//! The count must outlive the process, and a cluster of one has no peer to keep it. The WAL shows
//! earlier starts only until the next checkpoint, so a small file lists them. The file is not
//! synced, and no error in it stops the member.

use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::primitives::disk::{Disk, DiskError, DiskFile as _};
use tracing::warn;

use crate::host::lock;

/// The Unix time of each start since the last requested shutdown, one per line, oldest first. It
/// lies next to the checkpoint, so that emptying that directory for a restore also deletes it. etcd
/// deletes a file with this prefix at startup, and logs a warning for any other unknown name.
const STARTS: &str = "member/snap/tmp.starts";

/// Bounds the file. The threshold of `check health` is far lower.
const STARTS_MAX: usize = 100;

/// How long a crash or an election counts. A fault that recurs every minute must show.
pub(crate) const INSTABILITY_WINDOW: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(crate) struct Crashes {
    /// The Unix time of each start that followed a crash.
    restarts: Mutex<Vec<u64>>,
}

impl Crashes {
    pub(crate) fn on_start(&self, disk: &mut impl Disk, now: SystemTime) {
        let mut starts = read(disk).unwrap_or_default();
        starts.push(unix_seconds(now));
        starts.drain(..starts.len().saturating_sub(STARTS_MAX));
        if let Err(error) = write(disk, &starts) {
            warn!(%error, "cannot record this start, so `check health` will miss a crash");
        }
        *lock(&self.restarts) = starts.split_off(1);
    }

    pub(crate) fn on_requested_shutdown(&self, disk: &mut impl Disk) {
        // If the file stays, the next start counts one crash too many.
        let _ = disk.remove(STARTS);
    }

    /// Returns the number of crashes within [`INSTABILITY_WINDOW`].
    pub(crate) fn count(&self, now: SystemTime) -> u64 {
        // The clock may have been set back since a restart.
        let is_recent = |at: &&u64| at.abs_diff(unix_seconds(now)) < INSTABILITY_WINDOW.as_secs();
        lock(&self.restarts).iter().filter(is_recent).count() as u64
    }
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
}

fn read(disk: &mut impl Disk) -> Result<Vec<u64>, DiskError> {
    let bytes = disk.open(STARTS)?.read()?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.lines().filter_map(|it| it.parse().ok()).collect())
}

fn write(disk: &mut impl Disk, starts: &[u64]) -> Result<(), DiskError> {
    let lines: Vec<_> = starts.iter().map(|at| format!("{at}\n")).collect();
    disk.create(STARTS, 0)?
        .write_at(0, lines.concat().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MmapDisk;

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn start(disk: &mut MmapDisk, seconds: u64) -> Crashes {
        let crashes = Crashes::default();
        crashes.on_start(disk, at(seconds));
        crashes
    }

    fn disk() -> (MmapDisk, tempfile::TempDir) {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = MmapDisk::open(directory.path()).unwrap();
        disk.make_directory("member/snap").unwrap();
        (disk, directory)
    }

    #[test]
    fn a_crash_counts_for_five_minutes_or_until_a_requested_shutdown() {
        let (mut disk, _directory) = disk();
        assert_eq!(start(&mut disk, 1000).count(at(1000)), 0);
        start(&mut disk, 1010);
        let crashes = start(&mut disk, 1020);
        let counts = [0, 1309, 1310, 1320].map(|it| crashes.count(at(it)));
        assert_eq!(counts, [0, 2, 1, 0]);
        crashes.on_requested_shutdown(&mut disk);
        assert_eq!(start(&mut disk, 1030).count(at(1030)), 0);
    }

    #[test]
    fn a_damaged_file_is_replaced() {
        let (mut disk, directory) = disk();
        for content in [&b""[..], &[0; 22], b"\xff\n"] {
            std::fs::write(directory.path().join(STARTS), content).unwrap();
            assert_eq!(start(&mut disk, 1000).count(at(1000)), 0);
            assert_eq!(start(&mut disk, 1010).count(at(1010)), 1);
        }
    }
}
