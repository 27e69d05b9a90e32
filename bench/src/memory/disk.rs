//! How many bytes of a disk a server takes, and whether the system has them in its cache.

use std::fs::{DirEntry, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The blocks of all files below a directory.
pub(super) fn directory_bytes(directory: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else {
        return 0; // It was removed just now.
    };
    let entry_bytes = |entry: DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    entries.flatten().map(entry_bytes).sum()
}

/// All that is used of its file system, once everything is written.
pub(super) fn file_system_bytes(directory: &Path) -> Result<u64, String> {
    let used = File::open(directory).and_then(|directory| {
        rustix::fs::syncfs(&directory)?;
        let stats = rustix::fs::fstatvfs(&directory)?;
        Ok((stats.f_blocks - stats.f_bfree) * stats.f_frsize)
    });
    used.map_err(|error| format!("{}: {error}", directory.display()))
}

/// Has the system forget a file.
pub(super) fn evict(file: &mut File) -> io::Result<()> {
    file.sync_data()?;
    Ok(rustix::fs::fadvise(
        file,
        0,
        None,
        rustix::fs::Advice::DontNeed,
    )?)
}

/// Has the system keep a file, as far as there is room.
pub(super) fn cache(file: &mut File) -> io::Result<()> {
    let mut file = io::BufReader::with_capacity(1 << 20, file);
    io::copy(&mut file, &mut io::sink()).map(drop)
}

/// Does that to all files below a directory.
pub(super) fn for_each_file(path: &Path, work: fn(&mut File) -> io::Result<()>) -> io::Result<()> {
    if !path.is_dir() {
        return work(&mut File::open(path)?);
    }
    std::fs::read_dir(path)?.try_for_each(|entry| for_each_file(&entry?.path(), work))
}
