//! The member's condition, and the counts of its adaptive actions.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use quorate_core::decisions::availability::{Availability, Condition};
use tokio::sync::watch;

/// The node's latest [`Availability`], for all threads.
#[derive(Debug, Default)]
pub(crate) struct SharedAvailability {
    /// Wakes its receivers only when the member starts or stops serving. The value is replaced as
    /// a whole, so a panic cannot leave it inconsistent.
    latest: AssertUnwindSafe<watch::Sender<Availability>>,
    /// Every call reads this, which takes no lock.
    diverts_calls: AtomicBool,
    diverted: AtomicU64,
}

impl SharedAvailability {
    pub(crate) fn publish(&self, availability: Availability) {
        self.latest.send_if_modified(|latest| {
            let before = std::mem::replace(latest, availability);
            let can_serve = availability.condition.can_serve();
            self.diverts_calls.store(!can_serve, Relaxed);
            before.condition.can_serve() != can_serve
        });
    }

    pub(crate) fn get(&self) -> Availability {
        *self.latest.borrow()
    }

    pub(crate) fn can_serve(&self) -> bool {
        self.get().condition.can_serve()
    }

    pub(crate) fn diverts_calls(&self) -> bool {
        self.diverts_calls.load(Relaxed)
    }

    /// Returns the member's condition, if a hung disk keeps it from helping to commit a write.
    pub(crate) fn disk_fault(&self) -> Option<Condition> {
        Some(self.get().condition).filter(|it| it.is_blocked_by_disk())
    }

    /// Waits until [`Self::can_serve`] returns `expected`.
    pub(crate) async fn wait_for_serving(&self, expected: bool) {
        let mut changes = self.latest.subscribe();
        // The channel cannot close, because `self` holds its sender.
        let _ = changes
            .wait_for(|it| it.condition.can_serve() == expected)
            .await;
    }

    pub(crate) fn count_diverted(&self) {
        self.diverted.fetch_add(1, Relaxed);
    }

    pub(crate) fn diverted(&self) -> u64 {
        self.diverted.load(Relaxed)
    }
}
