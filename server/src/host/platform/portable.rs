//! The fallbacks. `linux.rs` documents the contract of each function.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::time::Duration;

/// Uses `flock`, as etcd does on these systems.
pub(crate) fn lock_segment(file: &File) -> io::Result<()> {
    Ok(file.try_lock()?)
}

pub(crate) fn unlock_segment(file: &File) -> io::Result<()> {
    file.unlock()
}

/// Reads may still be served from pages that are already cached.
pub(crate) fn open_uncached(
    open: impl Fn(rustix::fs::OFlags) -> io::Result<File>,
) -> io::Result<File> {
    let file = open(rustix::fs::OFlags::RDONLY)?;
    #[cfg(target_vendor = "apple")]
    let _ = rustix::fs::fcntl_nocache(&file, true);
    Ok(file)
}

pub(crate) fn disable_direct(_: &File) -> io::Result<bool> {
    Ok(false)
}

/// Reading a cold value then blocks its thread.
pub(crate) fn is_cached(_: &[u8]) -> bool {
    true
}

pub(crate) fn load_pages(_: &[u8]) -> bool {
    true
}

pub(crate) fn is_copy_on_write(_: &File) -> bool {
    false
}

/// The caller writes zeros, which also reserves the blocks.
pub(crate) fn allocate(_: &File, _: u64, _: u64) -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
pub(crate) fn has_reliable_leases(_: &File) -> bool {
    false
}

pub(crate) fn volume_stats(file: impl AsFd) -> Option<rustix::fs::StatVfs> {
    rustix::fs::fstatvfs(file).ok()
}

pub(crate) fn is_only_user(_: &File) -> bool {
    false
}

pub(crate) fn has_vectored_writes() -> bool {
    true
}

pub(crate) fn set_user_timeout(_: &impl AsFd, timeout: Option<Duration>) -> Option<Duration> {
    timeout
}

/// Only the data that the kernel takes from the member then counts as progress.
pub(crate) fn backlog_refused_for(_: &impl AsFd, _: usize) -> Option<Duration> {
    None
}

pub(crate) fn open_proc(_: &str) -> io::Result<File> {
    unsupported()
}

pub(crate) fn lock_memory() -> io::Result<()> {
    unsupported()
}

/// POSIX has nice values only for whole processes.
pub(crate) fn thread_nice() -> io::Result<i32> {
    unsupported()
}

pub(crate) fn set_thread_nice(_: i32) -> io::Result<()> {
    unsupported()
}

pub(crate) fn set_time_slice(_: Duration) -> io::Result<()> {
    unsupported()
}

fn unsupported<T>() -> io::Result<T> {
    Err(io::Error::new(
        ErrorKind::Unsupported,
        "supported only on Linux",
    ))
}
