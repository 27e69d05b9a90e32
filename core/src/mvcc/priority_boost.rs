//! Priority boost for threads that hold the store's lock, to prevent priority inversion.
//!
//! A low-priority thread that is preempted while it holds the lock would block the writer. A driver
//! that uses thread priorities can install hooks that raise the priority for that time.

use std::ops::{Deref, DerefMut};

/// Hooks that raise a thread's priority while it holds the store's lock. Acquiring the write lock
/// for a transaction or a compaction step does not call them.
#[derive(Clone, Copy, Debug)]
pub struct PriorityBoost {
    /// Raises the current thread's priority. Called before the lock is acquired.
    pub begin: fn(),
    /// Restores the current thread's priority. Called after the lock is released.
    pub end: fn(),
}

/// A lock guard that keeps the thread's priority raised until it is dropped.
#[derive(Debug)]
pub(super) struct BoostedGuard<G> {
    // Fields drop in declaration order, so the lock is released before the priority is restored.
    guard: G,
    _end: BoostReset,
}

#[derive(Debug)]
struct BoostReset(Option<fn()>);

impl Drop for BoostReset {
    fn drop(&mut self) {
        if let Some(end) = self.0 {
            end();
        }
    }
}

impl<G> BoostedGuard<G> {
    pub(super) fn acquire(boost: Option<&PriorityBoost>, lock: impl FnOnce() -> G) -> Self {
        if let Some(boost) = boost {
            (boost.begin)();
        }
        let end = BoostReset(boost.map(|boost| boost.end));
        Self {
            guard: lock(),
            _end: end,
        }
    }
}

impl<G: Deref> Deref for BoostedGuard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for BoostedGuard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::sync::RwLock;

    use super::*;

    static LOCK: RwLock<()> = RwLock::new(());

    thread_local! {
        static EVENTS: RefCell<Vec<(&'static str, bool)>> = const { RefCell::new(Vec::new()) };
    }

    fn record_event(event: &'static str) {
        let is_free = LOCK.try_write().is_ok();
        EVENTS.with_borrow_mut(|events| events.push((event, is_free)));
    }

    #[test]
    fn boost_starts_before_locking_and_ends_after_unlocking() {
        let boost = PriorityBoost {
            begin: || record_event("begin"),
            end: || record_event("end"),
        };
        let held = BoostedGuard::acquire(Some(&boost), || LOCK.read().unwrap());
        record_event("held");
        drop(held);
        let events = EVENTS.take();
        assert_eq!(events, [("begin", true), ("held", false), ("end", true)]);
    }
}
