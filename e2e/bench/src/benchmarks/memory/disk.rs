//! Measures a server's disk usage, and moves its files into or out of the page cache.

use std::fs::{DirEntry, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Returns the bytes allocated to all files under `directory`.
pub(super) fn directory_bytes(directory: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else {
        return 0; // The directory was removed concurrently.
    };
    let entry_bytes = |entry: DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    entries.flatten().map(entry_bytes).sum()
}

/// Syncs the file system that holds `directory`, and returns its used bytes.
pub(super) fn file_system_bytes(directory: &Path) -> Result<u64, String> {
    let used = File::open(directory).and_then(|directory| {
        #[cfg(target_os = "linux")]
        rustix::fs::syncfs(&directory)?;
        let stats = rustix::fs::fstatvfs(&directory)?;
        Ok((stats.f_blocks - stats.f_bfree) * stats.f_frsize)
    });
    used.map_err(|error| format!("{}: {error}", directory.display()))
}

/// Evicts a file from the page cache.
#[cfg(target_os = "linux")]
pub(super) fn evict(file: &mut File) -> io::Result<()> {
    file.sync_data()?;
    Ok(rustix::fs::fadvise(
        file,
        0,
        None,
        rustix::fs::Advice::DontNeed,
    )?)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn evict(_file: &mut File) -> io::Result<()> {
    Err(io::Error::other("evicting cached files needs Linux"))
}

/// Reads a file to load it into the page cache, as far as memory allows.
pub(super) fn cache(file: &mut File) -> io::Result<()> {
    let mut file = io::BufReader::with_capacity(1 << 20, file);
    io::copy(&mut file, &mut io::sink()).map(drop)
}

/// Applies `work` to every file under `path`, recursively.
pub(super) fn for_each_file(path: &Path, work: fn(&mut File) -> io::Result<()>) -> io::Result<()> {
    if !path.is_dir() {
        return work(&mut File::open(path)?);
    }
    std::fs::read_dir(path)?.try_for_each(|entry| for_each_file(&entry?.path(), work))
}
