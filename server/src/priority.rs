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

/// What a thread is to the others of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ThreadPriority {
    /// All clients wait for it, and each time for about a millisecond at most.
    First,
    /// As it was started.
    Usual,
    /// Long work: checkpoints and backups, large ranges and answers, hashes of passwords and of the store.
    Background,
}

#[cfg(all(not(madsim), not(target_os = "linux")))]
impl ThreadPriority {
    /// Does nothing: priorities are those of whole processes here.
    pub(crate) fn take(self) {}
}

#[cfg(all(not(madsim), target_os = "linux"))]
mod linux {
    use std::io;
    use std::time::Duration;

    use rustix::process::{getpriority_process, setpriority_process};
    use tracing::debug;

    use super::ThreadPriority;

    /// More would not change anything: all others together get no more than a thirtieth of the processor meanwhile.
    const FIRST_NICE: i32 = -15;

    /// The shortest slice that there is.
    const FIRST_SLICE: Duration = Duration::from_micros(100);

    /// Shorter than any that the kernel chooses.
    const USUAL_SLICE: Duration = Duration::from_micros(400);

    /// As short: who loses the processor after a long one waits for as much longer.
    const BACKGROUND_SLICE: Duration = FIRST_SLICE;

    impl ThreadPriority {
        /// Gives this rank to the calling thread, as far as the process has the right to.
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

    /// For the calling thread. Kernels that know of none take no notice.
    #[expect(unsafe_code, reason = "no crate offers this call to the system")]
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
        // SAFETY: the kernel reads as many bytes as `size` says, and keeps no pointer to them.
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
                getpriority_process(None).expect("a thread knows its own")
            });
            thread.join().expect("nothing panics")
        }

        #[test]
        fn priority_affects_only_the_calling_thread() {
            let current = getpriority_process(None).expect("a thread knows its own");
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

        #[expect(unsafe_code, reason = "no crate offers this call to the system")]
        fn slice_of(priority: ThreadPriority) -> Duration {
            let thread = thread::spawn(move || {
                priority.set_for_current_thread();
                // SAFETY: all zeros are a value of this structure of numbers.
                let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
                let (into, size) = (&raw mut attributes, size_of::<libc::sched_attr>());
                // SAFETY: the kernel writes no more than `size` bytes there.
                let result = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, into, size, 0) };
                assert_eq!(result, 0, "a thread may ask for its own");
                Duration::from_nanos(attributes.sched_runtime)
            });
            thread.join().expect("nothing panics")
        }

        #[test]
        fn connection_threads_get_the_longest_time_slice() {
            let [first, usual, background] = [
                ThreadPriority::First,
                ThreadPriority::Usual,
                ThreadPriority::Background,
            ]
            .map(slice_of);
            // Older kernels know of no slices.
            let supports_slices = usual > Duration::ZERO;
            assert!(!supports_slices || (first < usual && background < usual));
        }
    }
}
