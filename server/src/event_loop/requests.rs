//! Tracks an event loop's in-flight requests to the Raft node.
//!
//! Each request gets a ticket (a request ID) and is queued. The event loop sends all queued
//! requests to the consensus thread as one batch, and each reply wakes the future that waits for
//! it. If that future is dropped first, for example because the client disconnected, the request
//! still counts as in flight until the node replies, and a write is reported as canceled.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::task::{Poll, Waker};

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::Ticket;
use quorate_core::protocol::interface::{Input, Request, RequestIds, Response};

use super::mailbox::Reply;
use crate::admission::Permit;

type RequestResult = Result<Response, RequestError>;

/// The requests of one event loop that are queued or waiting for a reply.
#[derive(Debug)]
pub(super) struct OpenRequests {
    ids: RequestIds,
    /// The requests that will be sent to the consensus thread in the next batch.
    outbox: Vec<Input>,
    /// The writes whose cancellation the node has yet to learn of.
    canceled: Vec<Ticket>,
    open: HashMap<u64, OpenRequest, BuildHasherDefault<TicketHasher>>,
    /// Whether the Raft node has stopped.
    stopped: bool,
}

#[derive(Debug)]
struct OpenRequest {
    /// The request's admission, which lasts until the reply even if the client has gone.
    permit: Option<Permit>,
    is_proposal: bool,
    state: RequestState,
}

#[derive(Debug)]
enum RequestState {
    Waiting(Option<Waker>),
    Completed(RequestResult),
    /// The future was dropped before the reply arrived.
    Abandoned,
}

impl OpenRequests {
    pub(super) fn new(ids: RequestIds) -> Self {
        Self {
            ids,
            outbox: Vec::new(),
            canceled: Vec::new(),
            open: HashMap::default(),
            stopped: false,
        }
    }

    /// Allocates a ticket: a request ID that is unique on this member.
    pub(super) fn take_ticket(&mut self) -> Ticket {
        Ticket(self.ids.take())
    }

    /// Registers a request and queues it for the next batch to the consensus thread. Fails if the
    /// Raft node has stopped.
    pub(super) fn open(
        &mut self,
        ticket: Ticket,
        request: Request,
        permit: Option<Permit>,
    ) -> Result<(), RequestError> {
        if self.stopped {
            return Err(RequestError::Stopped);
        }
        let open = OpenRequest {
            permit,
            is_proposal: matches!(request, Request::Propose(_)),
            state: RequestState::Waiting(None),
        };
        let before = self.open.insert(ticket.0, open);
        assert!(before.is_none(), "ticket {} is already open", ticket.0);
        self.outbox.push(Input::Request { ticket, request });
        Ok(())
    }

    /// Releases the permits of the open proposals. A proposal can be lost without notice, and must
    /// not hold back other writes until it times out.
    pub(super) fn release_proposals(&mut self) {
        let proposals = self.open.values_mut().filter(|it| it.is_proposal);
        proposals.for_each(|it| it.permit = None);
    }

    /// Returns the queued inputs for the caller to drain.
    pub(super) fn outbox(&mut self) -> &mut Vec<Input> {
        // Cancellations go first, so that a write that is still in the outbox is never proposed.
        if !self.canceled.is_empty() {
            self.outbox
                .splice(..0, self.canceled.drain(..).map(Input::Canceled));
        }
        &mut self.outbox
    }

    /// Takes the result for `ticket` if it has arrived. Otherwise, registers `waker` to be woken
    /// when it does.
    pub(super) fn poll(&mut self, ticket: Ticket, waker: &Waker) -> Poll<RequestResult> {
        let open = self
            .open
            .get_mut(&ticket.0)
            .expect("a ticket stays open until its future completes");
        match &mut open.state {
            RequestState::Waiting(waiting) => {
                match waiting {
                    Some(known) => known.clone_from(waker),
                    None => *waiting = Some(waker.clone()),
                }
                Poll::Pending
            }
            RequestState::Completed(_) => {
                let open = self
                    .open
                    .remove(&ticket.0)
                    .expect("the ticket was found above");
                let RequestState::Completed(complete) = open.state else {
                    unreachable!("matched above")
                };
                Poll::Ready(complete)
            }
            RequestState::Abandoned => unreachable!("an abandoned ticket is never polled"),
        }
    }

    /// Discards the result for `ticket`, whose future was dropped.
    pub(super) fn abandon(&mut self, ticket: Ticket) {
        let Some(open) = self.open.get_mut(&ticket.0) else {
            return;
        };
        if matches!(open.state, RequestState::Completed(_)) {
            self.open.remove(&ticket.0);
        } else {
            open.state = RequestState::Abandoned;
        }
    }

