//! Keep-going mode: continues a run after a violation, to collect every property that a bug
//! violates.

use std::cell::RefCell;
use std::collections::BTreeSet;

thread_local! {
    /// The properties that this run has violated so far. It is `Some` only during
    /// `collect_violations`. While it is `None`, a run stops at its first violation.
    static VIOLATED: RefCell<Option<BTreeSet<&'static str>>> = const { RefCell::new(None) };
}

/// Calls `run` in keep-going mode, in which a property violation does not end the simulation.
/// Returns the result of `run` and the IDs of all violated properties.
pub fn collect_violations<T>(run: impl FnOnce() -> T) -> (T, BTreeSet<&'static str>) {
    VIOLATED.set(Some(BTreeSet::new()));
    let result = run();
    (result, VIOLATED.take().unwrap_or_default())
}

/// Returns whether the run should continue after a violation of `property`. Inside
/// `collect_violations`, records the violation and returns `true`. Elsewhere, returns `false`.
pub(super) fn tolerate_violation(property: &'static str) -> bool {
    VIOLATED.with_borrow_mut(|violated| {
        violated.as_mut().map(|violated| violated.insert(property));
        violated.is_some()
    })
}
