//! Priorities of threads, for when processors are short.
//!
//! ```text
//!   First        consensus, log               every client waits for them, and they have little to do each time
//!   Usual        connections, also of peers   a client that always has more to say keeps them busy
//!   Background   checkpoints, large answers   long work
//! ```
//!
//! Beside a thread that is always busy, another one that is woken waits for up to some milliseconds, and a write wakes
//! four. On Linux a thread has a priority of its own. A process that was started with another one than the usual keeps
//! it, as far as it is the lower one.
//!
//! Who works in the background may be without a processor for tens of milliseconds. While it has the store's lock, which
//! writes wait for, it goes first, too ([`HURRY`]), where it may.
//!
//! A higher priority is a larger share, not an earlier one: since Linux 6.6 who runs may end its slice of time first. Since
//! 6.12 who asks for shorter slices is let in at once, which needs no right. But a slice that is over may run on until the
//! kernel's next tick, up to 4 ms later. Threads that strangers can keep busy end theirs themselves ([`give_way`]).

use std::cell::Cell;
use std::time::{Duration, Instant};

use quorate_core::mvcc::Hurry;

/// What a thread is to the others of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rank {
    /// All clients wait for it, and each time for about a millisecond at most.
    First,
    /// As it was started.
    Usual,
    /// Long work: checkpoints and backups, large ranges and answers, hashes of passwords and of the store.
    Background,
}

/// Who gives way loses the rest of its slice: more often, connections would hardly come in while processors are short.
const RUN_MAX: Duration = Duration::from_micros(200);

/// After a piece of work: lets threads go that wait for this processor, unless it has just done so. Whether it did.
pub(crate) fn give_way() -> bool {
    thread_local! {
        static LAST: Cell<Option<Instant>> = const { Cell::new(None) };
    }
    let is_due = !cfg!(madsim) && LAST.get().is_none_or(|last| last.elapsed() >= RUN_MAX);
    if is_due {
        std::thread::yield_now();
        LAST.set(Some(Instant::now()));
    }
    is_due
}

/// Gives way whenever this has done what it can.
#[cfg(not(madsim))]
pub(crate) async fn giving_way<F: Future>(work: F) -> F::Output {
    let mut work = std::pin::pin!(work);
    std::future::poll_fn(|context| {
        let polled = work.as_mut().poll(context);
        give_way();
        polled
    })
    .await
}

/// For the store: what its readers do around each hold of its lock.
#[cfg(all(not(madsim), target_os = "linux"))]
pub(crate) const HURRY: Hurry = Hurry {
    begin: linux::begin_to_hurry,
    end: linux::end_to_hurry,
};

#[cfg(any(madsim, not(target_os = "linux")))]
pub(crate) const HURRY: Hurry = Hurry {
    begin: || {},
    end: || {},
};

#[cfg(all(not(madsim), not(target_os = "linux")))]
impl Rank {
    /// Does nothing: priorities are those of whole processes here.
    pub(crate) fn take(self) {}
}

#[cfg(all(not(madsim), target_os = "linux"))]
mod linux {
    use std::cell::Cell;
    use std::io;
    use std::time::Duration;

    use rustix::process::{getpriority_process, setpriority_process};
    use tracing::debug;

    use super::Rank;

    /// More would not change anything: all others together get no more than a thirtieth of the processor meanwhile.
    const FIRST_NICE: i32 = -15;

    /// A tenth of a processor beside a usual thread: what such threads hold of the store's lock, for some hundred rows at
    /// a time, is thereby not held for long.
    const BACKGROUND_NICE: i32 = 10;

    /// The shortest slice that there is.
    const FIRST_SLICE: Duration = Duration::from_micros(100);

    /// Shorter than any that the kernel chooses.
    const USUAL_SLICE: Duration = Duration::from_micros(400);

    /// As short: who loses the processor after a long one waits for as much longer.
    const BACKGROUND_SLICE: Duration = FIRST_SLICE;

    /// The nice values of a background thread: its own, and that of its hurry.
    #[derive(Clone, Copy)]
    struct Paces {
        usual: i32,
        hurried: i32,
    }

    thread_local! {
        /// None for all others, and without the right to go faster.
        static PACES: Cell<Option<Paces>> = const { Cell::new(None) };
    }

