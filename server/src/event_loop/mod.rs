//! A per-thread event loop that batches requests to the Raft node, and also batches socket writes.
//!
//! A connection does not send anything itself. It queues its requests for the node, and appends its
//! output to a buffer. A socket with buffered output is called *dirty*. Each event loop has one
//! task that does the sending, in rounds called *ticks*. In each tick, the task:
//!
//! 1. Takes the node's replies from the event loop's mailbox, and wakes the waiting futures.
//! 2. Sends all queued requests to the node as one batch.
//! 3. Writes to each dirty socket once.
//!
//! The task is woken as soon as there is a request, a dirty socket or a reply. The runtime is
//! single-threaded, so connections that are already ready run before the task does. Their work then
//! joins the same tick.
//!
//! Connections and services access the loop through an [`EventLoop`] handle, which works only on
//! the loop's own thread.

pub(crate) mod mailbox;
mod requests;
mod retention;
pub(crate) mod scheduler;
mod session;
mod socket;
mod teardown;
#[cfg(test)]
pub(crate) mod tests;
mod watches;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::mem;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use fragile::Fragile;
use quorate_core::machine::node::ProposalBatcher;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{Ticket, Time};
use quorate_core::protocol::interface::{Input, Request, RequestIds, Response};
use quorate_core::store::watch::HubConfig;
use quorate_net::peer::Transport;
use quorate_net::rt::tunable;

use self::mailbox::{Delivery, Mailbox};
use self::requests::OpenRequests;
use self::scheduler::Scheduler;
pub(crate) use self::session::TlsSession;
use self::socket::Socket;
pub(crate) use self::socket::{CoalescingStream, LastRead};
pub(crate) use self::teardown::Teardown;
use self::watches::Watches;
use crate::admission::Permit;
use crate::host::clock::{Clock, stopwatch};
use crate::host::queue::Queue;
use crate::state::ServerState;

/// The period of [`EventLoop::maintain_forever`].
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// The resources that an event loop is created from.
#[derive(Clone, Debug)]
pub(crate) struct LoopParts {
    /// The consensus thread's inbox, which receives this event loop's requests.
    pub(crate) inbox: Arc<Queue<Input>>,
    /// The mailbox in which the consensus thread's replies arrive.
    pub(crate) mailbox: Arc<Mailbox>,
    /// The state shared by all threads of the member.
    pub(crate) state: Arc<ServerState>,
    /// This event loop's generator of tickets (request IDs).
    pub(crate) ids: RequestIds,
    /// The server's clock.
    pub(crate) clock: Clock,
    /// The seed of this event loop's random number generator.
    pub(crate) seed: u64,
    /// The peer transport, used to forward requests that only the leader can serve. `None` on
    /// threads that never forward requests.
    pub(crate) peers: Option<Arc<Transport>>,
}

/// A handle to the current thread's event loop. It is `Send` because the service traits require
/// that, but using it on another thread panics.
#[derive(Clone)]
pub(crate) struct EventLoop(Fragile<Rc<LoopState>>);

/// The thread-local state behind an [`EventLoop`] handle.
struct LoopState {
    inbox: Arc<Queue<Input>>,
    mailbox: Arc<Mailbox>,
    state: Arc<ServerState>,
    requests: RefCell<OpenRequests>,
    watches: RefCell<Watches>,
    clock: Clock,
    peers: Option<Arc<Transport>>,
    dirty: RefCell<Vec<Arc<Socket>>>,
    /// The sockets whose flush is postponed until the running connection's turn on the event loop
    /// ends. A heavily loaded connection can run its turn in several time slices, and a socket is
    /// added here if it is written to during such a turn. Flushing between the slices would delay
    /// the responses to other connections.
    deferred_sockets: RefCell<Vec<Arc<Socket>>>,
    /// Whether [`EventLoop::tick_forever`] has already been woken, so that further requests and
    /// socket writes need not wake it again.
    scheduled: Cell<bool>,
    /// The time until which the event loop's main task, [`EventLoop::tick_forever`], sleeps if
    /// nothing wakes it earlier.
    sleep_deadline: Cell<Time>,
    scheduler: Scheduler,
}

impl fmt::Debug for EventLoop {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("EventLoop").finish_non_exhaustive()
    }
}

