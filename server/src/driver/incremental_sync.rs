//! A disk wrapper that fsyncs a file repeatedly while the file is being written. The wrapper is
//! used for checkpoints, snapshots and the preallocation of WAL segments.
//!
//! A single fsync of hundreds of megabytes would delay every WAL sync that queues behind it. This
//! wrapper syncs after each small amount of data instead. It never changes the data that is
//! written.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use quorate_core::primitives::disk::{Content, Disk, DiskError, DiskErrorKind, DiskFile};
use quorate_net::rt::tunable;

use crate::state::{ServerState, Throttle};
use crate::telemetry::metrics::Metrics;

/// The number of bytes to write between two syncs. A typical device needs at most a few
/// milliseconds to flush this much.
const STEP_BYTES: u64 = 1 << 20;

fn step_bytes() -> u64 {
    tunable("sync step", STEP_BYTES as usize, 10_000) as u64
}

/// Wraps a disk so that its files are synced after every [`STEP_BYTES`] written.
#[derive(Clone, Debug)]
pub(crate) struct IncrementalSyncDisk<D> {
    disk: D,
    /// The member, if the files are its checkpoints.
    member: Option<Arc<ServerState>>,
    /// A flag that cancels writing to any file on this disk. This disk wrapper syncs a file
    /// periodically while the file is being written. Once the flag is set, the next write that is
    /// due for such a sync fails instead.
    pub(crate) cancel: CancelFlag,
}

/// A shared flag that cancels long-running disk work.
#[derive(Clone, Debug, Default)]
pub(crate) struct CancelFlag(Arc<AtomicBool>);

impl CancelFlag {
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A file that is synced after every [`STEP_BYTES`] written.
#[derive(Debug)]
pub(crate) struct IncrementalSyncFile<F> {
    file: F,
    /// The bytes written since the last sync.
    unsynced_bytes: u64,
    path: String,
    cancel: CancelFlag,
    metrics: Option<Arc<Metrics>>,
    throttle: Option<Throttle>,
}

impl<D> IncrementalSyncDisk<D> {
    pub(crate) fn new(disk: D) -> Self {
        Self {
            disk,
            member: None,
            cancel: CancelFlag::default(),
        }
    }

    /// Wraps a disk for writing checkpoints, which give way to the member's writes. The wrapper
    /// reports the duration of each fsync in etcd's metric for backend commit duration, because such
    /// an fsync is the closest equivalent of a bbolt commit.
    pub(crate) fn for_checkpoints(disk: D, member: Arc<ServerState>) -> Self {
        Self {
            member: Some(member),
            ..Self::new(disk)
        }
    }

    fn file<F>(&self, path: &str, file: F) -> IncrementalSyncFile<F> {
        IncrementalSyncFile {
            file,
            unsynced_bytes: 0,
            path: path.to_owned(),
            cancel: self.cancel.clone(),
            metrics: self.member.as_ref().map(|it| Arc::clone(&it.metrics)),
            throttle: self.member.clone().map(Throttle::new),
        }
    }
}

impl<F> IncrementalSyncFile<F> {
    /// Returns the wrapped file.
    pub(crate) fn into_inner(self) -> F {
        self.file
    }
}

impl<F: DiskFile> IncrementalSyncFile<F> {
    /// Adds `bytes` to the count of unsynced bytes, and syncs the file once that count reaches
    /// [`STEP_BYTES`]. If the member is shutting down, returns an error instead of syncing.
    fn on_written(&mut self, bytes: u64) -> Result<(), DiskError> {
        self.unsynced_bytes += bytes;
        if self.unsynced_bytes >= step_bytes() {
            if self.cancel.is_set() {
                return Err(DiskError {
                    operation: "write",
                    path: self.path.clone(),
                    kind: DiskErrorKind::Failed,
                    message: "the member is shutting down".to_owned(),
                });
            }
            self.sync()?;
        }
        if let Some(throttle) = &mut self.throttle {
            throttle.wait_after(bytes);
        }
        Ok(())
    }
}

impl<D: Disk> Disk for IncrementalSyncDisk<D> {
    type File = IncrementalSyncFile<D::File>;

