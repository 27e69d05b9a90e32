//! Cooperative fair scheduling of the connections on one event loop.
//!
//! A connection runs in turns, and each turn lasts at most one [`QUANTUM`]. The `policy` module
//! classifies each connection as *new* (no RPC yet), *interactive* (a few short RPCs) or *bulk*
//! (many or expensive RPCs). The first matching rule determines when a connection gets its next
//! turn:
//!
//! 1. A bulk connection waits in the bulk queue if interactive connections are active. Its
//!    turn is then split into short time slices.
//! 2. A connection whose previous turn lasted a full quantum waits in the bulk queue.
//! 3. A new connection waits in a separate queue.
//! 4. Any other connection runs immediately.
//!
//! Each queue admits one connection at a time, and only after all other ready tasks have run and
//! new IO events have been handled. Without the queues, a client that sends continuously would
//! occupy the thread for megabytes of frames. Likewise, a thousand new connections that each send
//! one byte would all run before the next RPC.
//!
//! Other tasks run between the time slices of a turn. The requests and socket writes from all of
//! its slices are still sent as one batch, when the turn ends. The scheduler never rejects a
//! request.

mod policy;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_net::rt::JoinSet;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

pub(crate) use self::policy::QUANTUM;
use self::policy::{Activity, Plan, Policy, Usage};
use super::EventLoop;

/// The time for which a connection with many or expensive RPCs runs before it yields to lightly
/// loaded connections. The running connection is allowed to exceed this time in order to finish its
/// current RPC.
const TIME_SLICE: Duration = Duration::from_micros(20);

/// A connection checks its deadline repeatedly during a time slice. This many initial checks always
/// let the connection continue, even if the deadline has passed. The connection therefore makes
/// progress even on a slow machine.
const MIN_CHECKS_PER_SLICE: u32 = 3;

/// Limits how long a connection defers to lightly loaded connections. A connection that gives up
/// the thread yields once, and then up to this many more times. Without a limit, it could starve.
///
/// Each yield lets the event loop flush the pending requests and responses of the other
/// connections. One yield is not enough, because an RPC needs two flushes: one for the request and
/// one for the response.
const EXTRA_YIELDS_MAX: usize = 3;

/// The scheduling state of one event loop.
pub(super) struct Scheduler {
    /// The time at which the running connection must yield to other tasks. This is normally the end
    /// of the connection's scheduling quantum. If the quantum is split into shorter time slices, it
    /// is the end of the current slice.
    deadline: Cell<Instant>,
    /// Whether the running connection's quantum (the time for which it may run) is split into short
    /// time slices. Other tasks run between the slices.
    is_slice: Cell<bool>,
    /// The number of remaining calls to `is_expired` that return `false` in this time slice
    /// regardless of the deadline. The count starts at [`MIN_CHECKS_PER_SLICE`], so that a
    /// connection makes progress even on a slow machine.
    free_checks: Cell<u32>,
    /// The number of RPCs that the currently running connection has started during its current
    /// poll.
    calls: Cell<u32>,
    policy: RefCell<Policy>,
    /// The queue for new connections, which have not made an RPC yet. Only one of these connections
    /// runs at a time.
    new_queue: Arc<Semaphore>,
    /// The queue for bulk connections, which have recently made many RPCs or expensive RPCs. Only
    /// one bulk connection runs at a time.
    bulk_queue: Arc<Semaphore>,
    /// The queue for requests to the HTTP endpoints, such as `/metrics`. It admits one request at a
    /// time, across all endpoints.
    http_queue: Arc<Semaphore>,
    /// The semaphore of the connection that is being polled. Each connection has its own. A request
    /// must acquire its connection's semaphore before it waits in `http_queue`. A connection
    /// therefore has at most one request in that queue, even if its client sends thousands at once.
    connection_queue: RefCell<Arc<Semaphore>>,
}

impl Default for Scheduler {
    fn default() -> Self {
        let queue = || Arc::new(Semaphore::new(1));
        Self {
            deadline: Cell::new(Instant::now()),
            is_slice: Cell::new(false),
            free_checks: Cell::new(0),
            calls: Cell::new(0),
            policy: RefCell::default(),
            new_queue: queue(),
            bulk_queue: queue(),
            http_queue: queue(),
            connection_queue: RefCell::new(queue()),
        }
    }
}

impl Scheduler {
    /// Returns whether the current connection runs in short time slices. A connection normally uses
    /// its whole share of thread time (its scheduling quantum) in one piece. If the quantum is
    /// split into slices, the connection's requests and socket writes are deferred until the last
    /// slice ends.
    pub(super) fn is_slice(&self) -> bool {
        self.is_slice.get()
    }

