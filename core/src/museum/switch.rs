//! Which bug is on.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicU32, Ordering};

use super::{Bug, BugInfo, CATALOG};

/// Stands for no bug.
const NO_BUG: u32 = u32::MAX;

/// The bug that threads begin with.
static DEFAULT_BUG: AtomicU32 = AtomicU32::new(NO_BUG);

thread_local! {
    /// The number of the bug that is planted on this thread.
    static BUG: Cell<u32> = Cell::new(DEFAULT_BUG.load(Ordering::Relaxed));
    /// How often it may still change what happens; then it is gone.
    static TRIGGERS_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
    /// The last event of the run that is made on this thread.
    static EVENT: Cell<u64> = const { Cell::new(0) };
    /// After which events it has changed what happens, if that is recorded.
    static TRIGGER_EVENTS: RefCell<Option<Vec<u64>>> = const { RefCell::new(None) };
}

/// Whether this bug is planted on this thread.
pub fn planted(bug: Bug) -> bool {
    BUG.get() == bug as u32 && TRIGGERS_LEFT.get() > 0
}

/// Whether this bug is planted on this thread; asked where it would change what happens now.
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

/// Does something in which the bug of this thread changes what happens so often at most. Returns what came of it, and the
/// events after which it did.
pub fn with_trigger_limit<T>(triggers_max: usize, run: impl FnOnce() -> T) -> (T, Vec<u64>) {
    TRIGGERS_LEFT.set(triggers_max);
    TRIGGER_EVENTS.set(Some(Vec::new()));
    let result = run();
    TRIGGERS_LEFT.set(usize::MAX);
    (result, TRIGGER_EVENTS.take().unwrap_or_default())
}

/// So many events have happened in the run that is made on this thread.
pub fn on_event(event: u64) {
    EVENT.set(event);
}

/// Plants a bug on this thread, in the place of another one.
pub fn inject(bug: Option<Bug>) {
    BUG.set(bug.map_or(NO_BUG, |bug| bug as u32));
}

/// Plants a bug, or none, on this thread and on all that have not begun yet.
pub fn inject_globally(bug: impl Into<Option<Bug>>) {
    let bug = bug.into();
    DEFAULT_BUG.store(bug.map_or(NO_BUG, |bug| bug as u32), Ordering::Relaxed);
    inject(bug);
}

/// The bug that is planted on this thread.
pub fn active_bug() -> Option<&'static BugInfo> {
    CATALOG.get(BUG.get() as usize)
}
