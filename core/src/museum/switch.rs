//! Thread-local state for bug injection: which deliberate bug is enabled, and at which simulation
//! events it took effect.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicU32, Ordering};

use super::{Bug, BugInfo, CATALOG};

/// The value of `BUG` when no bug is injected.
const NO_BUG: u32 = u32::MAX;

/// The initial value of `BUG` on new threads.
static DEFAULT_BUG: AtomicU32 = AtomicU32::new(NO_BUG);

thread_local! {
    /// The discriminant of the bug that is injected on this thread.
    static BUG: Cell<u32> = Cell::new(DEFAULT_BUG.load(Ordering::Relaxed));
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
/// [`strikes`], a call to this function does not count toward the limit.
pub fn planted(bug: Bug) -> bool {
    BUG.get() == bug as u32 && TRIGGERS_LEFT.get() > 0
}

/// Returns whether the injected `bug` should take effect now on this thread. Each `true` result
/// counts toward the limit set by [`with_trigger_limit`], so call this function only where the bug
/// would really change behavior.
pub fn strikes(bug: Bug) -> bool {
    let strikes = planted(bug);
    if strikes {
        TRIGGER_EVENTS.with_borrow_mut(|events| {
            if let Some(events) = events {
                events.push(EVENT.get());
                TRIGGERS_LEFT.set(TRIGGERS_LEFT.get() - 1);
            }
        });
    }
    strikes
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

/// Sets or clears the injected bug on this thread.
pub fn inject(bug: Option<Bug>) {
    BUG.set(bug.map_or(NO_BUG, |bug| bug as u32));
}

/// Sets or clears the injected bug on this thread and on all threads started later.
pub fn inject_globally(bug: impl Into<Option<Bug>>) {
    let bug = bug.into();
    DEFAULT_BUG.store(bug.map_or(NO_BUG, |bug| bug as u32), Ordering::Relaxed);
    inject(bug);
}

/// Returns the catalog entry of the bug that is injected on this thread.
pub fn active_bug() -> Option<&'static BugInfo> {
    CATALOG.get(BUG.get() as usize)
}