    /// Polls a connection once, and adds the duration and RPC count of that poll to `usage`.
    ///
    /// A connection may run for one scheduling quantum at a time. If `is_slice` is true, this poll
    /// gets only a short time slice of that quantum. Returns `Continue` if the connection used up
    /// the slice but has some of its quantum left. Otherwise, returns `Break` with the result of
    /// the poll.
    fn run<T>(
        &self,
        is_slice: bool,
        usage: &mut Usage,
        poll: impl FnOnce() -> Poll<T>,
    ) -> ControlFlow<Poll<T>> {
        let (length, free_checks) = match is_slice {
            true => (TIME_SLICE, MIN_CHECKS_PER_SLICE),
            false => (QUANTUM, 0),
        };
        let started = Instant::now();
        self.deadline.set(started + length);
        self.free_checks.set(free_checks);
        self.is_slice.set(is_slice);
        let polled = poll();
        self.is_slice.set(false);
        let took = started.elapsed();
        usage.time += took;
        usage.calls += self.calls.take();
        if polled.is_pending() && took >= length && !usage.is_full() {
            return ControlFlow::Continue(());
        }
        ControlFlow::Break(polled)
    }

    /// Returns whether the running connection has passed its scheduling deadline, and must yield to
    /// other connections. While `free_checks` is nonzero, this method ignores the deadline: it
    /// decrements the counter and returns `false`. This lets the connection make progress even on a
    /// slow machine.
    fn is_expired(&self) -> bool {
        if let Some(left) = self.free_checks.get().checked_sub(1) {
            self.free_checks.set(left);
            return false;
        }
        Instant::now() >= self.deadline.get()
    }

    /// Returns a future that acquires a permit from two semaphores, in this order:
    ///
    /// - The semaphore of the connection that is being polled when this method is called.
    /// - `queue`, which all connections of the event loop share.
    ///
    /// The future remembers the connection, so any task can await it.
    fn acquire(
        &self,
        queue: &Arc<Semaphore>,
    ) -> impl Future<Output = QueuePermit> + Send + 'static {
        let (connection_queue, queue) = (self.connection_queue.borrow().clone(), Arc::clone(queue));
        async move { [enter(connection_queue).await, enter(queue).await] }
    }
}

/// A pair of semaphore permits that a request must hold to use a resource of the event loop. The
/// first permit comes from the semaphore of the request's connection. The second comes from a
/// semaphore that all connections of the event loop share.
type QueuePermit = [OwnedSemaphorePermit; 2];

async fn enter(queue: Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = queue.acquire_owned().await;
    permit.expect("the semaphore is never closed")
}

/// Waits until the scheduler admits one more request to an HTTP endpoint. The scheduler admits
/// requests from different connections in round-robin order.
pub(crate) async fn wait_for_http_slot(event_loop: &EventLoop) {
    // Acquire and release the permit in a separate task, not in the request's own future. On a
    // heavily loaded connection, that future is polled late. It would therefore release the permit
    // late, and delay all other requests in the queue.
    let scheduler = &event_loop.local().scheduler;
    let permit = scheduler.acquire(&scheduler.http_queue);
    let mut task = JoinSet::new();
    task.spawn(async {
        let permit = permit.await;
        yield_to_io().await;
        drop(permit);
    });
    // If the request is canceled, the `JoinSet` is dropped and aborts the task. The task then
    // leaves the queue for the permit.
    task.join_next().await;
}

/// Runs `connection` under the event loop's scheduler, which makes it yield to other connections
/// after each [`QUANTUM`].
pub(crate) async fn run_scheduled<F: Future>(event_loop: EventLoop, connection: F) -> F::Output {
    let mut connection = pin!(connection);
    let (connection_queue, mut activity) = (Arc::new(Semaphore::new(1)), Activity::default());
    let scheduler = || &event_loop.local().scheduler;
    loop {
        let plan = scheduler().policy.borrow().plan(&activity, Instant::now());
        let permit = wait_for_quantum(&event_loop, plan).await;
        let (is_sliced, mut usage) = (plan == Plan::Sliced, Usage::default());
        let outcome = loop {
            let run = |context: &mut Context<'_>| {
                scheduler()
                    .connection_queue
                    .replace(Arc::clone(&connection_queue));
                scheduler().run(is_sliced, &mut usage, || connection.as_mut().poll(context))
            };
            if let ControlFlow::Break(outcome) = with_context(run).await {
                break outcome;
            }
            yield_to_ready().await;
            yield_to_interactive(&event_loop).await;
        };
        if is_sliced {
            event_loop.local().release_deferred();
        }
        drop(permit);
        if let Poll::Ready(output) = outcome {
            return output;
        }
        // To save a clock read, approximate the current time with the deadline of the scheduling
        // quantum that just ended. That is precise enough, because the scheduling policy only
        // measures intervals of 100 ms or more.
        let now = scheduler().deadline.get();
        scheduler()
            .policy
            .borrow_mut()
            .on_quantum_end(&mut activity, usage, now);
        // Suspend the connection until its next scheduling quantum. A connection that used its
        // whole quantum has more work, so it waits only until the other ready tasks have run. Any
        // other connection sleeps until it is woken. In both cases, a wakeup that arrived while the
        // connection was running is consumed here.
        match usage.is_full() {
            true => yield_to_ready().await,
            false => suspend_once(|_| ()).await,
        }
    }
}