impl EventLoop {
    /// Creates an event loop on the current thread. The caller must spawn
    /// [`EventLoop::tick_forever`] on this thread's runtime.
    pub(crate) fn new(parts: LoopParts) -> Self {
        let limits = &parts.state.limits;
        let watch_config = HubConfig {
            response_bytes_max: tunable("watch response", limits.receive_bytes_max(), 200),
            progress_interval: limits.watch_progress_interval,
            seed: parts.seed,
        };
        let local = LoopState {
            watches: RefCell::new(Watches::new(
                watch_config,
                parts.clock,
                parts.state.view.clone(),
                parts.state.register_watch_gauges(),
                Arc::clone(&parts.mailbox),
            )),
            clock: parts.clock,
            peers: parts.peers,
            requests: RefCell::new(OpenRequests::new(parts.ids)),
            inbox: parts.inbox,
            mailbox: parts.mailbox,
            state: parts.state,
            dirty: RefCell::default(),
            deferred_sockets: RefCell::default(),
            scheduled: Cell::new(false),
            sleep_deadline: Cell::new(Time::NEVER),
            scheduler: Scheduler::default(),
        };
        Self(Fragile::new(Rc::new(local)))
    }

    fn local(&self) -> &LoopState {
        self.0.get()
    }

    /// Returns the state shared by all threads of the member.
    pub(crate) fn state(&self) -> &Arc<ServerState> {
        &self.local().state
    }

    /// Returns the peer transport, if this event loop has one.
    pub(crate) fn peers(&self) -> Option<&Arc<Transport>> {
        self.local().peers.as_ref()
    }

    /// Returns the number of inputs queued for the consensus thread.
    pub(crate) fn inbox_len(&self) -> u64 {
        self.local().inbox.len() as u64
    }

    /// Sends a request to the Raft node. Dropping the future discards the response, and cancels a
    /// write that Raft does not have yet.
    pub(crate) fn request(&self, request: Request) -> ResponseFuture<'_> {
        self.request_with_ticket(self.take_ticket(), request, None)
    }

    /// Allocates a ticket (a request ID) for [`EventLoop::request_with_ticket`]. A proposal needs
    /// the ID before it is sent, because the ID is part of the encoded Raft entry.
    pub(crate) fn take_ticket(&self) -> Ticket {
        self.local().requests.borrow_mut().take_ticket()
    }

    /// Sends a request to the Raft node, with a request ID from [`EventLoop::take_ticket`].
    /// `permit` is held until the node replies.
    pub(crate) fn request_with_ticket(
        &self,
        ticket: Ticket,
        request: Request,
        permit: Option<Permit>,
    ) -> ResponseFuture<'_> {
        let local = self.local();
        let is_write = matches!(
            request,
            Request::Propose(_) | Request::ChangeMembers(_) | Request::PromoteCaughtUp(_)
        );
        let opened = local.requests.borrow_mut().open(ticket, request, permit);
        if opened.is_ok() {
            local.schedule();
        }
        ResponseFuture {
            event_loop: self,
            ticket,
            rejection: opened.err(),
            open: true,
            cancels_on_drop: is_write,
        }
    }

    /// Calls `work` with this event loop's watch streams. `work` might set a watch timer that is
    /// due before the event loop plans to wake up. In that case, this method wakes the loop's task
    /// ([`EventLoop::tick_forever`]), so that the timer fires on time.
    pub(crate) fn watches<R>(&self, work: impl FnOnce(&mut Watches) -> R) -> R {
        let local = self.local();
        let mut watches = local.watches.borrow_mut();
        let output = work(&mut watches);
        if watches.deadline() < local.sleep_deadline.get() {
            local.schedule();
        }
        output
    }

    /// Runs the event loop's batching task. Each iteration, called a tick, dispatches the Raft
    /// node's replies, sends the queued requests and flushes the sockets that have buffered output.
    pub(crate) async fn tick_forever(self) {
        let mut delivery = Delivery::default();
        let mut wakers = Vec::new();
        let mut retention = retention::Retention::default();
        loop {
            self.wait().await;
            self.local().dispatch_delivery(&mut delivery, &mut wakers);
            // This is called only while a compaction waits, so the record is otherwise reset.
            let mut previous = mem::take(&mut retention);
            let needed = || {
                let needed = previous.needed_history(self.state());
                retention = previous;
                needed
            };
            self.local().watches.borrow_mut().release_history(needed);
            // Let the tasks that were just woken run first, so that their requests and socket
            // writes are part of the batches below.
            scheduler::yield_to_ready().await;
            self.local().send_requests();
            self.local().write_sockets();
        }
    }

    /// Periodically refreshes two metrics of this event loop: how far its watchers lag behind, and
    /// the recent cost of each client. Also releases the permits of proposals, which may be lost.
    pub(crate) async fn maintain_forever(self) {
        let mut interval = tokio::time::interval(MAINTENANCE_INTERVAL);
        loop {
            interval.tick().await;
            self.local().requests.borrow_mut().release_proposals();
            self.local().watches.borrow().update_lag();
            let metrics = &self.state().metrics;
            metrics.thread().costs.advance(stopwatch());
            let state = self.state();
            state.pages.sample_history(&state.status(), self.peers());
        }
    }

    /// Waits until there are requests or socket writes to flush, a reply or new revision arrives,
    /// or a timer of the watch streams expires.
    async fn wait(&self) {
        let (mailbox, due) = self.local().next_tick();
        match due {
            None => mailbox.wait().await,
            Some(due) => {
                tokio::select! {
                    () = mailbox.wait() => {}
                    () = tokio::time::sleep_until(due.into()) => {}
                }
            }
        }
    }

    /// Queues `socket` so that [`EventLoop::tick_forever`] flushes its buffered output. If the
    /// running connection's scheduling quantum is split into time slices, the flush is deferred
    /// until that quantum ends.
    fn schedule_write(&self, socket: Arc<Socket>) {
        let local = self.local();
        if local.scheduler.is_slice() {
            return local.deferred_sockets.borrow_mut().push(socket);
        }
        local.dirty.borrow_mut().push(socket);
        local.schedule();
    }
}

