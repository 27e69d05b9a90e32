//! Delivers replies and new-revision notifications from the consensus thread to an event loop.
//!
//! Wakeups are coalesced: however many deliveries arrive before the event loop empties its mailbox,
//! it is woken only once.

use std::sync::PoisonError;

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::Ticket;
use quorate_core::protocol::interface::Response;

use crate::host::sync::{Mutex, MutexGuard, Notify};

/// The Raft node's reply to one request from an event loop.
#[derive(Debug)]
pub(crate) struct Reply {
    /// The ID of the request.
    pub(crate) ticket: Ticket,
    /// The outcome of the request.
    pub(crate) result: Result<Response, RequestError>,
}

/// Everything that has arrived in a mailbox since the event loop last emptied it.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// The replies, in the order in which the Raft node produced them.
    pub(crate) replies: Vec<Reply>,
    /// Whether the store reached a new revision.
    pub(crate) store_advanced: bool,
    /// Whether the Raft node has stopped, so that no more replies will arrive.
    pub(crate) stopped: bool,
}

/// The channel through which other threads deliver replies and notifications to one event loop.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    inner: Mutex<Inner>,
    tick: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    delivery: Delivery,
    /// Whether the event loop has been woken, but has not yet taken `delivery` out of the mailbox.
    woken: bool,
    /// Whether the event loop wants to be woken for each new revision of the store.
    subscribed_to_store: bool,
}

impl Mailbox {
    /// Moves `replies` into the mailbox and wakes the event loop, if there is anything to deliver.
    /// `store_advanced` says whether the store has reached a new revision. That flag is ignored
    /// unless the event loop has called `subscribe_to_store` to request such notifications.
    pub(crate) fn post(&self, replies: &mut Vec<Reply>, store_advanced: bool) {
        if replies.is_empty() && !store_advanced {
            return;
        }
        let mut inner = self.lock();
        let notify_store = store_advanced && inner.subscribed_to_store;
        if replies.is_empty() && !notify_store {
            return;
        }
        inner.delivery.replies.append(replies);
        inner.delivery.store_advanced |= notify_store;
        self.wake(inner);
    }

    /// Sets whether the event loop is woken when the store reaches a new revision. To miss no
    /// revision, the event loop must subscribe first and read the store afterward.
    pub(crate) fn subscribe_to_store(&self, subscribed: bool) {
        self.lock().subscribed_to_store = subscribed;
    }

    /// Notifies the event loop that the Raft node has stopped.
    pub(crate) fn stopped(&self) {
        let mut inner = self.lock();
        inner.delivery.stopped = true;
        self.wake(inner);
    }

    /// Wakes the task that is blocked in [`Self::wait`], without delivering anything. The event
    /// loop calls this on its own thread when it has requests or socket writes to flush.
    pub(crate) fn schedule(&self) {
        self.tick.notify_one();
    }

    /// Returns whether the mailbox holds replies or notifications that the event loop has not taken
    /// yet.
    pub(crate) fn has_delivery(&self) -> bool {
        self.lock().woken
    }

    /// Waits until replies or a notification arrive in the mailbox, or until [`Self::schedule`] is
    /// called.
    pub(crate) async fn wait(&self) {
        self.tick.notified().await;
    }

    /// Moves everything that has arrived in the mailbox into `into`. `into.replies` must be empty.
    pub(crate) fn take(&self, into: &mut Delivery) {
        assert!(
            into.replies.is_empty(),
            "the previous replies must have been drained"
        );
        let mut inner = self.lock();
        inner.woken = false;
        std::mem::swap(&mut inner.delivery.replies, &mut into.replies);
        into.store_advanced = std::mem::take(&mut inner.delivery.store_advanced);
        into.stopped = inner.delivery.stopped;
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake(&self, mut inner: MutexGuard<'_, Inner>) {
        let woken = std::mem::replace(&mut inner.woken, true);
        drop(inner);
        if !woken {
            self.tick.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quorate_core::primitives::error::RequestError;

    use super::*;

    fn is_woken(mailbox: &Mailbox) -> bool {
        mailbox.wait().now_or_never().is_some()
    }

    #[test]
    fn new_revisions_wake_only_subscribers() {
        let (mailbox, mut delivery) = (Mailbox::default(), Delivery::default());
        mailbox.post(&mut Vec::new(), true);
        assert!(!is_woken(&mailbox));
        mailbox.subscribe_to_store(true);
        mailbox.post(&mut Vec::new(), true);
        assert!(is_woken(&mailbox));
        mailbox.take(&mut delivery);
        assert!(delivery.store_advanced);
        mailbox.subscribe_to_store(false);
        let result = Err(RequestError::Stopped);
        let ticket = Ticket(7);
        mailbox.post(&mut vec![Reply { ticket, result }], true);
        assert!(is_woken(&mailbox), "replies always wake the event loop");
        mailbox.take(&mut delivery);
        assert!(!delivery.store_advanced);
        assert_eq!(delivery.replies.len(), 1);
    }
}
