//! A disk that reads another one and discards every write, to run recovery without its repairs.

use bytes::Bytes;

use crate::disk::{Content, Disk, DiskError, DiskFile};

pub(super) struct DryRun<D>(pub(super) D);

/// `None` stands for a file that was created, and so does not exist.
pub(super) struct DryRunFile<F>(Option<F>);

impl<D: Disk> Disk for DryRun<D> {
    type File = DryRunFile<D::File>;

    fn list(&self, directory: &str) -> Result<Vec<String>, DiskError> {
        self.0.list(directory)
    }

    fn make_directory(&mut self, _: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn create(&mut self, _: &str, _: u64) -> Result<Self::File, DiskError> {
        Ok(DryRunFile(None))
    }

    fn open(&mut self, path: &str) -> Result<Self::File, DiskError> {
        Ok(DryRunFile(Some(self.0.open(path)?)))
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

impl<F: DiskFile> DiskFile for DryRunFile<F> {
    fn length(&self) -> u64 {
        self.0.as_ref().map_or(0, F::length)
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        self.0.as_ref().map_or(Ok(Bytes::new()), F::read)
    }

    fn content(&self) -> Result<Content, DiskError> {
        self.0.as_ref().map_or(Ok(Bytes::new().into()), F::content)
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
