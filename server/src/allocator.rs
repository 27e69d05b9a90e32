//! Memory that a thread has no use for any more goes back to the operating system when the thread rests.
//!
//! The allocator keeps what is free for the next allocation, and each thread has pages of its own: what others free in
//! them it finds when it allocates again. Without clients it hardly does, so that a member would hold for ever what its
//! last busy moment took.

use std::fs;
use std::time::{Duration, Instant};

// The program's allocator, with what this file calls of it.
use mimalloc as _;

/// How often a thread is looked at.
const INTERVAL: Duration = Duration::from_secs(1);

/// A thread that has worked for less than this since the last look rests.
const RESTING: Duration = Duration::from_millis(10);

/// To collect costs a millisecond or a few: not for less work than this.
const WORTH: Duration = Duration::from_millis(50);

unsafe extern "C" {
    /// Gives back all free pages of the calling thread; with any other allocator it has none.
    safe fn mi_collect(force: bool);
}

/// What is known of the work of one thread.
#[derive(Debug)]
pub(crate) struct Rest {
    look_at: Instant,
    /// Processor time that it had used at the last look.
    seen: Duration,
    /// Processor time that it had used when its memory was given back.
    collected: Duration,
}

impl Rest {
    pub(crate) fn new() -> Self {
        Self {
            look_at: Instant::now(),
            seen: Duration::ZERO,
            collected: Duration::ZERO,
        }
    }

    /// When the next look is due.
    pub(crate) fn look_at(&self) -> Instant {
        self.look_at
    }

    /// Gives back the calling thread's free memory if it has worked and does so no more. Call it when there is nothing to
    /// do, as often as you like.
    pub(crate) fn look(&mut self) {
        let now = Instant::now();
        if now < self.look_at {
            return;
        }
        self.look_at = now + INTERVAL;
        if self.begins(processor_time()) {
            mi_collect(true);
        }
    }

    /// Whether a thread that has used so much processor time in all begins to rest.
    fn begins(&mut self, used: Duration) -> bool {
        let since_look = used.saturating_sub(self.seen);
        self.seen = used;
        let begins = since_look < RESTING && used.saturating_sub(self.collected) >= WORTH;
        if begins {
            self.collected = used;
        }
        begins
    }
}

/// Looks at the thread of a runtime from one of its tasks.
pub(crate) async fn rest_forever() {
    let mut rest = Rest::new();
    let mut interval = tokio::time::interval(INTERVAL);
    loop {
        interval.tick().await;
        rest.look();
    }
}

/// What the calling thread has used; nothing where the system does not say.
fn processor_time() -> Duration {
    let times = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let first = times.split(' ').next().and_then(|time| time.parse().ok());
    Duration::from_nanos(first.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_rests_once_after_work_that_was_worth_it() {
        let mut rest = Rest::new();
        let mut begins = |milliseconds| rest.begins(Duration::from_millis(milliseconds));
        assert!(!begins(9), "it has done next to nothing");
        assert!(!begins(900), "it works");
        assert!(begins(905));
        assert!(!begins(910), "it rests already");
        assert!((1..5).all(|look| !begins(910 + 9 * look)));
        assert!(begins(955), "little by little it has worked again");
    }

    #[test]
    fn the_system_tells_what_a_thread_has_used() {
        let before = processor_time();
        while processor_time() < before + Duration::from_millis(1) {}
    }
}
