//! Turns: how long one connection works before the others of its event loop go on.
//!
//! ```text
//!   woken ─┬─ modest, or busy alone ───────────────────────► a turn at once
//!          ├─ a stranger ─────────► the queue of strangers ─► a turn
//!          ├─ its last turn was full ─┬► the queue of long ones ─┬► a turn
//!          └─ busy beside modest ones ┘                          └► a turn in slices, and the others go between them
//! ```
//!
//! A queue lets one go at a time, each after everything else that is ready, and what arrives meanwhile. A client that
//! always has more to say would otherwise keep its thread for megabytes of frames, and a thousand that say a byte each
//! would all go before the next call. What a turn in slices asks and answers still leaves together, at its end. Nothing is
//! refused here.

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

/// What a connection may do at once. Shorter turns cost speed, since less of it leaves together.
pub(crate) const QUANTUM: Duration = Duration::from_micros(250);

/// What a modest connection waits for a busy one, besides the call that this one is in the middle of.
const TIME_SLICE: Duration = Duration::from_micros(20);

/// Looks at the clock that find a slice young: enough to reach one piece of work, however slow the machine is.
const MIN_CHECKS_PER_SLICE: u32 = 3;

/// How long turns are sliced after the call of a modest connection.
const INTERACTIVE_WINDOW: Duration = Duration::from_millis(100);

/// How often one that gives way waits for the tick: a call needs it twice, and those of others may without end.
const TICK_WAITS_MAX: usize = 3;

/// Whose turn it is on one event loop.
pub(super) struct Scheduler {
    /// When the turn or the slice of the connection that runs is over.
    deadline: Cell<Instant>,
    /// Whether a slice runs.
    is_slice: Cell<bool>,
    /// What it has left of [`FREE_LOOKS`].
    free_checks: Cell<u32>,
    /// Calls that the connection which runs has made.
    calls: Cell<u32>,
    /// Until when a modest connection is expected to call again.
    interactive_until: Cell<Instant>,
    /// Which stranger goes on next.
    new_queue: Arc<Semaphore>,
    /// Which connection goes on next of those with much to say: one at a time.
    bulk_queue: Arc<Semaphore>,
    /// Which page is made next: one at a time.
    http_queue: Arc<Semaphore>,
    /// Which large answer is encoded: one at a time.
    encoding_queue: Arc<Semaphore>,
    /// Where the calls of the connection that runs wait for each other before they wait for those of others: a client may
    /// ask for thousands of pages at once.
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
    /// Whether what is asked and written now waits for the end of a turn in slices.
    pub(super) fn is_slice(&self) -> bool {
        self.is_slice.get()
    }

    fn has_interactive(&self, now: Instant) -> bool {
        now < self.interactive_until.get()
    }

    /// Whether the connection that runs has worked for long enough.
    fn is_expired(&self) -> bool {
        if let Some(left) = self.free_checks.get().checked_sub(1) {
            self.free_checks.set(left);
            return false;
        }
        Instant::now() >= self.deadline.get()
    }

    /// The first place in one of the queues, for the connection that runs now, whatever awaits it.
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

/// The first place in a queue of the event loop, and in that of the own connection.
pub(crate) type QueuePermit = [OwnedSemaphorePermit; 2];

async fn acquire_permit(queue: Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = queue.acquire_owned().await;
    permit.expect("it is never closed")
}

/// Waits until it is this page's turn.
pub(crate) async fn wait_for_http_slot(event_loop: &EventLoop) {
    // By a task of its own: a connection that always has more to say sees to its calls late, and would keep all pages
    // waiting that come after its own.
    let scheduler = &event_loop.local().scheduler;
    let permit = scheduler.acquire(&scheduler.http_queue);
    let mut task = JoinSet::new();
    task.spawn(async {
        let permit = permit.await;
        yield_to_io().await;
        drop(permit);
    });
    // A page that is given up before does not wait any more.
    task.join_next().await;
}

/// Waits until no other large answer of this event loop is being encoded.
pub(crate) fn acquire_encoding_permit(
    event_loop: &EventLoop,
) -> impl Future<Output = QueuePermit> + Send + 'static {
    let scheduler = &event_loop.local().scheduler;
    scheduler.acquire(&scheduler.encoding_queue)
}

/// Runs a connection in turns.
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
            // A task that was woken while it ran is polled once more. That is not to be taken for its next turn.
            Poll::Pending if scheduled.end_quantum() => yield_to_ready().await,
            Poll::Pending => suspend_once(|_| ()).await,
        }
    }
}

/// The connection that runs has made a call.
pub(crate) fn count_call(event_loop: &EventLoop) {
    let calls = &event_loop.local().scheduler.calls;
    calls.set(calls.get().saturating_add(1));
}

/// What one connection has at its event loop.
struct ScheduledConnection {
    event_loop: EventLoop,
    connection_queue: Arc<Semaphore>,
    classifier: Classifier,
    /// Of its present turn, or of its last one.
    usage: QuantumUsage,
}

/// What a connection has made of a turn.
#[derive(Default)]
struct QuantumUsage {
    time: Duration,
    calls: u32,
}

impl ScheduledConnection {
    /// Gives its place, if it had to queue, and whether the turn is in slices.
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

    /// Polls it once; the turn goes on if that was a slice, and there is more to do and time for it.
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

    /// Notes what came of the turn; whether it was a full one.
    fn end_quantum(&mut self) -> bool {
        let scheduler = &self.event_loop.local().scheduler;
        // As good as now for what counts in tenths of a second.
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

/// Lets everything else go first, and modest connections have the answers that there are.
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

/// Runs a part of a connection, which begins nothing more when the connection's turn is over.
pub(crate) fn preemptible(
    event_loop: EventLoop,
    future: impl Future<Output = ()> + Send + 'static,
) -> Preemptible {
    let future = Box::pin(future);
    Preemptible { event_loop, future }
}

/// See [`in_turn`]. An `async fn` would hold the part twice, and copy it when it is first polled.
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

/// Whether the turn is over. The task then is woken for its next one; its parts keep their order.
pub(crate) fn poll_expired(event_loop: &EventLoop, context: &mut Context<'_>) -> bool {
    let is_expired = event_loop.local().scheduler.is_expired();
    if is_expired {
        context.waker().wake_by_ref();
    }
    is_expired
}

/// Lets everything that is ready now go first.
pub(crate) async fn yield_to_ready() {
    suspend_once(|context| context.waker().wake_by_ref()).await;
}

/// Lets everything else go first: also what the operating system has to tell of.
#[cfg(not(madsim))]
pub(crate) async fn yield_to_io() {
    suspend_once(|context| {
        let yielded = pin!(tokio::task::yield_now()).poll(context);
        debug_assert!(yielded.is_pending());
    })
    .await;
}

#[cfg(madsim)]
pub(crate) async fn pass() {
    yield_to_ready().await;
}

/// Does something with the task's context, without waiting.
async fn with_context<T>(mut work: impl FnMut(&mut Context<'_>) -> T) -> T {
    poll_fn(|context| Poll::Ready(work(context))).await
}

/// Waits once, for what was asked to wake it.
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
