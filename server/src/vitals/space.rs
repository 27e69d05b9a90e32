//! The node's latest decisions about disk space, and the measurements that other threads
//! contribute.

use std::fs::File;
use std::io::{self, Read, Write as _};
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

/// One such file. Every operation fails once the member has taken its space back.
#[derive(Debug)]
pub(crate) struct Spool(Arc<SpoolFile>);

/// The file, or `None` after it was revoked.
type SpoolFile = Mutex<Option<File>>;

impl Spools {
    pub(crate) fn add(&self, file: File) -> Spool {
        let file = Arc::new(Mutex::new(Some(file)));
        lock(&self.0).push(Arc::downgrade(&file));
        Spool(file)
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
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        // The sync is not for durability. It prevents hundreds of MiB of dirty pages from being
        // flushed at once, which would delay WAL syncs.
        self.with_file(|file| file.write_all(bytes).and_then(|()| file.sync_data()))
    }

    pub(crate) fn rewind(&mut self) -> io::Result<()> {
        self.with_file(io::Seek::rewind)
    }

    fn with_file<T>(&self, operation: impl FnOnce(&mut File) -> io::Result<T>) -> io::Result<T> {
        let revoked = "the member needed the disk space that buffered it for a slow client; retry";
        match &mut *lock(&self.0) {
            Some(file) => operation(file),
            None => Err(io::Error::new(io::ErrorKind::StorageFull, revoked)),
        }
    }
}

impl Read for Spool {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.with_file(|file| file.read(buffer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revoked_spool_frees_its_space_and_fails_instead_of_ending_early() {
        let spools = Spools::default();
        let mut spool = spools.add(tempfile::tempfile().unwrap());
        spool.append(&[7; 100]).unwrap();
        spool.rewind().unwrap();
        spool.read_exact(&mut [0; 50]).unwrap();
        assert_eq!(spools.bytes(), 100);
        assert_eq!([spools.revoke_all(), spools.revoke_all()], [100, 0]);
        assert_eq!(spools.bytes(), 0);
        assert!(spool.read(&mut [0; 50]).is_err() && spool.append(&[7]).is_err());
    }
}
