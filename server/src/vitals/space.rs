//! The node's latest decisions about disk space, and the measurements that other threads
//! contribute.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, Weak};

use quorate_core::machine::node::space::SpaceStatus;

use crate::host::lock;

/// The disk space of one member, for all threads.
#[derive(Debug, Default)]
pub(crate) struct SharedSpace {
    status: Mutex<SpaceStatus>,
    /// Whether the WAL thread must not keep a preallocated segment.
    pub(crate) drops_spare: AtomicBool,
    /// Passes `SpaceCommand::ReleaseReplacedFiles` to the eviction thread, which resets it.
    pub(crate) needs_replaced_files: AtomicBool,
    /// The size of the deleted checkpoints and WAL segments that values are still read from.
    pub(crate) replaced_bytes: AtomicU64,
    /// Counts `SpaceCommand::ReleaseHistory`, for the snapshot writers.
    pub(crate) history_requests: AtomicU64,
    pub(crate) wal_tail_bytes: AtomicU64,
    pub(crate) spools: Spools,
}

impl SharedSpace {
    pub(crate) fn publish(&self, status: SpaceStatus) {
        *lock(&self.status) = status;
    }

    pub(crate) fn status(&self) -> SpaceStatus {
        *lock(&self.status)
    }
}

/// The unlinked files that buffer snapshots for slow clients.
#[derive(Debug, Default)]
pub(crate) struct Spools(Mutex<Vec<Weak<SpoolFile>>>);

/// One such file, as a FIFO queue of bytes. Its operations block on the disk, and fail once the
/// member has taken its space back.
#[derive(Debug)]
pub(crate) struct Spool {
    file: Arc<SpoolFile>,
    /// The part of the file that has been pushed but not popped.
    queued: Range<u64>,
}

/// The file, or `None` after it was revoked.
type SpoolFile = Mutex<Option<File>>;

impl Spools {
    pub(crate) fn add(&self, file: File) -> Spool {
        let file = Arc::new(Mutex::new(Some(file)));
        lock(&self.0).push(Arc::downgrade(&file));
        Spool { file, queued: 0..0 }
    }

    pub(crate) fn bytes(&self) -> u64 {
        let size = |spool: Arc<SpoolFile>| Some(lock(&spool).as_ref()?.metadata().ok()?.len());
        self.open().into_iter().filter_map(size).sum()
    }

    /// Closes all files, which frees their space. Returns their size.
    pub(crate) fn revoke_all(&self) -> u64 {
        let files = self.open().into_iter().filter_map(|it| lock(&it).take());
        files.filter_map(|it| Some(it.metadata().ok()?.len())).sum()
    }

    fn open(&self) -> Vec<Arc<SpoolFile>> {
        let mut spools = lock(&self.0);
        spools.retain(|it| it.strong_count() > 0);
        spools.iter().filter_map(Weak::upgrade).collect()
    }
}

impl Spool {
    pub(crate) fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.is_empty() {
            // Start over, so that the file does not grow for a client that keeps catching up.
            self.queued = 0..0;
        }
        self.with_file(|file| {
            file.write_all_at(bytes, self.queued.end)?;
            // The sync is not for durability. It prevents hundreds of MiB of dirty pages from being
            // flushed at once, which would delay WAL syncs.
            file.sync_data()
        })?;
        self.queued.end += bytes.len() as u64;
        Ok(())
    }

    /// Removes and returns the oldest bytes, up to `bytes_max`.
    pub(crate) fn pop(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let length = (self.queued.end - self.queued.start).min(bytes_max as u64);
        let mut bytes = vec![0; length as usize];
        self.with_file(|file| file.read_exact_at(&mut bytes, self.queued.start))?;
        self.queued.start += length;
        Ok(bytes)
    }

    /// Returns another handle to the file, for slow work that must not block [`Spools::bytes`].
    pub(crate) fn try_clone_file(&self) -> io::Result<File> {
        self.with_file(File::try_clone)
    }

    fn with_file<T>(&self, operation: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        let revoked = "the member needed the disk space that buffered it for a slow client; retry";
        match &*lock(&self.file) {
            Some(file) => operation(file),
            None => Err(io::Error::new(io::ErrorKind::StorageFull, revoked)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revoked_spool_frees_its_space_and_fails_instead_of_ending_early() {
        let spools = Spools::default();
        let mut spool = spools.add(tempfile::tempfile().unwrap());
        spool.push(&[7; 100]).unwrap();
        spool.pop(50).unwrap();
        assert_eq!(spools.bytes(), 100);
        assert_eq!([spools.revoke_all(), spools.revoke_all()], [100, 0]);
        assert_eq!(spools.bytes(), 0);
        assert!(spool.pop(50).is_err() && spool.push(&[7]).is_err());
    }

    #[test]
    fn spool_keeps_the_order_and_reuses_its_space_once_it_is_empty() {
        let spools = Spools::default();
        let mut spool = spools.add(tempfile::tempfile().unwrap());
        for _ in 0..2 {
            spool.push(b"abc").unwrap();
            assert_eq!(spool.pop(2).unwrap(), b"ab");
            spool.push(b"de").unwrap();
            assert_eq!(spool.pop(9).unwrap(), b"cde");
            assert!(spool.is_empty());
            assert_eq!(spools.bytes(), 5);
        }
    }
}
