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
use super::conduct::{Conduct, Standing};

/// What a connection may do at once. Shorter turns cost speed, since less of it leaves together.
pub(crate) const TURN: Duration = Duration::from_micros(250);

/// What a modest connection waits for a busy one, besides the call that this one is in the middle of.
const SLICE: Duration = Duration::from_micros(20);

/// Looks at the clock that find a slice young: enough to reach one piece of work, however slow the machine is.
const FREE_LOOKS: u32 = 3;

/// How long turns are sliced after the call of a modest connection.
const COMPANY_TIME: Duration = Duration::from_millis(100);

/// How often one that gives way waits for the tick: a call needs it twice, and those of others may without end.
const TICK_WAITS_MAX: usize = 3;

/// Whose turn it is on one event loop.
pub(super) struct Turns {
    /// When the turn or the slice of the connection that runs is over.
    end: Cell<Instant>,
    /// Whether a slice runs.
    is_slice: Cell<bool>,
    /// What it has left of [`FREE_LOOKS`].
    free_looks: Cell<u32>,
    /// Calls that the connection which runs has made.
    calls: Cell<u32>,
    /// Until when a modest connection is expected to call again.
    company_until: Cell<Instant>,
    /// Which stranger goes on next.
    strangers: Arc<Semaphore>,
    /// Which connection goes on next of those with much to say: one at a time.
    long: Arc<Semaphore>,
    /// Which page is made next: one at a time.
    pages: Arc<Semaphore>,
    /// Which large answer is encoded: one at a time.
    encoding: Arc<Semaphore>,
    /// Where the calls of the connection that runs wait for each other before they wait for those of others: a client may
    /// ask for thousands of pages at once.
    line: RefCell<Arc<Semaphore>>,
}

impl Default for Turns {
    fn default() -> Self {
        let queue = || Arc::new(Semaphore::new(1));
        Self {
            end: Cell::new(Instant::now()),
            is_slice: Cell::new(false),
            free_looks: Cell::new(0),
            calls: Cell::new(0),
            company_until: Cell::new(Instant::now()),
            strangers: queue(),
            long: queue(),
            pages: queue(),
            encoding: queue(),
            line: RefCell::new(queue()),
        }
    }
}

impl Turns {
    /// Whether what is asked and written now waits for the end of a turn in slices.
    pub(super) fn is_slice(&self) -> bool {
        self.is_slice.get()
    }

    fn has_company(&self, now: Instant) -> bool {
        now < self.company_until.get()
    }

    /// Whether the connection that runs has worked for long enough.
    fn is_over(&self) -> bool {
        if let Some(left) = self.free_looks.get().checked_sub(1) {
            self.free_looks.set(left);
            return false;
        }
        Instant::now() >= self.end.get()
    }

    /// The first place in one of the queues, for the connection that runs now, whatever awaits it.
    fn first_of(&self, queue: &Arc<Semaphore>) -> impl Future<Output = Place> + Send + 'static {
        let (line, queue) = (self.line.borrow().clone(), Arc::clone(queue));
        async move { [first(line).await, first(queue).await] }
    }
}

/// The first place in a queue of the event loop, and in that of the own connection.
pub(crate) type Place = [OwnedSemaphorePermit; 2];

async fn first(queue: Arc<Semaphore>) -> OwnedSemaphorePermit {
    let place = queue.acquire_owned().await;
    place.expect("it is never closed")
}

/// Waits until it is this page's turn.
pub(crate) async fn of_page(event_loop: &EventLoop) {
    // By a task of its own: a connection that always has more to say sees to its calls late, and would keep all pages
    // waiting that come after its own.
    let turns = &event_loop.local().turns;
    let turn = turns.first_of(&turns.pages);
    let mut waiting = JoinSet::new();
    waiting.spawn(async {
        let turn = turn.await;
        pass().await;
        drop(turn);
    });
    // A page that is given up before does not wait any more.
    waiting.join_next().await;
}

/// Waits until no other large answer of this event loop is being encoded.
pub(crate) fn of_encoding(event_loop: &EventLoop) -> impl Future<Output = Place> + Send + 'static {
    let turns = &event_loop.local().turns;
    turns.first_of(&turns.encoding)
}

/// Runs a connection in turns.
pub(crate) async fn in_turns<F: Future>(event_loop: EventLoop, connection: F) -> F::Output {
    let mut connection = pin!(connection);
    let mut seat = Seat {
        event_loop,
        line: Arc::new(Semaphore::new(1)),
        conduct: Conduct::default(),
        used: Used::default(),
    };
    loop {
        let (place, is_sliced) = seat.wait_for_turn().await;
        let ended = loop {
            let run = |context: &mut Context<'_>| seat.run(connection.as_mut(), context, is_sliced);
            match at_once(run).await {
                ControlFlow::Break(ended) => break ended,
                ControlFlow::Continue(()) => {
                    pass_to_ready().await;
                    give_way(&seat.event_loop).await;
                }
            }
        };
        if is_sliced {
            seat.event_loop.local().release();
        }
        drop(place);
        match ended {
            Poll::Ready(output) => return output,
            // A task that was woken while it ran is polled once more. That is not to be taken for its next turn.
            Poll::Pending if seat.end_turn() => pass_to_ready().await,
            Poll::Pending => once(|_| ()).await,
        }
    }
}