    pub(super) fn begin_to_hurry() {
        if let Some(paces) = PACES.get() {
            // It was possible before.
            let _ = setpriority_process(None, paces.hurried);
        }
    }

    pub(super) fn end_to_hurry() {
        if let Some(paces) = PACES.get() {
            let _ = setpriority_process(None, paces.usual);
        }
    }

    impl Rank {
        /// Gives this rank to the calling thread, as far as the process has the right to.
        pub(crate) fn take(self) {
            let Ok(own) = getpriority_process(None) else {
                return;
            };
            let nice = match self {
                Self::First if own == 0 => FIRST_NICE,
                Self::First | Self::Usual => own,
                Self::Background => own.max(BACKGROUND_NICE),
            };
            if nice != own
                && let Err(error) = setpriority_process(None, nice)
            {
                debug!(%error, rank = ?self, "a thread keeps its priority");
            }
            let slice = match self {
                Self::First => FIRST_SLICE,
                Self::Usual => USUAL_SLICE,
                Self::Background => BACKGROUND_SLICE,
            };
            if let Err(error) = set_slice(slice) {
                debug!(%error, rank = ?self, "a thread keeps its slices of time");
            }
            if self == Self::Background {
                let first = if own == 0 { FIRST_NICE } else { own };
                let may = |hurried: &i32| setpriority_process(None, *hurried).is_ok();
                let hurried = [first, own].into_iter().filter(|it| *it < nice).find(may);
                PACES.set(hurried.map(|hurried| Paces {
                    usual: nice,
                    hurried,
                }));
                end_to_hurry();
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
        let done = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
        if done == 0 {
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
        fn threads_take_their_rank_alone() {
            let own = getpriority_process(None).expect("a thread knows its own");
            assert_eq!(nice_of(|| Rank::Usual.take()), own);
            assert_eq!(nice_of(|| Rank::Background.take()), own.max(10));
            let may_go_first = own == 0 && nice_of(|| _ = setpriority_process(None, -15)) == -15;
            let first = if may_go_first { -15 } else { own };
            assert_eq!(nice_of(|| Rank::First.take()), first);
            assert_eq!(getpriority_process(None), Ok(own));
        }

        #[test]
        fn a_background_thread_goes_first_while_it_hurries() {
            let own = getpriority_process(None).expect("a thread knows its own");
            let background = nice_of(|| Rank::Background.take());
            let first = nice_of(|| Rank::First.take());
            let hurried = nice_of(|| {
                Rank::Background.take();
                begin_to_hurry();
            });
            let may_go_back = nice_of(move || {
                let lowered = setpriority_process(None, background);
                lowered.expect("everybody may go last");
                _ = setpriority_process(None, own);
            }) == own;
            assert_eq!(hurried, if may_go_back { first } else { background });
            let after = nice_of(|| {
                Rank::Background.take();
                begin_to_hurry();
                end_to_hurry();
            });
            assert_eq!(after, background);
            assert_eq!(nice_of(begin_to_hurry), own, "others are as fast as always");
        }

        #[expect(unsafe_code, reason = "no crate offers this call to the system")]
        fn slice_of(rank: Rank) -> Duration {
            let thread = thread::spawn(move || {
                rank.take();
                // SAFETY: all zeros are a value of this structure of numbers.
                let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
                let (into, size) = (&raw mut attributes, size_of::<libc::sched_attr>());
                // SAFETY: the kernel writes no more than `size` bytes there.
                let done = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, into, size, 0) };
                assert_eq!(done, 0, "a thread may ask for its own");
                Duration::from_nanos(attributes.sched_runtime)
            });
            thread.join().expect("nothing panics")
        }

        #[test]
        fn connections_ask_for_more_time_at_once() {
            let [first, usual, background] =
                [Rank::First, Rank::Usual, Rank::Background].map(slice_of);
            // Older kernels know of no slices.
            let is_known = usual > Duration::ZERO;
            assert!(!is_known || (first < usual && background < usual));
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn a_thread_gives_way_again_and_again_but_not_all_the_time() {
        const TIMES: u32 = 5;
        let began = Instant::now();
        for _ in 0..=TIMES {
            while !give_way() {}
        }
        assert!(began.elapsed() >= RUN_MAX * TIMES);
    }
}
