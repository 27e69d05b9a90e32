//! Safe wrappers for system calls and for mimalloc's C API. No other module contains `unsafe` code.
//!
//! A call belongs here only if neither the standard library nor rustix offers it.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(crate) mod linux;
#[cfg(target_os = "linux")]
pub(crate) mod seccomp;

use std::ffi::{c_char, c_int, c_long, c_void};
use std::fs::File;
use std::io;
use std::os::fd::IntoRawFd as _;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use memmap2::{Mmap, UncheckedAdvice};
// Links mimalloc, whose C functions are declared below.
use mimalloc as _;
use rustix::process::{Resource, getrlimit};

/// Maps `file` read-only. Only `disk::mappings` may call this function, because that module ensures
/// that a mapped file is not truncated.
pub(crate) fn map(file: &File) -> io::Result<Mmap> {
    // SAFETY: A mapping is sound as long as the file is not truncated and the bytes that are read
    // do not change. The caller has registered the file as mapped (`disk::mappings::Claim`), so
    // this process does not truncate it, and file locks keep other processes away. Checkpoints and
    // backups are immutable. WAL segments are append-only, and their readers look only at the part
    // that is written.
    let map = unsafe { Mmap::map(file) }?;
    // File pages are never swapped, and locking them would pin every file-backed value in RAM.
    if IS_MEMORY_LOCKED.load(Ordering::Relaxed) {
        map.unlock()?;
    }
    Ok(map)
}

static IS_MEMORY_LOCKED: AtomicBool = AtomicBool::new(false);

/// Replaces the C library's `madvise`, and differs from it only with `--memory-mlock`.
///
/// mimalloc returns free pages with `MADV_DONTNEED`, which the kernel rejects for locked memory.
/// mimalloc has no hook for that call, so this function unlocks the range while it is discarded.
/// `MADV_DONTNEED_LOCKED` would do the same, but needs Linux 5.18.
///
/// # Safety
/// The same as for `madvise(2)`.
#[cfg(target_os = "linux")]
pub unsafe fn madvise(start: *mut c_void, length: usize, advice: c_int) -> c_int {
    use rustix::mm::{MlockFlags, mlock_with, munlock};

    // SAFETY: The arguments are the caller's. Locking and unlocking do not change any contents.
    unsafe {
        let advise = || libc::syscall(libc::SYS_madvise, start, length, advice) as c_int;
        let mut result = advise();
        if result != 0
            && advice == libc::MADV_DONTNEED
            && IS_MEMORY_LOCKED.load(Ordering::Relaxed)
            && munlock(start, length).is_ok()
        {
            result = advise();
            // No limit can reject this call: `memory::check` passed, and no mapping is split.
            let _ = mlock_with(start, length, MlockFlags::ONFAULT);
        }
        result
    }
}

/// Replaces the C library's `sysinfo`, and fails if the seccomp filter forbids that call. mimalloc
/// makes it before `main`, and tolerates a failure.
///
/// # Safety
/// The same as for `sysinfo(2)`.
#[cfg(target_os = "linux")]
pub unsafe fn sysinfo(info: *mut c_void) -> c_int {
    // SAFETY: The argument is the caller's, and every thread has its own `errno`.
    unsafe {
        if seccomp::OptionalCall::Sysinfo.is_allowed() {
            return libc::syscall(libc::SYS_sysinfo, info) as c_int;
        }
        *libc::__errno_location() = libc::ENOSYS;
    }
    -1
}

/// Hints that the kernel can drop the resident pages of `map`.
pub(crate) fn release_pages(map: &Mmap) {
    // SAFETY: The map is shared and its file does not change, so a released page is faulted in
    // again with the same bytes.
    let _ = unsafe { map.unchecked_advise(UncheckedAdvice::DontNeed) };
}

/// The socket to which the `SIGBUS` handler writes the faulting address. It is never closed.
static BUS_ERROR_SOCKET: AtomicI32 = AtomicI32::new(-1);

/// How long the `SIGBUS` handler waits for another thread to log the fault. That thread can block
/// forever if it needs a lock that the faulting thread holds.
const BUS_ERROR_TIMEOUT_MS: c_int = 5000;

/// Installs a `SIGBUS` handler that writes the faulting address to `socket`, in native byte order.
/// The handler then waits until the other end of `socket` is closed or a timeout expires, and lets
/// the signal kill the process.
pub(crate) fn report_bus_errors_to(socket: UnixStream) {
    BUS_ERROR_SOCKET.store(socket.into_raw_fd(), Ordering::Release);
    let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = on_bus_error;
    // SAFETY: All zeros is a valid `sigaction`, with an empty mask. The handler has the signature
    // that `SA_SIGINFO` requires.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as usize;
        action.sa_flags = libc::SA_SIGINFO;
        libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut());
    }
}

