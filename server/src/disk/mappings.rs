//! Tracks which files this process has memory-mapped, so that it never truncates one of them.
//! Touching a mapped page beyond the end of its file raises `SIGBUS`.
//!
//! The kernel cannot reliably tell whether a file is mapped. A Linux file lease (`F_SETLEASE`)
//! misses mappings on overlayfs, where a mapping refers to the underlying file and the lease does
//! not cover that file. Every mapping of a data file must therefore be created as a [`Mapping`].

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Deref;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Mutex, MutexGuard, PoisonError};

use memmap2::Mmap;

/// Device and inode number.
type FileId = (u64, u64);

/// The files that this process has mapped or is truncating. The table is global, because the same
/// file can be reached through any number of paths and handles.
static USES: Mutex<BTreeMap<FileId, Use>> = Mutex::new(BTreeMap::new());

#[derive(Debug)]
enum Use {
    Mappings(usize),
    Truncation,
}

/// A read-only mapping of a whole file.
#[derive(Debug)]
pub(super) struct Mapping {
    map: Mmap,
    /// A claim on the file that prevents it from being truncated while it is mapped. This field is
    /// declared after `map`, so that the claim is released only after the file is unmapped.
    _claim: Claim,
}

impl Mapping {
    pub(super) fn new(file: &File) -> io::Result<Self> {
        let claim = Claim::shared(file)?;
        let map = crate::host::sys::map(file)?;
        Ok(Self { map, _claim: claim })
    }
}

impl Deref for Mapping {
    type Target = Mmap;

    fn deref(&self) -> &Mmap {
        &self.map
    }
}

impl AsRef<[u8]> for Mapping {
    fn as_ref(&self) -> &[u8] {
        &self.map
    }
}

/// A claim on a file, either for memory-mapping it or for truncating it. The two kinds of claim
/// exclude each other, so this process never truncates a file that it has mapped.
#[derive(Debug)]
pub(super) struct Claim(FileId);

impl Claim {
    /// Claims `file` for truncation. Returns `None` if this process has mapped it or is already
    /// truncating it.
    pub(super) fn exclusive(file: &File) -> Option<Self> {
        let id = id_of(file).ok()?;
        let mut uses = uses();
        if uses.contains_key(&id) {
            return None;
        }
        uses.insert(id, Use::Truncation);
        Some(Self(id))
    }

    fn shared(file: &File) -> io::Result<Self> {
        let id = id_of(file)?;
        match uses().entry(id).or_insert(Use::Mappings(0)) {
            Use::Mappings(count) => *count += 1,
            Use::Truncation => {
                return Err(io::Error::new(ErrorKind::NotFound, "the file was deleted"));
            }
        }
        Ok(Self(id))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut uses = uses();
        match uses.get_mut(&self.0) {
            Some(Use::Mappings(count)) if *count > 1 => *count -= 1,
            _ => drop(uses.remove(&self.0)),
        }
    }
}

fn id_of(file: &File) -> io::Result<FileId> {
    let metadata = file.metadata()?;
    Ok((metadata.dev(), metadata.ino()))
}

fn uses() -> MutexGuard<'static, BTreeMap<FileId, Use>> {
    USES.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use quorate_core::primitives::disk::{Disk as _, DiskFile as _};

    use super::*;
    use crate::disk::MmapDisk;

    #[test]
    fn a_file_cannot_be_truncated_while_any_mapping_of_it_exists() {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = MmapDisk::open(directory.path()).unwrap();
        let created = disk.create("file", 100).unwrap();
        let file = File::open(directory.path().join("file")).unwrap();
        let mut slices = vec![
            created.read().unwrap().slice(..1),
            created.content().unwrap().bytes().slice(..1),
            disk.map("file").unwrap().bytes().slice(..1),
        ];
        while let Some(_slice) = slices.pop() {
            assert!(Claim::exclusive(&file).is_none());
        }
        let truncation = Claim::exclusive(&file).unwrap();
        assert!(disk.map("file").is_err());
        drop(truncation);
        disk.map("file").unwrap();
    }
}
