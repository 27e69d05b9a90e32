//! Thread priorities and time slices.
//!
//! ```text
//!   First        consensus, WAL                 raised priority if permitted, shortest slices
//!   Usual        client and peer connections    the process's priority
//!   Background   checkpoints, large responses   the process's priority, shortest slices
//! ```
//!
//! No thread runs below the process's priority or yields its CPU. Nice values are compared across
//! the whole host, so a lowered thread starves behind other processes, and some client waits for
//! every kind of work, if only through the store's lock. A process that was started with a nice
//! value other than 0 keeps it for all threads.
//!
//! Since Linux 6.12 a thread can request short time slices without any privilege. That lowers the
//! scheduling latency of the member's threads and leaves their CPU share unchanged.

/// The scheduling class of a thread, relative to the other threads of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ThreadPriority {
    /// Latency-critical threads that every client depends on. They run for about a millisecond at
    /// most at a time.
    First,
    /// Threads that serve connections. They keep the priority that the process was started with.
    Usual,
    /// Long-running work: checkpoints, backups, large ranges and responses, and hashing passwords
    /// or the store.
    Background,
}

#[cfg(all(not(madsim), not(target_os = "linux")))]
impl ThreadPriority {
    /// Does nothing, because priorities apply to whole processes on this platform.
    pub(crate) fn set_for_current_thread(self) {}
}

#[cfg(all(not(madsim), target_os = "linux"))]
mod linux {
    use std::io;
    use std::time::Duration;

    use rustix::process::{getpriority_process, setpriority_process};
    use tracing::debug;

    use super::ThreadPriority;

    /// The nice value of latency-critical threads. A lower one would gain nothing: at this value,
    /// other threads already get only about a thirtieth of a contended CPU.
    const FIRST_NICE: i32 = -15;

    /// The shortest time slice that Linux allows.
    const FIRST_SLICE: Duration = Duration::from_micros(100);

    /// Shorter than the kernel's default time slice on any machine.
    const USUAL_SLICE: Duration = Duration::from_micros(400);

    /// Background threads also use the shortest slice, because a thread that has run for a long
    /// slice waits correspondingly longer to be scheduled again.
    const BACKGROUND_SLICE: Duration = FIRST_SLICE;

    impl ThreadPriority {
        /// Sets the calling thread's nice value and time slice, as far as the process's privileges
        /// allow.
        pub(crate) fn set_for_current_thread(self) {
            let Ok(current) = getpriority_process(None) else {
                return;
            };
            let nice = match self {
                Self::First if current == 0 => FIRST_NICE,
                Self::First | Self::Usual | Self::Background => current,
            };
            if nice != current
                && let Err(error) = setpriority_process(None, nice)
            {
                debug!(%error, rank = ?self, "cannot change the thread's priority");
            }
            let slice = match self {
                Self::First => FIRST_SLICE,
                Self::Usual => USUAL_SLICE,
                Self::Background => BACKGROUND_SLICE,
            };
            if let Err(error) = set_slice(slice) {
                debug!(%error, rank = ?self, "cannot change the thread's scheduler time slice");
            }
        }
    }

    /// Requests a scheduler time slice for the calling thread. Kernels before 6.12 ignore the
    /// request.
    #[expect(unsafe_code, reason = "no crate wraps this system call")]
    fn set_slice(slice: Duration) -> io::Result<()> {
        let attributes = libc::sched_attr {
            size: size_of::<libc::sched_attr>() as u32,
            sched_policy: 0,
            sched_flags: libc::SCHED_FLAG_KEEP_POLICY as u64,
            sched_nice: getpriority_process(None)?,
            sched_priority: 0,
            sched_runtime: slice.as_nanos() as u64,
            sched_deadline: 0,
            sched_period: 0,
        };
        // SAFETY: The kernel reads `attributes.size` bytes and does not keep the pointer.
        let result = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
        if result == 0 {
            Ok(())
        } else {
            Err(io::Error::last_os_error())
        }
    }

    #[cfg(test)]
    mod tests {
        use std::thread;

        use super::*;

        fn nice_of(body: impl FnOnce() + Send + 'static) -> i32 {
            let thread = thread::spawn(move || {
                body();
                getpriority_process(None).expect("a thread can read its own priority")
            });
            thread.join().expect("the thread does not panic")
        }

        #[test]
        fn priority_affects_only_the_calling_thread() {
            let current = getpriority_process(None).expect("a thread can read its own priority");
            assert_eq!(
                nice_of(|| ThreadPriority::Usual.set_for_current_thread()),
                current
            );
            assert_eq!(
                nice_of(|| ThreadPriority::Background.set_for_current_thread()),
                current
            );
            let may_raise_priority =
                current == 0 && nice_of(|| _ = setpriority_process(None, -15)) == -15;
            let first = if may_raise_priority { -15 } else { current };
            assert_eq!(
                nice_of(|| ThreadPriority::First.set_for_current_thread()),
                first
            );
            assert_eq!(getpriority_process(None), Ok(current));
        }

        #[expect(unsafe_code, reason = "no crate wraps this system call")]
        fn slice_of(priority: ThreadPriority) -> Duration {
            let thread = thread::spawn(move || {
                priority.set_for_current_thread();
                // SAFETY: `sched_attr` contains only integers, so all zeros is a valid value.
                let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
                let (into, size) = (&raw mut attributes, size_of::<libc::sched_attr>());
                // SAFETY: The kernel writes at most `size` bytes to `into`.
                let result = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, into, size, 0) };
                assert_eq!(result, 0, "a thread can read its own scheduling attributes");
                Duration::from_nanos(attributes.sched_runtime)
            });
            thread.join().expect("the thread does not panic")
        }

        #[test]
        fn connection_threads_get_the_longest_time_slice() {
            let [first, usual, background] = [
                ThreadPriority::First,
                ThreadPriority::Usual,
                ThreadPriority::Background,
            ]
            .map(slice_of);
            // Kernels without configurable time slices report zero.
            let supports_slices = usual > Duration::ZERO;
            assert!(!supports_slices || (first < usual && background < usual));
        }
    }
}
