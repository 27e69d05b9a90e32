//! An event loop: a thread with a single-threaded runtime that asks the node, and the tick that does its hand-offs in
//! batches.
//!
//! ```text
//!   ready connections ──► requests ─► outbox ─┐            (a) take the delivery, wake its futures locally
//!                     └─► writes ─► dirty ────┤  tick ───► (b) hand the outbox over: one lock, one wake-up
//!   node's delivery ─────────────────────────┘            (c) one write per dirty socket
//! ```
//!
//! The tick is woken by the first request, the first dirty socket or the node, and runs after the connections that
//! were ready by then. Everything of an event loop stays on its thread: an [`EventLoop`] is a reference to it that
//! connections and services hold, and that works nowhere else.

mod classifier;
mod requests;
pub(crate) mod scheduler;
mod session;
mod socket;
mod teardown;
#[cfg(all(test, not(madsim)))]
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
use quorate_core::boundary::{Input, Request, RequestIds, Response};
use quorate_core::error::RequestError;
use quorate_core::types::{Ticket, Time};
use quorate_core::watch::HubConfig;
use quorate_net::peer::Transport;

use self::requests::OpenRequests;
use self::scheduler::Scheduler;
pub(crate) use self::session::TlsSession;
use self::socket::Socket;
pub(crate) use self::socket::{CoalescingStream, LastRead};
pub(crate) use self::teardown::Teardown;
use self::watches::Watches;
use crate::clock::{Clock, stopwatch};
use crate::mailbox::{Delivery, Mailbox};
use crate::queue::Queue;
use crate::state::ServerState;

/// How old the numbers of watches and clients may be.
const METRICS_INTERVAL: Duration = Duration::from_secs(1);

/// What an event loop needs of the rest of the server.
#[derive(Clone, Debug)]
pub struct LoopParts {
    /// Where requests go.
    pub inbox: Arc<Queue<Input>>,
    /// Where answers come from.
    pub mailbox: Arc<Mailbox>,
    /// What services look at.
    pub state: Arc<ServerState>,
    /// The tickets of this event loop.
    pub ids: RequestIds,
    /// The server's clock.
    pub clock: Clock,
    /// The randomness of this event loop.
    pub seed: u64,
    /// The links to the other members, for what only the leader answers; none for a thread that never asks them.
    pub peers: Option<Arc<Transport>>,
}

/// A reference to the event loop of this thread. Services must be able to go to other threads, by their traits; one that
/// did would panic here.
#[derive(Clone)]
pub(crate) struct EventLoop(Fragile<Rc<LoopState>>);

/// What belongs to one event loop.
struct LoopState {
    inbox: Arc<Queue<Input>>,
    mailbox: Arc<Mailbox>,
    state: Arc<ServerState>,
    requests: RefCell<OpenRequests>,
    watches: RefCell<Watches>,
    clock: Clock,
    peers: Option<Arc<Transport>>,
    dirty: RefCell<Vec<Arc<Socket>>>,
    /// The socket of the turn in slices, once it is dirty: no answer of others is to wait for its writing.
    deferred_sockets: RefCell<Vec<Arc<Socket>>>,
    /// Whether the tick is going to look at the outbox and the dirty sockets anyway.
    scheduled: Cell<bool>,
    /// Until when the tick sleeps if nothing happens.
    sleep_deadline: Cell<Time>,
    scheduler: Scheduler,
}

impl fmt::Debug for EventLoop {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("EventLoop").finish_non_exhaustive()
    }
}

