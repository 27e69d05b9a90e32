//! How many bytes of a disk a server takes.

use std::fs::{DirEntry, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The blocks of all files below a directory.
pub(super) fn of_files(directory: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else {
        return 0; // It was removed just now.
    };
    let of = |entry: DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => of_files(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    entries.flatten().map(of).sum()
}

/// All that is used of its file system, once everything is written.
pub(super) fn of_file_system(directory: &Path) -> Result<u64, String> {
    let used = File::open(directory).and_then(|directory| {
        rustix::fs::syncfs(&directory)?;
        let system = rustix::fs::fstatvfs(&directory)?;
        Ok((system.f_blocks - system.f_bfree) * system.f_frsize)
    });
    used.map_err(|error| format!("{}: {error}", directory.display()))
}
