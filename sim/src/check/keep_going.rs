//! Keep-going mode: continues a run after a violation, to collect every property that a bug
//! violates.

pub use crate::compat::check_keep_going::*;
use std::cell::RefCell;
use std::collections::BTreeSet;

thread_local! {
    /// The properties that this run has violated so far. `None` outside `collect_violations`, where
    /// a run stops at its first violation.
    static VIOLATED: RefCell<Option<BTreeSet<&'static str>>> = const { RefCell::new(None) };
}

/// Calls `run` without stopping at violations. Returns its result and the IDs of all violated
/// properties.
pub fn collect_violations<T>(run: impl FnOnce() -> T) -> (T, BTreeSet<&'static str>) {
    VIOLATED.set(Some(BTreeSet::new()));
    let result = run();
    (result, VIOLATED.take().unwrap_or_default())
}

/// In keep-going mode, records a violation of `property` and returns `true`. Otherwise returns
/// `false`, which ends the run.
pub(super) fn tolerate_violation(property: &'static str) -> bool {
    VIOLATED.with_borrow_mut(|violated| {
        violated.as_mut().map(|violated| violated.insert(property));
        violated.is_some()
    })
}
