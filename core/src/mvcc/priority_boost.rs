//! Readers that must not be kept from giving the lock back.
//!
//! A thread that is to let all others go first may lose the processor while it has the store's lock. Whoever writes would
//! then wait for all those others, too. So a driver whose threads have priorities can lift them meanwhile.

use std::ops::{Deref, DerefMut};

/// Called by each thread but the mutator's, before it waits for the lock and after it has given it back.
#[derive(Clone, Copy, Debug)]
pub struct PriorityBoost {
    /// The thread will have the lock.
    pub begin: fn(),
    /// It has it no more.
    pub end: fn(),
}

/// The lock, as a hurrying thread has it.
#[derive(Debug)]
pub(super) struct BoostedGuard<G> {
    // Fields go in their order: first the lock, then the hurry.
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
        let held = BoostedGuard::acquire(Some(&boost), || LOCK.read().expect("nobody panics"));
        record_event("held");
        drop(held);
        let events = EVENTS.take();
        assert_eq!(events, [("begin", true), ("held", false), ("end", true)]);
    }
}
