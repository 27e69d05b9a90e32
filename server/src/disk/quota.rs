//! Finds a file system quota that `statfs` does not report, such as a per-user quota.
//!
//! Once an allocation fails, the member allocates a scratch file to see how much space it really
//! has. The plan for disk space and the size of new WAL segments then follow that result.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::fs::{OFlags, Stat};

use super::handles::Handles;
use super::reserve;
use crate::host::{lock, platform};

/// The precision of a probe. It also leaves this much of a volume to other programs.
const STEP_BYTES: u64 = 1 << 20;
/// A limit is irrelevant if the member's files could triple, and grow by this much more.
const AMPLE_BYTES: u64 = 256 << 20;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a failure is believed on a file system that cannot allocate without writing.
const UNVERIFIED_LIFETIME: Duration = Duration::from_secs(60);

/// The hidden limit on the member's files on one volume.
#[derive(Debug)]
pub(super) struct Quota {
    handles: Arc<Handles>,
    pub(super) directories: Vec<PathBuf>,
    /// The limit in bytes, and when to probe again. A probe holds the lock.
    limit: Mutex<Option<(u64, Instant)>>,
    /// The size of the files at which [`Self::probe_for_segment`] looks for a limit again.
    next_probe_bytes: AtomicU64,
}

impl Quota {
    pub(super) fn new(handles: &Arc<Handles>, directories: Vec<PathBuf>) -> Self {
        Self {
            handles: Arc::clone(handles),
            directories,
            limit: Mutex::default(),
            next_probe_bytes: AtomicU64::new(0),
        }
    }

    /// Runs `allocate`, which must be repeatable, and learns from its failure.
    pub(super) fn observe<T>(
        quota: Option<&Self>,
        mut allocate: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let result = allocate();
        let Some(quota) = quota.filter(|_| is_full(&result)) else {
            return result;
        };
        let mut limit = lock(&quota.limit);
        // A probe may have held the space.
        let result = allocate();
        if is_full(&result) {
            *limit = quota.probe(true);
        }
        result
    }

    /// Looks for a limit before a sparse WAL segment is used. Such a segment reserves nothing, so
    /// the plan for disk space must know the limit before a checkpoint can take that space.
    pub(super) fn probe_for_segment(&self) {
        let mut limit = lock(&self.limit);
        let used = self.used_bytes();
        if limit.is_some() || used < self.next_probe_bytes.load(Relaxed) {
            return;
        }
        // btrfs is slow to release a trial's space, so only growth is a reason for another one.
        let next = used + (used + AMPLE_BYTES) / 4;
        self.next_probe_bytes.store(next, Relaxed);
        let trial = self.scratch_file().and_then(|file| {
            let reported = platform::volume_stats(&file).and_then(reserve::available);
            let bytes = (2 * used + AMPLE_BYTES).min(reported.unwrap_or(0) / 2);
            platform::allocate(&file, 0, bytes)
        });
        if is_full(&trial) {
            *limit = self.probe(true);
        }
    }

    /// Returns the space that is left under the limit, if there is one.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let (bytes, _) = (*lock(&self.limit))?;
        Some(bytes.saturating_sub(self.used_bytes()))
    }

    /// Checks whether a known limit has changed.
    pub(super) fn refresh(&self) {
        let mut limit = lock(&self.limit);
        if limit.is_some_and(|(_, due)| due <= Instant::now()) {
            *limit = self.probe(false);
        }
    }

    fn probe(&self, has_failed: bool) -> Option<(u64, Instant)> {
        let used = self.used_bytes();
        let file = self.scratch_file();
        // On btrfs, even an empty file counts against the quota.
        if is_full(&file) {
            return Some((self.allocated_bytes(), Instant::now() + PROBE_INTERVAL));
        }
        let file = file.ok()?;
        let reported = platform::volume_stats(&file).and_then(reserve::available)?;
        let wanted = reported
            .saturating_sub(STEP_BYTES)
            .min(2 * used + AMPLE_BYTES);
        let (mut free, mut step) = (0, 64 * STEP_BYTES);
        while step >= STEP_BYTES && free < wanted {
            match platform::allocate(&file, free, step.min(wanted - free)) {
                Ok(()) => free += step,
                Err(_) => step /= 2,
            }
        }
        if free > 0 && file.metadata().ok()?.len() == 0 {
            return has_failed.then(|| (used, Instant::now() + UNVERIFIED_LIFETIME));
        }
        (free < wanted).then(|| {
            (
                self.allocated_bytes() + free,
                Instant::now() + PROBE_INTERVAL,
            )
        })
    }

    fn scratch_file(&self) -> io::Result<File> {
        let location = self.handles.locate(self.directories[0].join("probe.tmp"));
        let file = location.open(OFlags::RDWR | OFlags::CREATE)?;
        location.remove_file().map(|()| file)
    }

    fn used_bytes(&self) -> u64 {
        self.sum_files(|it| it.st_size as u64)
    }

    /// Excludes the holes in sparse segments, which have yet to take their space.
    fn allocated_bytes(&self) -> u64 {
        self.sum_files(|it| (it.st_size as u64).min(it.st_blocks as u64 * 512))
    }

    fn sum_files(&self, size: fn(Stat) -> u64) -> u64 {
        let mut bytes = 0;
        for directory in &self.directories {
            for name in self
                .handles
                .locate(directory.clone())
                .list()
                .unwrap_or_default()
            {
                let stat = self.handles.locate(directory.join(name)).stat();
                bytes += stat.map_or(0, size);
            }
        }
        bytes
    }
}

fn is_full<T>(result: &io::Result<T>) -> bool {
    let kind = result.as_ref().err().map(io::Error::kind);
    matches!(
        kind,
        Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
    )
}
