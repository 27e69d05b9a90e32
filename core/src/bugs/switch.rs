//! Thread-local state for bug injection: which deliberate bugs are enabled, and at which
//! simulation events they took effect.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicU64, Ordering};

use super::registry::Bug;

/// The initial value of `INJECTED` on new threads.
static INHERITED: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The bugs that are injected on this thread, with one bit for each.
    static INJECTED: Cell<u64> = Cell::new(INHERITED.load(Ordering::Relaxed));
    /// The number of times that the injected bug can still take effect. At zero, the bug is
    /// disabled.
    static TRIGGERS_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
    /// The number of the latest simulation event on this thread.
    static EVENT: Cell<u64> = const { Cell::new(0) };
    /// The numbers of the simulation events at which the injected bug took effect. `None` if these
    /// events are not being recorded.
    static TRIGGER_EVENTS: RefCell<Option<Vec<u64>>> = const { RefCell::new(None) };
}

/// Returns whether `bug` is injected on this thread. [`with_trigger_limit`] can limit how often a
/// bug takes effect, and this function returns `false` once that limit is reached. Unlike a call to
/// [`triggers`], a call to this function does not count toward the limit.
pub fn is_injected(bug: Bug) -> bool {
    INJECTED.get() & bit(bug) != 0 && TRIGGERS_LEFT.get() > 0
}

/// Returns whether the injected `bug` should take effect now on this thread. Each `true` result
/// counts toward the limit set by [`with_trigger_limit`], so call this function only where the bug
/// would really change behavior.
pub fn triggers(bug: Bug) -> bool {
    let takes_effect = is_injected(bug);
    if takes_effect {
        TRIGGER_EVENTS.with_borrow_mut(|events| {
            if let Some(events) = events {
                events.push(EVENT.get());
                TRIGGERS_LEFT.set(TRIGGERS_LEFT.get() - 1);
            }
        });
    }
    takes_effect
}

/// Calls `run`. During the call, the bug injected on this thread takes effect at most
/// `triggers_max` times. Returns the result of `run`, and the sequence number of each simulation
/// event at which the bug took effect.
pub fn with_trigger_limit<T>(triggers_max: usize, run: impl FnOnce() -> T) -> (T, Vec<u64>) {
    TRIGGERS_LEFT.set(triggers_max);
    TRIGGER_EVENTS.set(Some(Vec::new()));
    let result = run();
    TRIGGERS_LEFT.set(usize::MAX);
    (result, TRIGGER_EVENTS.take().unwrap_or_default())
}

/// Records the number of the current simulation event on this thread.
pub fn on_event(event: u64) {
    EVENT.set(event);
}

/// Enables or disables `bug` on this thread.
pub fn set_injected(bug: Bug, is_enabled: bool) {
    let others = INJECTED.get() & !bit(bug);
    INJECTED.set(others | if is_enabled { bit(bug) } else { 0 });
}

/// Injects the bugs of this thread into all threads that start later.
pub fn share_with_new_threads() {
    INHERITED.store(INJECTED.get(), Ordering::Relaxed);
}

/// Returns the bugs that are injected on this thread.
pub fn injected() -> impl Iterator<Item = Bug> {
    let (all, bits) = (Bug::ALL.iter().copied(), INJECTED.get());
    all.filter(move |bug| bits & bit(*bug) != 0)
}

fn bit(bug: Bug) -> u64 {
    const { assert!(Bug::ALL.len() <= u64::BITS as usize) };
    1 << bug as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test is about threads")]
    fn injected_bug_is_thread_local() {
        set_injected(Bug::OldId, true);
        assert!(is_injected(Bug::OldId) && !is_injected(Bug::VoteUnsynced));
        assert_eq!(
            std::thread::spawn(|| injected().next()).join().unwrap(),
            None
        );
        set_injected(Bug::OldId, false);
        assert_eq!(injected().next(), None);
    }

    #[test]
    fn bug_is_disabled_after_its_trigger_limit() {
        let bug = Bug::ReadByLease;
        set_injected(bug, true);
        let run = || {
            let events = (1..=4).filter(|event| {
                on_event(*event);
                triggers(bug)
            });
            (events.count(), is_injected(bug))
        };
        assert_eq!(with_trigger_limit(2, run), ((2, false), vec![1, 2]));
        assert_eq!(with_trigger_limit(usize::MAX, run).0, (4, true));
        assert_eq!(
            run(),
            (4, true),
            "the trigger limit no longer applies after `with_trigger_limit` returns"
        );
        set_injected(bug, false);
    }
}
