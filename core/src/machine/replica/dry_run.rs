//! A dry-run disk that reads from another disk and discards all writes, so recovery can run without
//! modifying files.

use bytes::Bytes;

use crate::primitives::disk::{Content, Disk, DiskError, DiskFile};

/// The read-only subset of [`Disk`].
pub trait ReadDisk {
    /// The sorted names in `directory`.
    fn names(&self, directory: &str) -> Result<Vec<String>, DiskError>;

    /// The content of a file.
    fn read(&mut self, path: &str) -> Result<Content, DiskError>;
}

impl<D: Disk> ReadDisk for D {
    fn names(&self, directory: &str) -> Result<Vec<String>, DiskError> {
        self.list(directory)
    }

    fn read(&mut self, path: &str) -> Result<Content, DiskError> {
        self.open(path)?.content()
    }
}

/// A [`Disk`] that discards all changes. For example, the repair of a torn WAL tail is never
/// written. WAL recovery still gives the right result, because it reads only the intact part of
/// each segment.
#[derive(Debug)]
pub struct DryRun<D>(D);

/// A file on a [`DryRun`] disk. Writes are discarded, so a newly created file stays empty.
#[derive(Debug)]
pub struct DryRunFile(Content);

impl<D> DryRun<D> {
    /// Creates a dry-run disk that reads from `disk`.
    pub fn new(disk: D) -> Self {
        Self(disk)
    }
}

impl<D: ReadDisk> Disk for DryRun<D> {
    type File = DryRunFile;

    fn list(&self, directory: &str) -> Result<Vec<String>, DiskError> {
        self.0.names(directory)
    }

    fn make_directory(&mut self, _: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn create(&mut self, _: &str, _: u64) -> Result<Self::File, DiskError> {
        Ok(DryRunFile(Bytes::new().into()))
    }

    fn open(&mut self, path: &str) -> Result<Self::File, DiskError> {
        self.0.read(path).map(DryRunFile)
    }

    fn rename(&mut self, _: &str, _: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn remove(&mut self, _: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn sync_directory(&mut self, _: &str) -> Result<(), DiskError> {
        Ok(())
    }
}

impl DiskFile for DryRunFile {
    fn length(&self) -> u64 {
        self.0.bytes().len() as u64
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        Ok(self.0.bytes().clone())
    }

    fn content(&self) -> Result<Content, DiskError> {
        Ok(self.0.clone())
    }

    fn write_at(&mut self, _: u64, _: &[u8]) -> Result<(), DiskError> {
        Ok(())
    }

    fn truncate(&mut self, _: u64) -> Result<(), DiskError> {
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}
