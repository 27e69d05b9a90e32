//! Cooperative fair scheduling of the connections on one event loop.
//!
//! A connection runs for at most one quantum at a time. Its class (see `classifier`) determines how
//! it gets the next one:
//!
//! ```text
//! bulk, while interactive ones are active ─► bulk queue ─► quantum split into time slices
//! previous quantum was fully used ─────────► bulk queue ─► quantum
//! new ─────────────────────────────────────► new queue ──► quantum
//! otherwise ─────────────────────────────────────────────► quantum, immediately
//! ```
//!
//! Each queue admits one connection at a time, after all other ready tasks and new IO events.
//! Otherwise, a client that sends continuously would occupy the thread for megabytes of frames, and
//! a thousand new connections that each send one byte would all run before the next RPC.
//!
//! Other tasks run between time slices. The requests and writes of a time-sliced quantum are still
//! sent as one batch, when the quantum ends. The scheduler never rejects a request.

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

use super::EventLoop;
use super::classifier::{Classifier, ConnectionClass};

/// How long a connection may run before it must yield. A shorter quantum lowers throughput, because
/// batches get smaller.
pub(crate) const QUANTUM: Duration = Duration::from_micros(250);

/// How long a bulk connection may delay an interactive one, in addition to finishing its current
/// RPC.
const TIME_SLICE: Duration = Duration::from_micros(20);

/// The number of deadline checks that always pass in a time slice, so that it makes progress even
/// on a slow machine.
const MIN_CHECKS_PER_SLICE: u32 = 3;

/// How long bulk connections stay time-sliced after an interactive connection makes an RPC.
const INTERACTIVE_WINDOW: Duration = Duration::from_millis(100);

/// How many extra times a connection yields for a pending tick. One RPC needs two ticks, and
/// without a bound other connections could keep the tick busy forever.
const TICK_WAITS_MAX: usize = 3;

/// The scheduling state of one event loop.
pub(super) struct Scheduler {
    /// The end of the running connection's quantum or time slice.
    deadline: Cell<Instant>,
    /// Whether the running connection is in a time slice.
    is_slice: Cell<bool>,
    /// How many of the [`MIN_CHECKS_PER_SLICE`] deadline checks remain in this time slice.
    free_checks: Cell<u32>,
    /// The number of RPCs that the running connection has started in this poll.
    calls: Cell<u32>,
    /// The time until which an interactive connection is considered active.
    interactive_until: Cell<Instant>,
    /// Admits one new connection at a time.
    new_queue: Arc<Semaphore>,
    /// Admits one bulk connection at a time.
    bulk_queue: Arc<Semaphore>,
    /// Admits one request for an HTTP endpoint at a time.
    http_queue: Arc<Semaphore>,
    /// Admits one large response at a time for encoding.
    encoding_queue: Arc<Semaphore>,
    /// The running connection's own queue. Its requests pass through it before they join a shared
    /// queue, so a client with thousands of concurrent requests occupies only one position there.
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
            interactive_until: Cell::new(Instant::now()),
            new_queue: queue(),
            bulk_queue: queue(),
            http_queue: queue(),
            encoding_queue: queue(),
            connection_queue: RefCell::new(queue()),
        }
    }
}

impl Scheduler {
    /// Returns whether a time slice is running, in which case requests and writes are deferred
    /// until its quantum ends.
    pub(super) fn is_slice(&self) -> bool {
        self.is_slice.get()
    }

    fn has_interactive(&self, now: Instant) -> bool {
        now < self.interactive_until.get()
    }

    /// Returns whether the running connection has used up its quantum or time slice.
    fn is_expired(&self) -> bool {
        if let Some(left) = self.free_checks.get().checked_sub(1) {
            self.free_checks.set(left);
            return false;
        }
        Instant::now() >= self.deadline.get()
    }