/// Waits until the scheduler lets a connection run. `plan` says whether the connection runs
/// immediately, or which queue it must wait in. Returns the permit from that queue, or `None` if
/// the connection did not have to wait in a queue.
async fn wait_for_quantum(event_loop: &EventLoop, plan: Plan) -> Option<OwnedSemaphorePermit> {
    let queue = Arc::clone(match plan {
        Plan::Immediate => return None,
        Plan::NewQueue => &event_loop.local().scheduler.new_queue,
        Plan::BulkQueue | Plan::Sliced => &event_loop.local().scheduler.bulk_queue,
    });
    let permit = enter(queue).await;
    yield_to_interactive(event_loop).await;
    Some(permit)
}

/// Records that the connection whose task is currently running has started an RPC.
pub(crate) fn count_call(event_loop: &EventLoop) {
    let calls = &event_loop.local().scheduler.calls;
    calls.set(calls.get().saturating_add(1));
}

/// Yields to all other tasks. If a lightly loaded ("interactive") connection is active, keeps
/// yielding until the event loop has flushed its pending requests and responses. Gives up after
/// `EXTRA_YIELDS_MAX` extra yields.
async fn yield_to_interactive(event_loop: &EventLoop) {
    let must_wait = || {
        let local = event_loop.local();
        local
            .scheduler
            .policy
            .borrow()
            .has_interactive(Instant::now())
            && local.is_tick_due()
    };
    for _ in 0..=EXTRA_YIELDS_MAX {
        yield_to_io().await;
        if !must_wait() {
            return;
        }
    }
}

/// Wraps one of a connection's futures so that the scheduler can preempt it. Once the connection
/// has used up its current share of run time, the future is not polled until the connection is
/// scheduled again.
pub(crate) fn preemptible(
    event_loop: EventLoop,
    future: impl Future<Output = ()> + Send + 'static,
) -> Preemptible {
    let future = Box::pin(future);
    Preemptible { event_loop, future }
}

/// The future returned by [`preemptible`]. It is implemented by hand because an `async fn` would
/// store the inner future twice, and copy it on the first poll.
pub(crate) struct Preemptible {
    event_loop: EventLoop,
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Future for Preemptible {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if poll_expired(&self.event_loop, context) {
            return Poll::Pending;
        }
        self.future.as_mut().poll(context)
    }
}

/// Returns whether the running connection has used up the time that the scheduler gave it. If so,
/// also wakes the current task, so that the caller can return `Pending` and be polled again later.
/// Futures that yield this way resume in their original order.
pub(crate) fn poll_expired(event_loop: &EventLoop, context: &mut Context<'_>) -> bool {
    let is_expired = event_loop.local().scheduler.is_expired();
    if is_expired {
        context.waker().wake_by_ref();
    }
    is_expired
}

/// Yields to the tasks that are already ready, without polling for IO events.
pub(crate) async fn yield_to_ready() {
    suspend_once(|context| context.waker().wake_by_ref()).await;
}

/// Yields to all ready tasks, and to those that new IO events make ready.
pub(crate) async fn yield_to_io() {
    suspend_once(|context| {
        let yielded = pin!(tokio::task::yield_now()).poll(context);
        debug_assert!(yielded.is_pending());
    })
    .await;
}

/// Calls `work` with the current task's context, without suspending.
async fn with_context<T>(mut work: impl FnMut(&mut Context<'_>) -> T) -> T {
    poll_fn(|context| Poll::Ready(work(context))).await
}

/// Suspends the task once. `register` receives the context first, so that it can arrange a wakeup.
async fn suspend_once(mut register: impl FnMut(&mut Context<'_>)) {
    let mut is_registered = false;
    poll_fn(|context| {
        if std::mem::replace(&mut is_registered, true) {
            return Poll::Ready(());
        }
        register(context);
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests;