impl EventLoop {
    /// That of this thread, whose runtime must then run [`EventLoop::tick_forever`].
    pub(crate) fn new(parts: LoopParts) -> Self {
        let limits = &parts.state.limits;
        let hub = HubConfig {
            response_bytes_max: limits.receive_bytes_max(),
            progress_interval: limits.watch_progress_interval,
            seed: parts.seed,
        };
        let local = LoopState {
            watches: RefCell::new(Watches::new(
                hub,
                parts.clock,
                parts.state.view.clone(),
                parts.state.register_watch_gauges(),
                Arc::clone(&parts.mailbox),
            )),
            clock: parts.clock,
            peers: parts.peers,
            requests: RefCell::new(OpenRequests::new(
                parts.ids,
                limits.open_requests_max,
                limits.open_bytes_max,
            )),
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

    /// What services look at.
    pub(crate) fn state(&self) -> &Arc<ServerState> {
        &self.local().state
    }

    /// The links to the other members.
    pub(crate) fn peers(&self) -> Option<&Arc<Transport>> {
        self.local().peers.as_ref()
    }

    /// How many inputs wait for the node.
    pub(crate) fn inbox_len(&self) -> u64 {
        self.local().inbox.len() as u64
    }

    /// Asks the node something. The answer comes once; dropping the future drops the answer only.
    pub(crate) fn request(&self, request: Request) -> ResponseFuture<'_> {
        self.request_with_ticket(self.take_ticket(), request)
    }

    /// Draws a ticket for [`EventLoop::request_as`]: a proposal needs it inside its header.
    pub(crate) fn take_ticket(&self) -> Ticket {
        self.local().requests.borrow_mut().take_ticket()
    }

    /// Asks the node something under a ticket drawn before.
    pub(crate) fn request_with_ticket(
        &self,
        ticket: Ticket,
        request: Request,
    ) -> ResponseFuture<'_> {
        let local = self.local();
        let opened = local.requests.borrow_mut().open(ticket, request);
        if opened.is_ok() {
            local.schedule();
        }
        ResponseFuture {
            event_loop: self,
            ticket,
            rejection: opened.err(),
            open: true,
        }
    }

    /// Whether the node has more open requests of this event loop than it should.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.local().requests.borrow().is_full()
    }

    /// Works with the watch streams of this event loop.
    pub(crate) fn watches<R>(&self, work: impl FnOnce(&mut Watches) -> R) -> R {
        let local = self.local();
        let mut watches = local.watches.borrow_mut();
        let output = work(&mut watches);
        if watches.deadline() < local.sleep_deadline.get() {
            local.schedule();
        }
        output
    }

    /// The tick task.
    pub(crate) async fn tick_forever(self) {
        let mut delivery = Delivery::default();
        let mut wakers = Vec::new();
        loop {
            self.wait().await;
            self.local().dispatch_delivery(&mut delivery, &mut wakers);
            // What was just woken runs first, so that its writes and requests leave with this tick.
            scheduler::yield_to_ready().await;
            self.local().send_requests();
            self.local().write_sockets();
        }
    }

    /// Keeps the numbers of this event loop's watches and clients fresh for metrics.
    pub(crate) async fn refresh_metrics_forever(self) {
        let mut interval = tokio::time::interval(METRICS_INTERVAL);
        loop {
            interval.tick().await;
            self.local().watches.borrow().update_lag();
            let metrics = &self.state().metrics;
            metrics.thread().costs.advance(stopwatch());
        }
    }

    /// Waits for the next reason to tick: something to hand over, or the hub's time.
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

    /// Has the tick write this socket.
    fn schedule_write(&self, socket: Arc<Socket>) {
        let local = self.local();
        if local.scheduler.is_slice() {
            return local.deferred_sockets.borrow_mut().push(socket);
        }
        local.dirty.borrow_mut().push(socket);
        local.schedule();
    }
}

/// The answer to one request.
#[derive(Debug)]
pub(crate) struct ResponseFuture<'a> {
    event_loop: &'a EventLoop,
    ticket: Ticket,
    rejection: Option<RequestError>,
    /// Whether the event loop still knows the ticket on behalf of this future.
    open: bool,
}

impl Future for ResponseFuture<'_> {
    type Output = Result<Response, RequestError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        assert!(self.open, "polled after it was ready");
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
        if self.open && self.rejection.is_none() {
            let mut requests = self.event_loop.local().requests.borrow_mut();
            requests.abandon(self.ticket);
        }
    }
}

impl LoopState {
    fn schedule(&self) {
        if !self.scheduler.is_slice() && !self.scheduled.replace(true) {
            self.mailbox.schedule();
        }
    }

    /// A turn in slices is over: what it has asked and written leaves.
    fn release_deferred(&self) {
        self.dirty
            .borrow_mut()
            .append(&mut self.deferred_sockets.borrow_mut());
        self.schedule();
    }

    /// Whether the tick has something to hand over, in or out.
    fn is_tick_due(&self) -> bool {
        self.scheduled.get() || self.mailbox.has_delivery()
    }

    /// Where the next reason to tick arrives, and when there is one anyway.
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
        // Woken outside of the borrow: a waker may run code that asks for something.
        for waker in wakers.drain(..) {
            waker.wake();
        }
    }

    fn send_requests(&self) {
        self.scheduled.set(false);
        self.inbox
            .append_or_run_inline(self.requests.borrow_mut().outbox());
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