    /// Like [`Self::abandon`], and also tells the node not to propose the write from now on.
    pub(super) fn cancel(&mut self, ticket: Ticket) {
        self.abandon(ticket);
        if self.open.contains_key(&ticket.0) {
            self.canceled.push(ticket);
        }
    }

    /// Drains `replies` and stores each result in the open request that it belongs to. Adds the
    /// wakers of the futures that wait for those results to `wakers`.
    pub(super) fn complete(&mut self, replies: &mut Vec<Reply>, wakers: &mut Vec<Waker>) {
        for Reply { ticket, result } in replies.drain(..) {
            let Some(open) = self.open.get_mut(&ticket.0) else {
                continue;
            };
            open.permit = None;
            match std::mem::replace(&mut open.state, RequestState::Completed(result)) {
                RequestState::Waiting(waker) => wakers.extend(waker),
                RequestState::Abandoned => {
                    self.open.remove(&ticket.0);
                }
                RequestState::Completed(_) => panic!("request {} got two replies", ticket.0),
            }
        }
    }

    /// Fails all in-flight requests, and all later ones, with `RequestError::Stopped`.
    pub(super) fn stop(&mut self, wakers: &mut Vec<Waker>) {
        self.stopped = true;
        self.outbox.clear();
        self.open
            .retain(|_, open| !matches!(open.state, RequestState::Abandoned));
        for open in self.open.values_mut() {
            open.permit = None;
            if let RequestState::Waiting(waker) = &mut open.state {
                wakers.extend(waker.take());
                open.state = RequestState::Completed(Err(RequestError::Stopped));
            }
        }
    }
}

/// A multiplicative hasher for request IDs. This weak hash is sufficient, because the IDs are
/// sequential and clients cannot choose them.
#[derive(Debug, Default)]
pub(super) struct TicketHasher(u64);

impl Hasher for TicketHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _bytes: &[u8]) {
        unreachable!("only tickets are hashed");
    }

    fn write_u64(&mut self, ticket: u64) {
        self.0 = ticket.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use bytes::Bytes;
    use quorate_core::primitives::types::MemberId;

    use super::*;
    use crate::admission::accounting::Source;
    use crate::admission::password_gate;

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn requests() -> OpenRequests {
        OpenRequests::new(RequestIds::new(MemberId(1), 0, 0, 1))
    }

    fn complete(requests: &mut OpenRequests, ticket: Ticket) -> Vec<Waker> {
        let mut wakers = Vec::new();
        requests.complete(
            &mut vec![Reply {
                ticket,
                result: Ok(Response::ReadReady),
            }],
            &mut wakers,
        );
        wakers
    }

    #[test]
    fn reply_wakes_its_future_and_is_returned_once() {
        let mut requests = requests();
        let count = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&count));
        let ticket = requests.take_ticket();
        requests.open(ticket, Request::ReadIndex, None).unwrap();
        assert!(requests.poll(ticket, &waker).is_pending());
        complete(&mut requests, ticket)
            .into_iter()
            .for_each(Waker::wake);
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        assert_eq!(
            requests.poll(ticket, &waker),
            Poll::Ready(Ok(Response::ReadReady))
        );
        assert!(requests.open.is_empty());
    }

    #[test]
    fn a_permit_lasts_until_the_reply_and_that_of_a_lost_proposal_is_released() {
        let (mut requests, gate) = (requests(), password_gate(1));
        let acquire = || gate.try_acquire(Source::default(), 1);
        let (read, write) = (requests.take_ticket(), requests.take_ticket());
        requests.open(read, Request::ReadIndex, acquire()).unwrap();
        requests.abandon(read);
        requests.release_proposals();
        assert!(acquire().is_none());
        assert!(complete(&mut requests, read).is_empty());
        let proposal = Request::Propose(Bytes::new());
        requests.open(write, proposal, acquire()).unwrap();
        assert!(acquire().is_none());
        requests.release_proposals();
        assert!(acquire().is_some());
    }

    #[test]
    fn stop_fails_open_and_later_requests() {
        let mut requests = requests();
        let ticket = requests.take_ticket();
        requests.open(ticket, Request::ReadIndex, None).unwrap();
        requests.stop(&mut Vec::new());
        assert_eq!(
            requests.poll(ticket, Waker::noop()),
            Poll::Ready(Err(RequestError::Stopped))
        );
        let late = requests.take_ticket();
        assert_eq!(
            requests.open(late, Request::ReadIndex, None),
            Err(RequestError::Stopped)
        );
    }
}