/// The `SIGBUS` handler. It is async-signal-safe: it neither allocates nor locks, and calls only
/// `write`, `poll`, `signal` and `raise`.
extern "C" fn on_bus_error(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    let mut socket = libc::pollfd {
        fd: BUS_ERROR_SOCKET.load(Ordering::Acquire),
        events: libc::POLLIN,
        revents: 0,
    };
    // SAFETY: The kernel passes a valid `siginfo_t`, and sets `si_addr` if the code is
    // `BUS_ADRERR`. The pointers passed to `write` and `poll` refer to local variables, and each
    // call gets the correct length.
    unsafe {
        if (*info).si_code == libc::BUS_ADRERR {
            let address = (*info).si_addr().addr().to_ne_bytes();
            libc::write(socket.fd, address.as_ptr().cast(), address.len());
            libc::poll(&raw mut socket, 1, BUS_ERROR_TIMEOUT_MS);
        }
        // Restore the default action and raise the signal again. It is delivered when this handler
        // returns, and kills the process.
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

unsafe extern "C" {
    /// Releases the calling thread's free pages. Does nothing if mimalloc is not the global
    /// allocator.
    pub(crate) safe fn mi_collect(force: bool);
    fn mi_option_set_default(option: c_int, value: c_long);
    fn mi_register_error(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void);
    fn mi_stats_get_json(size: usize, buffer: *mut c_char) -> *mut c_char;
}

/// Makes mimalloc call `handler` with an error number when an operation fails.
pub(crate) fn on_allocator_error(handler: extern "C" fn(c_int, *mut c_void)) {
    // SAFETY: The handler has the expected signature, and is safe to call with a null argument.
    unsafe { mi_register_error(handler, std::ptr::null_mut()) };
}

/// Writes mimalloc's statistics to `buffer`, as NUL-terminated JSON.
pub(crate) fn allocator_statistics(buffer: &mut [u8]) {
    assert!(
        !buffer.is_empty(),
        "given an empty buffer, mimalloc would allocate its own"
    );
    // SAFETY: mimalloc writes at most `buffer.len()` bytes and does not keep the pointer.
    unsafe { mi_stats_get_json(buffer.len(), buffer.as_mut_ptr().cast()) };
}

/// Defines the process-wide symbols that Quorate's own binaries need along with mimalloc. Defining
/// them in this library would impose them on every program that embeds a member.
#[macro_export]
macro_rules! define_allocator_hooks {
    () => {
        #[cfg(target_os = "linux")]
        const _: () = {
            use std::ffi::{c_int, c_void};

            // mimalloc reserves its first arena as soon as the Rust runtime allocates.
            #[used]
            #[unsafe(link_section = ".init_array")]
            static BEFORE_MAIN: extern "C" fn() = adapt_allocators;

            extern "C" fn adapt_allocators() {
                $crate::host::sys::adapt_allocators_to_rlimits();
                $crate::host::sys::adapt_allocator_to_seccomp();
            }

            #[unsafe(no_mangle)]
            unsafe extern "C" fn sysinfo(info: *mut c_void) -> c_int {
                // SAFETY: The argument is the caller's.
                unsafe { $crate::host::sys::sysinfo(info) }
            }

            #[unsafe(no_mangle)]
            unsafe extern "C" fn madvise(start: *mut c_void, bytes: usize, advice: c_int) -> c_int {
                // SAFETY: The arguments are the caller's.
                unsafe { $crate::host::sys::madvise(start, bytes, advice) }
            }
        };
    };
}

/// If the process has a memory limit (`RLIMIT_DATA` or `RLIMIT_AS`), makes mimalloc and glibc
/// reserve less address space. Reserved address space counts against the limit even when it is
/// unused.
pub extern "C" fn adapt_allocators_to_rlimits() {
    /// `mi_option_arena_reserve`: the KiB of address space that are reserved at a time.
    const OPTION_ARENA_RESERVE: c_int = 23;
    /// The size of a mimalloc arena, in KiB, when an rlimit is set. The default size of 1 GiB can
    /// leave no address space for stacks and mapped files.
    const LIMITED_ARENA_KIB: c_long = 32 << 10;
    let is_limited = |resource| getrlimit(resource).current.is_some();
    if is_limited(Resource::Data) || is_limited(Resource::As) {
        // SAFETY: The call takes only numbers, and no other thread exists yet.
        unsafe { mi_option_set_default(OPTION_ARENA_RESERVE, LIMITED_ARENA_KIB) };
    }
    // Limit glibc to one arena. It would otherwise reserve 64 MiB for each thread that calls its
    // `malloc`.
    #[cfg(target_env = "gnu")]
    if is_limited(Resource::As) {
        // SAFETY: The call takes only numbers.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    }
}

/// Keeps mimalloc from calling `getcpu` on a NUMA machine, if the seccomp filter forbids that call.
#[cfg(target_os = "linux")]
pub fn adapt_allocator_to_seccomp() {
    /// `mi_option_use_numa_nodes`.
    const OPTION_NUMA_NODES: c_int = 16;
    if !seccomp::OptionalCall::Getcpu.is_allowed() {
        // SAFETY: The call takes only numbers, and no other thread exists yet.
        unsafe { mi_option_set_default(OPTION_NUMA_NODES, 1) };
    }
}

/// Low-level helper functions that only tests use.
#[cfg(test)]
pub(crate) mod testing {
    use super::*;

    unsafe extern "C" {
        pub(crate) safe fn mi_malloc(size: usize) -> *mut c_void;
    }

    /// Returns how many pages of `map` are in the page cache.
    #[cfg(target_os = "linux")]
    pub(crate) fn cached_pages(map: &[u8]) -> usize {
        let mut pages = vec![0_u8; map.len().div_ceil(4096)];
        let start = map.as_ptr().cast_mut().cast();
        // SAFETY: The call writes one byte per page of the map, and pages are at least 4096 bytes.
        let result = unsafe { libc::mincore(start, map.len(), pages.as_mut_ptr().cast()) };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
        pages.iter().filter(|page| *page & 1 == 1).count()
    }
}
