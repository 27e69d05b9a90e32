//! Detects which optional system calls the process's seccomp filter allows.
//!
//! A filter that was written for etcd may forbid any call that etcd does not make. By default,
//! systemd's filters kill the process, which no signal handler can prevent, and an unprivileged
//! process cannot read its own filter. A child process therefore tries the calls first. Merely
//! having a filter disables nothing, because nearly every container has one.
//!
//! The probe runs once, and misses a filter that is installed later. It must not allocate, because
//! mimalloc triggers it during its own initialization.

use std::ffi::{c_long, c_ulong};
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

/// A system call that etcd does not make. Check [`Self::is_allowed`] before making one, and list it
/// in `docs/reference/host.md`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OptionalCall {
    Wait4,
    Fstatfs,
    Getcpu,
    Getpriority,
    Ioctl,
    MemfdCreate,
    Mincore,
    Mlock2,
    Mlockall,
    Munlock,
    Pwritev,
    SchedSetattr,
    Setpriority,
    Sysinfo,
}

/// `wait4` comes first, because the probe needs it to reap its own children.
const CALLS: [(OptionalCall, c_long, &str); 14] = {
    use OptionalCall::*;
    [
        (Wait4, libc::SYS_wait4, "wait4"),
        (Fstatfs, libc::SYS_fstatfs, "fstatfs"),
        (Getcpu, libc::SYS_getcpu, "getcpu"),
        (Getpriority, libc::SYS_getpriority, "getpriority"),
        (Ioctl, libc::SYS_ioctl, "ioctl"),
        (MemfdCreate, libc::SYS_memfd_create, "memfd_create"),
        (Mincore, libc::SYS_mincore, "mincore"),
        (Mlock2, libc::SYS_mlock2, "mlock2"),
        (Mlockall, libc::SYS_mlockall, "mlockall"),
        (Munlock, libc::SYS_munlock, "munlock"),
        (Pwritev, libc::SYS_pwritev, "pwritev"),
        (SchedSetattr, libc::SYS_sched_setattr, "sched_setattr"),
        (Setpriority, libc::SYS_setpriority, "setpriority"),
        (Sysinfo, libc::SYS_sysinfo, "sysinfo"),
    ]
};

impl OptionalCall {
    /// Returns whether the call is safe to make. It can still fail.
    pub(crate) fn is_allowed(self) -> bool {
        static ALLOWED: OnceLock<u32> = OnceLock::new();
        ALLOWED.get_or_init(probe) & self.bit() != 0
    }

    fn bit(self) -> u32 {
        1 << self as u32
    }
}

#[cfg(not(feature = "portable"))]
impl OptionalCall {
    /// Like [`Self::is_allowed`], but logs a forbidden call once.
    pub(crate) fn is_usable(self) -> bool {
        static LOGGED: [std::sync::Once; CALLS.len()] = [const { std::sync::Once::new() }; _];
        let is_allowed = self.is_allowed();
        if !is_allowed {
            LOGGED[self as usize].call_once(|| {
                let call = self.name();
                tracing::info!(call, "avoiding a system call because of the seccomp filter");
            });
        }
        is_allowed
    }

    /// Like [`Self::is_usable`], but returns an error that names the call.
    pub(crate) fn check(self) -> io::Result<()> {
        if self.is_usable() {
            return Ok(());
        }
        let message = format!("the seccomp filter must allow {}", self.name());
        Err(io::Error::new(io::ErrorKind::Unsupported, message))
    }

    fn name(self) -> &'static str {
        let row = CALLS.iter().find(|row| row.0.bit() == self.bit());
        row.expect("every optional call is probed").2
    }
}

/// The state that the probe shares with its children.
struct Progress {
    /// The index in [`CALLS`] of the next call to try.
    next: AtomicU32,
    /// The bit set of the calls that have passed the filter.
    allowed: AtomicU32,
}

/// Returns the bit set of allowed calls. A call that could not be tried counts as forbidden.
fn probe() -> u32 {
    use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

    // SAFETY: The call takes only a number.
    let mode = unsafe { libc::prctl(libc::PR_GET_SECCOMP) };
    // `EINVAL` means that the kernel was built without seccomp.
    if mode == 0 || mode < 0 && last_errno() == libc::EINVAL {
        return u32::MAX;
    }
    let (bytes, access) = (size_of::<Progress>(), ProtFlags::READ | ProtFlags::WRITE);
    // SAFETY: A new mapping is aligned and filled with zeros, so it is a valid `Progress`. The
    // reference does not outlive it.
    unsafe {
        let Ok(page) = mmap_anonymous(std::ptr::null_mut(), bytes, access, MapFlags::SHARED) else {
            return 0;
        };
        let progress = &*page.cast::<Progress>();
        // If the filter kills a child, the next child resumes after the fatal call.
        for _ in CALLS {
            if (progress.next.load(SeqCst) as usize) < CALLS.len() {
                run_child(progress);
            }
        }
        let allowed = progress.allowed.load(SeqCst);
        let _ = munmap(page, bytes);
        allowed
    }
}

/// Tries the remaining calls in a child process, and waits until that process ends.
fn run_child(progress: &Progress) {
    // Unlike `fork`, this call blocks without `wait4`, and triggers neither the fork handlers nor
    // the SIGCHLD handler of a program that embeds a member. Memory is not shared, because before
    // Linux 5.16, SIGSYS would then kill this process too.
    let (flags, null) = (c_long::from(libc::CLONE_VFORK), 0_usize);
    #[cfg(target_arch = "s390x")]
    let (flags, null) = (null, flags); // This architecture swaps the first two arguments.
    // SAFETY: The child runs on a copy of this thread's stack, takes no locks, and never returns.
    unsafe {
        match libc::syscall(libc::SYS_clone, flags, null, null, null, null) {
            0 => try_calls(progress),
            child @ 1.. if progress.allowed.load(SeqCst) & OptionalCall::Wait4.bit() != 0 => {
                libc::waitpid(child as libc::pid_t, std::ptr::null_mut(), libc::__WALL);
            }
            _ => {}
        }
    }
}

fn try_calls(progress: &Progress) -> ! {
    use libc::{EBADF, EFAULT, EINVAL, ENOMEM};
    /// This value is invalid as an address, a descriptor and a set of flags.
    const BAD: c_long = -1;
    // SAFETY: The probed calls have no effect with these arguments. The others take only numbers.
    unsafe {
        // A forbidden call must not leave a core dump or run an inherited handler.
        libc::prctl(libc::PR_SET_DUMPABLE, c_ulong::from(false));
        libc::signal(libc::SIGSYS, libc::SIG_DFL);
        while let Some((call, number, _)) = CALLS.get(progress.next.fetch_add(1, SeqCst) as usize) {
            let result = libc::syscall(*number, BAD, BAD, BAD, BAD, BAD, BAD);
            // A complaint about the arguments shows that the call got past the filter.
            if result >= 0 || matches!(last_errno(), EINVAL | EBADF | EFAULT | ENOMEM) {
                progress.allowed.fetch_or(call.bit(), SeqCst);
            }
        }
        libc::_exit(0)
    }
}

fn last_errno() -> i32 {
    io::Error::last_os_error().raw_os_error().unwrap_or(0)
}
