//! What other threads hand to one event loop: answers of the node, and the news that the store went on.
//!
//! However much is handed over between two looks of the event loop, it costs one wake-up.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_core::boundary::Response;
use quorate_core::error::RequestError;
use quorate_core::types::Ticket;
use tokio::sync::Notify;

/// One answered request.
#[derive(Debug)]
pub struct Reply {
    /// The request.
    pub ticket: Ticket,
    /// Its answer.
    pub result: Result<Response, RequestError>,
}

/// Everything that arrived since the last look.
#[derive(Debug, Default)]
pub struct Delivery {
    /// Answers, in the node's order.
    pub replies: Vec<Reply>,
    /// Whether the store reached a new revision.
    pub store_advanced: bool,
    /// Whether the node is gone: no request gets an answer any more.
    pub stopped: bool,
}

/// The letter box of one event loop.
#[derive(Debug, Default)]
pub struct Mailbox {
    inner: Mutex<Inner>,
    tick: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    delivery: Delivery,
    /// Whether the event loop was woken and has not looked yet.
    woken: bool,
    /// Whether it wants to hear that the store went on.
    subscribed_to_store: bool,
}

impl Mailbox {
    /// Hands over a batch of answers, leaving `replies` empty, and to who follows the store the news that it reached a new
    /// revision.
    pub fn deliver(&self, replies: &mut Vec<Reply>, store_advanced: bool) {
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

    /// From now on the event loop is woken when the store goes on, or no longer. What it reads of the store after it has
    /// begun to follow, and what it is told of, leave no gap.
    pub(crate) fn subscribe_to_store(&self, subscribed: bool) {
        self.lock().subscribed_to_store = subscribed;
    }

    /// Tells that the node is gone.
    pub fn stopped(&self) {
        let mut inner = self.lock();
        inner.delivery.stopped = true;
        self.wake(inner);
    }

    /// Wakes the tick task of the event loop from the same thread.
    pub(crate) fn schedule(&self) {
        self.tick.notify_one();
    }

    /// Whether something has arrived since the last look.
    pub(crate) fn has_delivery(&self) -> bool {
        self.lock().woken
    }

    /// Waits for the next reason to tick.
    pub(crate) async fn wait(&self) {
        self.tick.notified().await;
    }

    /// Moves everything that arrived into `into`, whose replies must be empty.
    pub(crate) fn take(&self, into: &mut Delivery) {
        assert!(into.replies.is_empty(), "the last delivery was handed out");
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
    use quorate_core::error::RequestError;

    use super::*;

    fn is_woken(mailbox: &Mailbox) -> bool {
        mailbox.wait().now_or_never().is_some()
    }

    #[test]
    fn new_revisions_wake_only_subscribers() {
        let (mailbox, mut delivery) = (Mailbox::default(), Delivery::default());
        mailbox.deliver(&mut Vec::new(), true);
        assert!(!is_woken(&mailbox));
        mailbox.subscribe_to_store(true);
        mailbox.deliver(&mut Vec::new(), true);
        assert!(is_woken(&mailbox));
        mailbox.take(&mut delivery);
        assert!(delivery.store_advanced);
        mailbox.subscribe_to_store(false);
        let result = Err(RequestError::Stopped);
        let ticket = Ticket(7);
        mailbox.deliver(&mut vec![Reply { ticket, result }], true);
        assert!(is_woken(&mailbox), "answers always wake");
        mailbox.take(&mut delivery);
        assert!(!delivery.store_advanced);
        assert_eq!(delivery.replies.len(), 1);
    }
}