    /// Returns a future that acquires the running connection's own queue and then `queue`. The
    /// connection is determined by this call, so any task may await the future.
    fn acquire(
        &self,
        queue: &Arc<Semaphore>,
    ) -> impl Future<Output = QueuePermit> + Send + 'static {
        let (connection_queue, queue) = (self.connection_queue.borrow().clone(), Arc::clone(queue));
        async move {
            [
                acquire_permit(connection_queue).await,
                acquire_permit(queue).await,
            ]
        }
    }
}

/// The permits for a connection's own queue and for one of the event loop's shared queues.
pub(crate) type QueuePermit = [OwnedSemaphorePermit; 2];

async fn acquire_permit(queue: Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = queue.acquire_owned().await;
    permit.expect("the semaphore is never closed")
}

/// Waits until a request for an HTTP endpoint may be served. Connections are served in round-robin
/// order.
pub(crate) async fn wait_for_http_slot(event_loop: &EventLoop) {
    // Wait in a separate task. A bulk connection polls its requests late, so it would hold the
    // permit for long and block all requests queued behind it.
    let scheduler = &event_loop.local().scheduler;
    let permit = scheduler.acquire(&scheduler.http_queue);
    let mut task = JoinSet::new();
    task.spawn(async {
        let permit = permit.await;
        yield_to_io().await;
        drop(permit);
    });
    // If the request is canceled, dropping the `JoinSet` aborts the task and leaves the queue.
    task.join_next().await;
}

/// Waits for the permit to encode a large response. Each event loop encodes only one at a time.
pub(crate) fn acquire_encoding_permit(
    event_loop: &EventLoop,
) -> impl Future<Output = QueuePermit> + Send + 'static {
    let scheduler = &event_loop.local().scheduler;
    scheduler.acquire(&scheduler.encoding_queue)
}

/// Runs `connection` under the event loop's scheduler, one quantum at a time.
pub(crate) async fn run_scheduled<F: Future>(event_loop: EventLoop, connection: F) -> F::Output {
    let mut connection = pin!(connection);
    let mut scheduled = ScheduledConnection {
        event_loop,
        connection_queue: Arc::new(Semaphore::new(1)),
        classifier: Classifier::default(),
        usage: QuantumUsage::default(),
    };
    loop {
        let (permit, is_sliced) = scheduled.wait_for_quantum().await;
        let outcome = loop {
            let run =
                |context: &mut Context<'_>| scheduled.run(connection.as_mut(), context, is_sliced);
            match with_context(run).await {
                ControlFlow::Break(outcome) => break outcome,
                ControlFlow::Continue(()) => {
                    yield_to_ready().await;
                    yield_to_interactive(&scheduled.event_loop).await;
                }
            }
        };
        if is_sliced {
            scheduled.event_loop.local().release_deferred();
        }
        drop(permit);
        match outcome {
            Poll::Ready(output) => return output,
            // A task that is woken while it runs is polled again. Absorb that poll, so that it does
            // not start the next quantum.
            Poll::Pending if scheduled.end_quantum() => yield_to_ready().await,
            Poll::Pending => suspend_once(|_| ()).await,
        }
    }
}

/// Records that the running connection has started an RPC.
pub(crate) fn count_call(event_loop: &EventLoop) {
    let calls = &event_loop.local().scheduler.calls;
    calls.set(calls.get().saturating_add(1));
}

/// The scheduling state of one connection.
struct ScheduledConnection {
    event_loop: EventLoop,
    connection_queue: Arc<Semaphore>,
    classifier: Classifier,
    /// The usage of the current quantum or, between quanta, of the previous one.
    usage: QuantumUsage,
}

/// The time that a connection used, and the number of RPCs that it started, in one quantum.
#[derive(Default)]
struct QuantumUsage {
    time: Duration,
    calls: u32,
}

impl ScheduledConnection {
    /// Waits until the connection may run. Returns its permit if it had to queue, and whether the
    /// quantum is time-sliced.
    async fn wait_for_quantum(&mut self) -> (Option<OwnedSemaphorePermit>, bool) {
        let (queue, is_sliced) = self.plan_quantum();
        let Some(queue) = queue else {
            return (None, is_sliced);
        };
        let permit = acquire_permit(queue).await;
        yield_to_interactive(&self.event_loop).await;
        (Some(permit), is_sliced)
    }

