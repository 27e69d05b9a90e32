//! The Linux implementations.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

pub(crate) use crate::host::sys::linux::{
    is_cached, load_pages, lock_memory, lock_segment, set_time_slice, unlock_segment,
};
use crate::host::sys::seccomp::OptionalCall;

/// `BTRFS_SUPER_MAGIC`.
const BTRFS: u32 = 0x9123_683e;

/// Opens a file for direct I/O, or for buffered I/O if its file system has nothing else.
pub(crate) fn open_uncached(
    open: impl Fn(rustix::fs::OFlags) -> io::Result<File>,
) -> io::Result<File> {
    use rustix::fs::OFlags;
    match open(OFlags::RDONLY | OFlags::DIRECT) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => open(OFlags::RDONLY),
        opened => opened,
    }
}

/// Switches `file` to buffered I/O. Returns whether it was using direct I/O.
pub(crate) fn disable_direct(file: &File) -> io::Result<bool> {
    let flags = rustix::fs::fcntl_getfl(file)?;
    rustix::fs::fcntl_setfl(file, flags - rustix::fs::OFlags::DIRECT)?;
    Ok(flags.contains(rustix::fs::OFlags::DIRECT))
}

/// Reserves blocks with `fallocate`, to limit fragmentation and to detect a full disk before
/// writing.
pub(crate) fn allocate(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};
    use rustix::io::{Errno, retry_on_intr};
    if bytes == 0 {
        return Ok(());
    }
    match retry_on_intr(|| fallocate(file, FallocateFlags::empty(), offset, bytes)) {
        // Not every file system supports `fallocate`. That is harmless, because the caller then
        // fills the range with zeros, which also reserves the blocks.
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether a Linux file lease (`F_SETLEASE`) reliably shows that another process is using
/// `file`. That is not so on a stacked or network file system, such as overlayfs, FUSE or NFS,
/// where a process can open the underlying file without breaking the lease.
pub(crate) fn has_reliable_leases(file: &File) -> bool {
    const EXT4: u32 = 0xef53;
    const XFS: u32 = 0x5846_5342;
    const F2FS: u32 = 0xf2f5_2010;
    const TMPFS: u32 = 0x0102_1994;
    matches!(
        file_system_type(file),
        Some(EXT4 | XFS | BTRFS | F2FS | TMPFS)
    )
}

/// Returns the size and free space of the file system that holds `file`, if they are known.
pub(crate) fn volume_stats(file: impl AsFd) -> Option<rustix::fs::StatVfs> {
    OptionalCall::Fstatfs.check().ok()?;
    rustix::fs::fstatvfs(file).ok()
}

fn file_system_type(file: &File) -> Option<u32> {
    OptionalCall::Fstatfs.check().ok()?;
    Some(rustix::fs::fstatfs(file).ok()?.f_type as u32)
}

/// Returns `true` only if it is certain that no process has another descriptor or a mapping of
/// `file`. The test is a request for a write lease (`F_SETLEASE`), which the kernel grants only to
/// a file's sole user.
pub(crate) fn is_only_user(file: &File) -> bool {
    has_reliable_leases(file) && crate::host::sys::linux::probe_write_lease(file).is_ok()
}

/// Returns whether `file` is on btrfs, without the `NOCOW` flag.
pub(crate) fn is_copy_on_write(file: &File) -> bool {
    use rustix::fs::{IFlags, ioctl_getflags};
    file_system_type(file) == Some(BTRFS)
        && OptionalCall::Ioctl.is_usable()
        && ioctl_getflags(file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW))
}

/// Returns whether the process may call `pwritev`.
pub(crate) fn has_vectored_writes() -> bool {
    OptionalCall::Pwritev.is_usable()
}

/// Makes the kernel close a connection whose peer accepts no data for `timeout`. Returns the
/// timeout if the caller must enforce it instead.
pub(crate) fn set_user_timeout(socket: &impl AsFd, timeout: Option<Duration>) -> Option<Duration> {
    // This fails on Unix sockets, which do not need it because the client is on the same machine.
    let _ = socket2::SockRef::from(socket).set_tcp_user_timeout(timeout);
    None
}

/// If over `bytes` in a TCP socket's send queue are unacknowledged, returns how long the peer has
/// accepted none of them. Data in flight waits for the network, and not for the peer.
pub(crate) fn backlog_refused_for(socket: &impl AsFd, bytes: usize) -> Option<Duration> {
    use crate::host::sys::linux::{send_queue_bytes, tcp_info};
    /// The consecutive retransmission timeouts after which the peer counts as gone. They take 3 s
    /// on a LAN, and longer on a link with a long queue.
    const BACKOFF_MAX: u8 = 4;

    if send_queue_bytes(socket.as_fd()).ok()? <= bytes {
        return None;
    }
    let info = tcp_info(socket.as_fd()).ok()?;
    if info.tcpi_unacked == 0 {
        // The peer has closed its receive window.
        return Some(Duration::from_millis(info.tcpi_last_data_sent.into()));
    }
    (info.tcpi_backoff < BACKOFF_MAX).then_some(Duration::ZERO)
}

/// Opens a file under `/proc`, by its full path.
pub(crate) fn open_proc(path: &str) -> io::Result<File> {
    File::open(path)
}

/// Returns the nice value of the calling thread.
pub(crate) fn thread_nice() -> io::Result<i32> {
    OptionalCall::Getpriority.check()?;
    Ok(rustix::process::getpriority_process(None)?)
}

pub(crate) fn set_thread_nice(nice: i32) -> io::Result<()> {
    OptionalCall::Setpriority.check()?;
    Ok(rustix::process::setpriority_process(None, nice)?)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};

    use quorate_testkit::wait_until;

    use super::*;

    #[tokio::test]
    async fn a_backlog_is_refused_until_the_peer_reads() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut socket, _) = listener.accept().unwrap();
        socket.write_all(b"ping").unwrap();
        assert_eq!(backlog_refused_for(&socket, 100), None);
        socket.set_nonblocking(true).unwrap();
        while socket.write(&[0; 1 << 16]).is_ok() {}
        let refused_for = || backlog_refused_for(&socket, 100);
        wait_until("the stall", async || refused_for() > Some(Duration::ZERO)).await;
        std::thread::spawn(move || io::copy(&mut peer, &mut io::sink()));
        wait_until("the delivery", async || refused_for().is_none()).await;
    }
}
