//! The system calls that only Linux has. Other modules use them through `platform`.

use std::ffi::{c_int, c_long, c_void};
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::IS_MEMORY_LOCKED;
use super::seccomp::OptionalCall;

/// Locks each page of the process into RAM when it is first accessed, except for files that
/// [`super::map`] maps. Freed pages can still be returned to the kernel.
pub(crate) fn lock_memory() -> io::Result<()> {
    use rustix::mm::{MlockAllFlags, mlockall};

    OptionalCall::Mlockall.check()?;
    // `map` and `madvise` make these calls once memory is locked.
    OptionalCall::Munlock.check()?;
    OptionalCall::Mlock2.check()?;
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?;
    IS_MEMORY_LOCKED.store(true, Ordering::Relaxed);
    Ok(())
}

/// Returns whether all of `part`, a slice of a mapped file, is in the page cache. If that is
/// unknown, the pages count as cached.
pub(crate) fn is_cached(part: &[u8]) -> bool {
    const PAGES_MAX: usize = 64;
    if !OptionalCall::Mincore.is_usable() {
        return true;
    }
    part.chunks((PAGES_MAX - 1) * page_size()).all(|chunk| {
        let (start, length) = page_range(chunk);
        // The entries that the call leaves alone, past the chunk or after a failure, count as
        // cached.
        let mut pages = [1_u8; PAGES_MAX];
        // SAFETY: The call writes one byte for each page, and the chunk spans at most `PAGES_MAX`.
        unsafe { libc::mincore(start, length, pages.as_mut_ptr()) };
        pages.iter().all(|page| page & 1 == 1)
    })
}

/// Reads `part`, a slice of a mapped file, into the page cache. Returns `false` where an access
/// would raise `SIGBUS`.
///
/// The kernel copies one byte of each page to a scratch file, and so takes the page faults in place
/// of this thread. Unlike `pread`, that needs no open descriptor for each mapped file.
/// `MADV_POPULATE_READ` would retry an unreadable sector forever on Linux 5.14 to 6.8.
pub(crate) fn load_pages(part: &[u8]) -> bool {
    use rustix::io::{Errno, pwritev, retry_on_intr};
    /// Below `IOV_MAX`, with one more byte for a chunk that starts within a page.
    const PAGES_MAX: usize = 256;

    let scratch = scratch_file();
    part.chunks(PAGES_MAX * page_size()).all(|chunk| {
        let bytes = || chunk.iter().step_by(page_size()).chain(chunk.last());
        let slices: Vec<_> = bytes()
            .map(|it| IoSlice::new(std::slice::from_ref(it)))
            .collect();
        match scratch.map(|it| retry_on_intr(|| pwritev(it, &slices, 0))) {
            Some(Ok(copied)) => copied == slices.len(),
            Some(Err(Errno::FAULT)) => false,
            Some(Err(_)) | None => {
                // Fallback: touch the pages directly, which can raise `SIGBUS`.
                bytes().for_each(|byte| _ = std::hint::black_box(*byte));
                true
            }
        }
    })
}

/// Returns the file to which [`load_pages`] copies. A failure is not remembered, because it may be
/// temporary, as when the process is out of descriptors.
fn scratch_file() -> Option<&'static OwnedFd> {
    use rustix::fs::{MemfdFlags, memfd_create};
    static SCRATCH: OnceLock<OwnedFd> = OnceLock::new();

    if let Some(file) = SCRATCH.get() {
        return Some(file);
    }
    if !OptionalCall::MemfdCreate.is_usable() || !OptionalCall::Pwritev.is_usable() {
        return None;
    }
    let file = memfd_create("page-loader", MemfdFlags::CLOEXEC).ok()?;
    Some(SCRATCH.get_or_init(|| file))
}

/// Returns the address and length of `part`, extended to the start of its first page.
fn page_range(part: &[u8]) -> (*mut c_void, usize) {
    let before = part.as_ptr().addr() % page_size();
    (
        part.as_ptr().wrapping_sub(before).cast_mut().cast(),
        before + part.len(),
    )
}