    fn plan_quantum(&mut self) -> (Option<Arc<Semaphore>>, bool) {
        let (scheduler, now) = (&self.event_loop.local().scheduler, Instant::now());
        let was_full = std::mem::take(&mut self.usage).time >= QUANTUM;
        let class = self.classifier.class(now);
        let is_sliced = class == ConnectionClass::Bulk && scheduler.has_interactive(now);
        let queue = match class {
            _ if is_sliced || was_full => Some(&scheduler.bulk_queue),
            ConnectionClass::New => Some(&scheduler.new_queue),
            ConnectionClass::Interactive | ConnectionClass::Bulk => None,
        };
        (queue.cloned(), is_sliced)
    }

    /// Polls the connection once. Returns `Continue` if it used up a time slice and its quantum has
    /// time left.
    fn run<F: Future>(
        &mut self,
        connection: Pin<&mut F>,
        context: &mut Context<'_>,
        is_slice: bool,
    ) -> ControlFlow<Poll<F::Output>> {
        let (scheduler, started) = (&self.event_loop.local().scheduler, Instant::now());
        let (length, free_checks) = match is_slice {
            true => (TIME_SLICE, MIN_CHECKS_PER_SLICE),
            false => (QUANTUM, 0),
        };
        scheduler.deadline.set(started + length);
        scheduler.free_checks.set(free_checks);
        scheduler
            .connection_queue
            .replace(Arc::clone(&self.connection_queue));
        scheduler.is_slice.set(is_slice);
        let polled = connection.poll(context);
        scheduler.is_slice.set(false);
        let took = started.elapsed();
        self.usage.time += took;
        self.usage.calls += scheduler.calls.take();
        if polled.is_pending() && took >= length && self.usage.time < QUANTUM {
            return ControlFlow::Continue(());
        }
        ControlFlow::Break(polled)
    }

    /// Updates the connection's class after a quantum. Returns whether the quantum was fully used.
    fn end_quantum(&mut self) -> bool {
        let scheduler = &self.event_loop.local().scheduler;
        // Use the deadline as the current time to avoid reading the clock. The intervals below are
        // at least 100 ms, so the error is negligible.
        let now = scheduler.deadline.get();
        let was_full = self.usage.time >= QUANTUM;
        self.classifier
            .on_quantum_end(now, self.usage.calls, was_full);
        if self.usage.calls > 0 && self.classifier.class(now) == ConnectionClass::Interactive {
            scheduler.interactive_until.set(now + INTERACTIVE_WINDOW);
        }
        was_full
    }
}

/// Yields to all other tasks. While an interactive connection is active, also waits for pending
/// ticks, so that its responses are sent first.
async fn yield_to_interactive(event_loop: &EventLoop) {
    let must_wait = || {
        let local = event_loop.local();
        local.scheduler.has_interactive(Instant::now()) && local.is_tick_due()
    };
    for _ in 0..=TICK_WAITS_MAX {
        yield_to_io().await;
        if !must_wait() {
            return;
        }
    }
}

/// Wraps one of a connection's futures so that it is not polled after the connection's quantum or
/// time slice has expired.
pub(crate) fn preemptible(
    event_loop: EventLoop,
    future: impl Future<Output = ()> + Send + 'static,
) -> Preemptible {
    let future = Box::pin(future);
    Preemptible { event_loop, future }
}

/// The future returned by [`preemptible`]. An `async fn` would store the inner future twice, and
/// copy it on the first poll.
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

/// Returns whether the running connection's quantum or time slice has expired. If so, wakes the
/// task so that it runs again. Its futures resume in their original order.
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
#[cfg(not(madsim))]
pub(crate) async fn yield_to_io() {
    suspend_once(|context| {
        let yielded = pin!(tokio::task::yield_now()).poll(context);
        debug_assert!(yielded.is_pending());
    })
    .await;
}

#[cfg(madsim)]
pub(crate) async fn yield_to_io() {
    yield_to_ready().await;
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

#[cfg(all(test, not(madsim)))]
mod tests;
