//! Measures a member's disk space for the node, and carries out the node's decisions about files
//! outside the WAL. `node/space/plan` describes the plan.

pub mod migration;

use crate::files::checkpoint::{self, DATABASE, DIRECTORY};
use crate::files::wal;
use crate::maintenance::repair::rejoin;
use crate::primitives::disk::{Disk, DiskError, remove_if_exists};
use crate::protocol::interface::DiskSpace;

/// This empty file exists while the member's NOSPACE alarm is due to a shortage of disk space or
/// memory. An alarm survives a restart, but does not record its cause. The name is part of the
/// data directory's format.
const ALARM_MARKER: &str = "member/memory-alarm";

/// The driver's side of the plan for disk space. It can run on any thread.
#[derive(Debug)]
pub struct SpaceMonitor<D> {
    disk: D,
    wal: wal::Options,
    /// For this many measurements after a failed deletion, the optional files are not counted on.
    deletion_backoff: u8,
}

impl<D: Disk> SpaceMonitor<D> {
    /// Creates a monitor for the member on `disk`.
    pub fn new(disk: D, wal: wal::Options) -> Self {
        Self {
            disk,
            wal,
            deletion_backoff: 0,
        }
    }

    /// Returns whether the member had raised NOSPACE for a shortage when it last ran. The driver
    /// passes that on as `Config::owns_space_alarm`.
    pub fn owns_alarm(disk: &D) -> bool {
        disk.file_bytes(ALARM_MARKER).is_some()
    }

    /// Executes `SpaceCommand::RecordAlarm`.
    pub fn record_alarm(&mut self, is_owned: bool) -> Result<(), DiskError> {
        match is_owned {
            true => self.disk.create(ALARM_MARKER, 0).map(drop)?,
            false => remove_if_exists(&mut self.disk, ALARM_MARKER)?,
        }
        self.disk.sync_directory("member")
    }

    /// Measures the files and volumes. `tail_bytes` is from `Replica::tail_bytes`. Returns `None`
    /// if the disk does not report its free space, or a directory cannot be listed.
    pub fn measure(&mut self, tail_bytes: u64) -> Option<DiskSpace> {
        let (disk, wal) = (&self.disk, &self.wal.directory);
        let is_shared = disk.is_one_volume(DIRECTORY, wal);
        let free = || {
            let wal_free = disk.free_bytes(wal).filter(|_| !is_shared);
            Some((disk.free_bytes(DIRECTORY)?, wal_free))
        };
        let before = free()?;
        let mut space = DiskSpace {
            checkpoint: disk.file_bytes(DATABASE).unwrap_or(0),
            segment_max: self.wal.segment_bytes,
            ..DiskSpace::default()
        };
        let size = |directory: &str, name: &str| {
            disk.file_bytes(&format!("{directory}/{name}")).unwrap_or(0)
        };
        for name in disk.list(DIRECTORY).ok()? {
            if checkpoint::is_unfinished(&name) {
                space.unfinished += size(DIRECTORY, &name);
            }
        }
        // The listing is sorted, so the active segment comes last.
        for name in disk.list(wal).ok()? {
            if wal::is_live_segment(&name) {
                space.closed_segments += space.active_segment;
                space.active_segment = size(wal, &name);
            } else if wal::is_temporary(&name) {
                space.spare_segment += size(wal, &name);
            }
        }
        space.tail = tail_bytes.min(space.active_segment);
        self.deletion_backoff = self.deletion_backoff.saturating_sub(1);
        if self.deletion_backoff == 0 {
            let paths = self.optional_files().ok()?;
            let counted = paths
                .iter()
                .filter(|it| is_shared || it.starts_with(DIRECTORY));
            space.optional = counted.filter_map(|it| disk.file_bytes(it)).sum();
        }
        // A file that was created or deleted meanwhile must not count as free space too.
        let after = free()?;
        space.free = before.0.min(after.0);
        space.wal_free = before.1.min(after.1);
        Some(space)
    }

    /// Returns the copies from before a rejoin, unless they could be the last correct ones, and the
    /// copies of torn segments, whose torn end was never acknowledged.
    fn optional_files(&self) -> Result<Vec<String>, DiskError> {
        let names = self.disk.list(&self.wal.directory)?.into_iter();
        let torn = names.filter(|it| wal::is_segment_file(it) && !wal::is_live_segment(it));
        let mut paths = rejoin::disposable_files(&self.disk, &self.wal)?;
        paths.extend(torn.map(|name| format!("{}/{name}", self.wal.directory)));
        Ok(paths)
    }

    /// Executes `SpaceCommand::DeleteOptionalFiles`, and returns the size of the deleted files.
    pub fn delete_optional_files(&mut self) -> Result<u64, DiskError> {
        self.deletion_backoff = u8::MAX;
        let mut bytes = 0;
        for path in self.optional_files()? {
            bytes += self.disk.file_bytes(&path).unwrap_or(0);
            remove_if_exists(&mut self.disk, &path)?;
        }
        self.deletion_backoff = 0;
        Ok(bytes)
    }
}
