//! Runs that go on when a property does not hold, to hear which others do not.

pub use crate::compat::check_keep_going::*;
use std::cell::RefCell;
use std::collections::BTreeSet;

thread_local! {
    /// What did not hold so far; `None` where the first such property ends a run.
    static VIOLATED: RefCell<Option<BTreeSet<&'static str>>> = const { RefCell::new(None) };
}

/// Carries something out that no property ends, and tells all that did not hold.
pub fn collect_violations<T>(run: impl FnOnce() -> T) -> (T, BTreeSet<&'static str>) {
    VIOLATED.set(Some(BTreeSet::new()));
    let result = run();
    (result, VIOLATED.take().unwrap_or_default())
}

/// Notes a property that does not hold; whether the run goes on all the same.
pub(super) fn tolerate_violation(property: &'static str) -> bool {
    VIOLATED.with_borrow_mut(|violated| {
        violated.as_mut().map(|violated| violated.insert(property));
        violated.is_some()
    })
}