    fn list(&self, directory: &str) -> Result<Vec<String>, DiskError> {
        self.disk.list(directory)
    }

    fn make_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        self.disk.make_directory(directory)
    }

    fn create(&mut self, path: &str, length: u64) -> Result<Self::File, DiskError> {
        let file = self.disk.create(path, 0)?;
        let mut file = self.file(path, file);
        if let Err(error) = file.truncate(length) {
            // Extending the file may have failed because the disk is full. Try to remove the
            // partial file, to free the space that it took.
            let _ = self.disk.remove(path);
            return Err(error);
        }
        Ok(file)
    }

    fn allocate(&mut self, path: &str, length: u64) -> Result<Self::File, DiskError> {
        let file = self.disk.allocate(path, length)?;
        Ok(self.file(path, file))
    }

    fn open(&mut self, path: &str) -> Result<Self::File, DiskError> {
        let file = self.disk.open(path)?;
        Ok(self.file(path, file))
    }

    fn map(&mut self, path: &str) -> Result<Content, DiskError> {
        self.disk.map(path)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.disk.rename(from, to)
    }

    fn remove(&mut self, path: &str) -> Result<(), DiskError> {
        self.disk.remove(path)
    }

    fn sync_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        self.disk.sync_directory(directory)
    }
}

impl<F: DiskFile> DiskFile for IncrementalSyncFile<F> {
    fn length(&self) -> u64 {
        self.file.length()
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        self.file.read()
    }

    fn content(&self) -> Result<Content, DiskError> {
        self.file.content()
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.file.write_at(offset, bytes)?;
        self.on_written(bytes.len() as u64)
    }

    fn truncate(&mut self, length: u64) -> Result<(), DiskError> {
        while self.file.length() < length {
            let step = (length - self.file.length()).min(step_bytes());
            self.file.truncate(self.file.length() + step)?;
            self.on_written(step)?;
        }
        self.file.truncate(length)
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        self.unsynced_bytes = 0;
        let started = Instant::now();
        self.file.sync()?;
        if let Some(metrics) = &self.metrics {
            metrics.commit.observe(started.elapsed());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MmapDisk;

    fn disk() -> (tempfile::TempDir, IncrementalSyncDisk<MmapDisk>) {
        let directory = tempfile::tempdir().unwrap();
        let disk = MmapDisk::open(directory.path().join("data")).unwrap();
        (directory, IncrementalSyncDisk::new(disk))
    }

    #[test]
    fn canceled_write_fails_at_the_next_step() {
        let (_directory, mut disk) = disk();
        let mut file = disk.create("file", STEP_BYTES).unwrap();
        disk.cancel.set();
        let error = file.truncate(100 * STEP_BYTES).unwrap_err();
        assert_eq!(error.to_string(), "write file: the member is shutting down");
        assert_eq!(file.length(), 2 * STEP_BYTES);
    }

    #[test]
    fn incremental_sync_preserves_contents() {
        let (_directory, mut disk) = disk();
        let length = 2 * STEP_BYTES + 17;
        let mut file = disk.create("file", length).unwrap();
        assert_eq!(file.length(), length);
        assert!(file.read().unwrap().iter().all(|byte| *byte == 0));
        let bytes = vec![7; STEP_BYTES as usize + 1];
        file.write_at(STEP_BYTES, &bytes).unwrap();
        file.truncate(2 * STEP_BYTES).unwrap();
        file.sync().unwrap();
        let read = disk.open("file").unwrap().into_inner().read().unwrap();
        assert_eq!(read.len() as u64, 2 * STEP_BYTES);
        let (zeros, sevens) = read.split_at(STEP_BYTES as usize);
        assert!(zeros.iter().all(|byte| *byte == 0));
        assert!(sevens.iter().all(|byte| *byte == 7));
    }
}