/// A future for the Raft node's response to one request.
#[derive(Debug)]
pub(crate) struct ResponseFuture<'a> {
    event_loop: &'a EventLoop,
    ticket: Ticket,
    rejection: Option<RequestError>,
    /// `true` until the future completes. If the future is dropped before then, its request is
    /// marked as abandoned, so that the reply is discarded.
    open: bool,
    cancels_on_drop: bool,
}

impl ResponseFuture<'_> {
    /// Discards the response, but lets the request run.
    pub(crate) fn detach(mut self) {
        self.cancels_on_drop = false;
    }
}

impl Future for ResponseFuture<'_> {
    type Output = Result<Response, RequestError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        assert!(self.open, "polled after completion");
        if let Some(rejection) = self.rejection.take() {
            self.open = false;
            return Poll::Ready(Err(rejection));
        }
        let mut requests = self.event_loop.local().requests.borrow_mut();
        let response = requests.poll(self.ticket, context.waker());
        drop(requests);
        self.open = response.is_pending();
        response
    }
}

impl Drop for ResponseFuture<'_> {
    fn drop(&mut self) {
        if !self.open || self.rejection.is_some() {
            return;
        }
        let local = self.event_loop.local();
        if self.cancels_on_drop {
            local.requests.borrow_mut().cancel(self.ticket);
            local.schedule();
        } else {
            local.requests.borrow_mut().abandon(self.ticket);
        }
    }
}

impl LoopState {
    fn schedule(&self) {
        if !self.scheduler.is_slice() && !self.scheduled.replace(true) {
            self.mailbox.schedule();
        }
    }

    /// Schedules the sending of the requests and socket writes that were deferred. The event loop
    /// defers them while a heavily loaded connection runs in short time slices. Call this when that
    /// connection's turn on the thread ends.
    fn release_deferred(&self) {
        self.dirty
            .borrow_mut()
            .append(&mut self.deferred_sockets.borrow_mut());
        self.schedule();
    }

    /// Returns whether [`EventLoop::tick_forever`] has work: requests to send, sockets to flush or
    /// replies to dispatch.
    fn is_tick_due(&self) -> bool {
        self.scheduled.get() || self.mailbox.has_delivery()
    }

    /// Returns the mailbox that [`EventLoop::tick_forever`] waits on, and the deadline for that
    /// wait. The deadline is the time at which the next watch stream timer is due.
    fn next_tick(&self) -> (&Mailbox, Option<std::time::Instant>) {
        let deadline = self.watches.borrow().deadline();
        self.sleep_deadline.set(deadline);
        (&self.mailbox, self.clock.instant(deadline))
    }

    fn dispatch_delivery(&self, delivery: &mut Delivery, wakers: &mut Vec<Waker>) {
        self.scheduled.set(true);
        self.mailbox.take(delivery);
        {
            let mut requests = self.requests.borrow_mut();
            requests.complete(&mut delivery.replies, wakers);
            if delivery.stopped {
                requests.stop(wakers);
            }
        }
        self.watches
            .borrow_mut()
            .tick(delivery.store_advanced, wakers);
        // Wake the tasks only after the `RefCell` borrows above have ended, because a waker may run
        // code that makes a request.
        for waker in wakers.drain(..) {
            waker.wake();
        }
    }

    fn send_requests(&self) {
        self.scheduled.set(false);
        let mut requests = self.requests.borrow_mut();
        let outbox = requests.outbox();
        if outbox.iter().all(ProposalBatcher::may_hold) {
            self.inbox.append_deferrable(outbox);
        } else {
            self.inbox.append(outbox);
        }
    }

    fn write_sockets(&self) {
        let dirty = mem::take(&mut *self.dirty.borrow_mut());
        for socket in &dirty {
            socket.flush();
        }
        let mut emptied = dirty;
        emptied.clear();
        let mut current = self.dirty.borrow_mut();
        if current.is_empty() {
            *current = emptied;
        }
    }
}