/// The connection that runs has made a call.
pub(crate) fn count_call(event_loop: &EventLoop) {
    let calls = &event_loop.local().turns.calls;
    calls.set(calls.get().saturating_add(1));
}

/// What one connection has at its event loop.
struct Seat {
    event_loop: EventLoop,
    line: Arc<Semaphore>,
    conduct: Conduct,
    /// Of its present turn, or of its last one.
    used: Used,
}

/// What a connection has made of a turn.
#[derive(Default)]
struct Used {
    time: Duration,
    calls: u32,
}

impl Seat {
    /// Gives its place, if it had to queue, and whether the turn is in slices.
    async fn wait_for_turn(&mut self) -> (Option<OwnedSemaphorePermit>, bool) {
        let (queue, is_sliced) = self.next_turn();
        let Some(queue) = queue else {
            return (None, is_sliced);
        };
        let place = first(queue).await;
        give_way(&self.event_loop).await;
        (Some(place), is_sliced)
    }

    fn next_turn(&mut self) -> (Option<Arc<Semaphore>>, bool) {
        let (turns, now) = (&self.event_loop.local().turns, Instant::now());
        let was_full = std::mem::take(&mut self.used).time >= TURN;
        let standing = self.conduct.standing(now);
        let is_sliced = standing == Standing::Busy && turns.has_company(now);
        let queue = match standing {
            _ if is_sliced || was_full => Some(&turns.long),
            Standing::Stranger => Some(&turns.strangers),
            Standing::Modest | Standing::Busy => None,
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
        let (turns, began) = (&self.event_loop.local().turns, Instant::now());
        let (length, free_looks) = match is_slice {
            true => (SLICE, FREE_LOOKS),
            false => (TURN, 0),
        };
        turns.end.set(began + length);
        turns.free_looks.set(free_looks);
        turns.line.replace(Arc::clone(&self.line));
        turns.is_slice.set(is_slice);
        let polled = connection.poll(context);
        turns.is_slice.set(false);
        let took = began.elapsed();
        self.used.time += took;
        self.used.calls += turns.calls.take();
        if polled.is_pending() && took >= length && self.used.time < TURN {
            return ControlFlow::Continue(());
        }
        ControlFlow::Break(polled)
    }

    /// Notes what came of the turn; whether it was a full one.
    fn end_turn(&mut self) -> bool {
        let turns = &self.event_loop.local().turns;
        // As good as now for what counts in tenths of a second.
        let now = turns.end.get();
        let was_full = self.used.time >= TURN;
        self.conduct.on_turn(now, self.used.calls, was_full);
        if self.used.calls > 0 && self.conduct.standing(now) == Standing::Modest {
            turns.company_until.set(now + COMPANY_TIME);
        }
        was_full
    }
}

/// Lets everything else go first, and modest connections have the answers that there are.
async fn give_way(event_loop: &EventLoop) {
    let must_wait = || {
        let local = event_loop.local();
        local.turns.has_company(Instant::now()) && local.is_tick_due()
    };
    for _ in 0..=TICK_WAITS_MAX {
        pass().await;
        if !must_wait() {
            return;
        }
    }
}

/// Runs a part of a connection, which begins nothing more when the connection's turn is over.
pub(crate) fn in_turn(
    event_loop: EventLoop,
    part: impl Future<Output = ()> + Send + 'static,
) -> Part {
    let part = Box::pin(part);
    Part { event_loop, part }
}

/// See [`in_turn`]. An `async fn` would hold the part twice, and copy it when it is first polled.
pub(crate) struct Part {
    event_loop: EventLoop,
    part: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Future for Part {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if is_over(&self.event_loop, context) {
            return Poll::Pending;
        }
        self.part.as_mut().poll(context)
    }
}

/// Whether the turn is over. The task then is woken for its next one; its parts keep their order.
pub(crate) fn is_over(event_loop: &EventLoop, context: &mut Context<'_>) -> bool {
    let is_over = event_loop.local().turns.is_over();
    if is_over {
        context.waker().wake_by_ref();
    }
    is_over
}

/// Lets everything that is ready now go first.
pub(crate) async fn pass_to_ready() {
    once(|context| context.waker().wake_by_ref()).await;
}

/// Lets everything else go first: also what the operating system has to tell of.
#[cfg(not(madsim))]
pub(crate) async fn pass() {
    once(|context| {
        let woken_later = pin!(tokio::task::yield_now()).poll(context);
        debug_assert!(woken_later.is_pending());
    })
    .await;
}

#[cfg(madsim)]
pub(crate) async fn pass() {
    pass_to_ready().await;
}

/// Does something with the task's context, without waiting.
async fn at_once<T>(mut work: impl FnMut(&mut Context<'_>) -> T) -> T {
    poll_fn(|context| Poll::Ready(work(context))).await
}

/// Waits once, for what was asked to wake it.
async fn once(mut ask: impl FnMut(&mut Context<'_>)) {
    let mut has_asked = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_asked, true) {
            return Poll::Ready(());
        }
        ask(context);
        Poll::Pending
    })
    .await;
}

#[cfg(all(test, not(madsim)))]
mod tests;