fn page_size() -> usize {
    // SAFETY: The call takes only a number.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

/// Takes an exclusive open file description (OFD) lock without blocking. OFD locks are independent
/// of `flock`. Where they are missing, as in older versions of gVisor, this function uses `flock`,
/// as etcd does.
pub(crate) fn lock_segment(file: &File) -> io::Result<()> {
    if has_description_locks(file) {
        description_lock(file, libc::F_OFD_SETLK, libc::F_WRLCK)
    } else {
        Ok(file.try_lock()?)
    }
}

pub(crate) fn unlock_segment(file: &File) -> io::Result<()> {
    description_lock(file, libc::F_OFD_SETLK, libc::F_UNLCK).or_else(|_| file.unlock())
}

/// A query succeeds even if another process holds the lock, so a conflict is never mistaken for a
/// missing feature, whichever error the kernel or a seccomp filter returns.
fn has_description_locks(file: &File) -> bool {
    description_lock(file, libc::F_OFD_GETLK, libc::F_RDLCK).is_ok()
}

fn description_lock(file: &File, command: c_int, kind: c_int) -> io::Result<()> {
    // SAFETY: `flock` contains only integers, so all zeros is a valid value.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind as libc::c_short;
    lock.l_whence = libc::SEEK_SET as libc::c_short;
    // SAFETY: The descriptor is open, and the OFD commands access only `lock`.
    check(unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) }.into())
}

/// Takes a Linux write lease (`F_SETLEASE`) on `file` and releases it immediately. This tests
/// whether the file is in use: the kernel grants the lease only if no process has another
/// descriptor or a mapping of the file.
pub(crate) fn probe_write_lease(file: &File) -> io::Result<()> {
    /// The libc crate lacks this constant on most targets. Its value is the same on every target
    /// that Quorate supports.
    const F_SETSIG: c_int = 10;
    let set = |command: c_int, value: c_int| {
        // SAFETY: The descriptor is open, and these commands take only integers.
        check(unsafe { libc::fcntl(file.as_raw_fd(), command, value) }.into())
    };
    // A Linux file lease (`F_SETLEASE`) makes the kernel signal this process if any process opens
    // the file. Use SIGURG as that signal, because SIGURG is ignored by default.
    set(F_SETSIG, libc::SIGURG)?;
    set(libc::F_SETLEASE, libc::F_WRLCK)?;
    set(libc::F_SETLEASE, libc::F_UNLCK)
}

/// Requests a scheduler time slice for the calling thread. Kernels before 6.12 ignore the request.
pub(crate) fn set_time_slice(slice: Duration) -> io::Result<()> {
    OptionalCall::Getpriority.check()?;
    OptionalCall::SchedSetattr.check()?;
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: 0,
        sched_flags: libc::SCHED_FLAG_KEEP_POLICY as u64,
        sched_nice: rustix::process::getpriority_process(None)?,
        sched_priority: 0,
        sched_runtime: slice.as_nanos() as u64,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: The kernel reads `attributes.size` bytes and does not keep the pointer.
    check(unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) })
}

/// Returns the bytes that were written to a TCP socket, and that its peer has not acknowledged.
pub(crate) fn send_queue_bytes(socket: BorrowedFd<'_>) -> io::Result<usize> {
    OptionalCall::Ioctl.check()?;
    let mut bytes: c_int = 0;
    // SAFETY: The descriptor is open, and this request writes one `int`.
    check(unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) }.into())?;
    Ok(bytes as usize)
}

pub(crate) fn tcp_info(socket: BorrowedFd<'_>) -> io::Result<libc::tcp_info> {
    // SAFETY: `tcp_info` contains only integers, so all zeros is a valid value.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut size = size_of::<libc::tcp_info>() as libc::socklen_t;
    let (socket, into) = (socket.as_raw_fd(), (&raw mut info).cast());
    // SAFETY: The descriptor is open, and the kernel writes at most `size` bytes to `into`.
    let result =
        unsafe { libc::getsockopt(socket, libc::SOL_TCP, libc::TCP_INFO, into, &raw mut size) };
    check(result.into()).map(|()| info)
}

fn check(result: c_long) -> io::Result<()> {
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the calling thread's time slice, or zero if the kernel has no configurable slices.
#[cfg(test)]
pub(crate) fn time_slice() -> Duration {
    // SAFETY: `sched_attr` contains only integers, so all zeros is a valid value.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let (into, size) = (&raw mut attributes, size_of::<libc::sched_attr>());
    // SAFETY: The kernel writes at most `size` bytes to `into`.
    check(unsafe { libc::syscall(libc::SYS_sched_getattr, 0, into, size, 0) }).unwrap();
    Duration::from_nanos(attributes.sched_runtime)
}
