//! Turns: how long one connection works before the others of its event loop go on.
//!
//! ```text
//!   polled ─► reads and answers ─┬─► nothing more to do ─► when there is something
//!                                └─► [`TURN`] is over ───► in a queue with its like: one at a time, each after everything
//!                                                          else that is ready, and what arrives meanwhile
//! ```
//!
//! A client that always has more to say would otherwise keep its thread for as long as the runtime lets a task: megabytes
//! of frames. With the queue, a client with little to say waits for one such turn, however many there are. Nothing is
//! refused here.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_net::rt::JoinSet;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::EventLoop;

/// What a connection may do at once. Shorter turns cost speed, since less of it leaves together.
pub(crate) const TURN: Duration = Duration::from_micros(250);

/// Whose turn it is on one event loop.
pub(super) struct Turns {
    /// When the turn of the connection that runs is over.
    end: Cell<Instant>,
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
            long: queue(),
            pages: queue(),
            encoding: queue(),
            line: RefCell::new(queue()),
        }
    }
}

impl Turns {
    /// A connection is polled.
    fn begin(&self, line: &Arc<Semaphore>) {
        self.end.set(Instant::now() + TURN);
        self.line.replace(Arc::clone(line));
    }

    /// Whether it has worked for long enough.
    fn is_over(&self) -> bool {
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

/// Waits for the next turn of a connection that has used all of its last one. Those with little to say, and the tick, go
/// between any two of them: what they wait for is one such turn, however many want one.
async fn long(event_loop: &EventLoop) {
    // A task that was woken while it ran is on its way to be polled once more. That is not to be taken for its turn.
    pass_to_ready().await;
    let turns = Arc::clone(&event_loop.local().turns.long);
    let turn = first(turns).await;
    pass().await;
    drop(turn);
}

/// Runs a connection; each time that it is polled is a new turn.
pub(crate) async fn in_turns<F: Future>(event_loop: EventLoop, connection: F) -> F::Output {
    let mut connection = pin!(connection);
    let line = Arc::new(Semaphore::new(1));
    loop {
        let turn = poll_fn(|context| {
            let turns = &event_loop.local().turns;
            turns.begin(&line);
            match connection.as_mut().poll(context) {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending if turns.is_over() => Poll::Ready(None),
                Poll::Pending => Poll::Pending,
            }
        });
        if let Some(output) = turn.await {
            return output;
        }
        long(&event_loop).await;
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
mod tests {
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::StreamExt as _;
    use futures_util::stream::FuturesUnordered;

    use super::super::tests::event_loop;
    use super::*;

    #[derive(Clone, Default)]
    struct Diary(Arc<Mutex<Vec<&'static str>>>);

    impl Diary {
        fn write(&self, who: &'static str) {
            self.0.lock().expect("nobody panics").push(who);
        }

        fn read(&self) -> Vec<&'static str> {
            self.0.lock().expect("nobody panics").clone()
        }
    }

    #[tokio::test]
    async fn a_connection_with_always_more_to_say_lets_the_others_go_first() {
        let event_loop = event_loop();
        let diary = Diary::default();
        let greedy = tokio::spawn({
            let (diary, mut turns) = (diary.clone(), 0);
            let here = event_loop.clone();
            let greedy = poll_fn(move |context| {
                while !is_over(&here, context) {}
                diary.write("greedy");
                turns += 1;
                if turns == 3 {
                    return Poll::Ready(());
                }
                Poll::Pending
            });
            in_turns(event_loop, greedy)
        });
        let other = tokio::spawn({
            let diary = diary.clone();
            async move {
                diary.write("other");
                pass().await;
                diary.write("other");
            }
        });
        greedy.await.expect("it ends");
        other.await.expect("it ends");
        assert_eq!(diary.read()[..2], ["greedy", "other"]);
    }

    #[tokio::test]
    async fn everybody_else_goes_between_two_long_turns() {
        let event_loop = event_loop();
        for greedy in [1, 3] {
            among(&event_loop, greedy).await;
        }
    }

    /// So many connections that always have more to say, and one task that looks in.
    async fn among(event_loop: &EventLoop, greedy: usize) {
        let diary = Diary::default();
        let tasks: Vec<_> = (0..greedy)
            .map(|_| {
                let (diary, mut turns) = (diary.clone(), 0);
                let event_loop = event_loop.clone();
                let greedy = poll_fn({
                    let event_loop = event_loop.clone();
                    move |context| {
                        while !is_over(&event_loop, context) {}
                        diary.write("greedy");
                        turns += 1;
                        if turns == 4 {
                            return Poll::Ready(());
                        }
                        Poll::Pending
                    }
                });
                tokio::spawn(in_turns(event_loop, greedy))
            })
            .collect();
        let other = tokio::spawn({
            let diary = diary.clone();
            async move {
                loop {
                    diary.write("other");
                    pass().await;
                }
            }
        });
        for task in tasks {
            task.await.expect("it ends");
        }
        other.abort();
        // It cannot be known before its first turn that it will be a long one.
        let entries = diary.read();
        let later = &entries[greedy..];
        let neighbours = later.windows(2).filter(|two| *two == ["greedy", "greedy"]);
        assert_eq!(neighbours.count(), 0, "{entries:?}");
    }

    #[tokio::test]
    async fn pages_of_busy_connections_do_not_hold_up_each_other() {
        const BUSY: usize = 16;
        let event_loop = event_loop();
        let turns = Arc::new(AtomicUsize::new(0));
        let page = |event_loop: &EventLoop| {
            let event_loop = event_loop.clone();
            async move { of_page(&event_loop).await }
        };
        for _ in 0..BUSY {
            let (here, turns) = (event_loop.clone(), Arc::clone(&turns));
            let mut waiting = Box::pin(page(&here));
            let busy = poll_fn(move |context| {
                if waiting.as_mut().poll(context).is_ready() {
                    waiting.set(page(&here));
                }
                while !is_over(&here, context) {}
                turns.fetch_add(1, Ordering::Relaxed);
                Poll::<()>::Pending
            });
            tokio::spawn(in_turns(event_loop.clone(), busy));
        }
        while turns.load(Ordering::Relaxed) < 2 * BUSY {
            pass().await;
        }
        let before = turns.load(Ordering::Relaxed);
        in_turns(event_loop.clone(), page(&event_loop)).await;
        let waited = turns.load(Ordering::Relaxed) - before;
        assert!(waited <= 4 * BUSY, "{waited} turns");
    }

    #[tokio::test]
    async fn what_is_left_of_a_turn_goes_on_in_its_order() {
        let event_loop = event_loop();
        let diary = Diary::default();
        let mut calls = FuturesUnordered::new();
        for name in ["first", "second", "third", "fourth"] {
            let diary = diary.clone();
            let call = async move {
                let began = Instant::now();
                while began.elapsed() < 2 * TURN {}
                diary.write(name);
            };
            calls.push(in_turn(event_loop.clone(), call));
        }
        let here = event_loop.clone();
        let all = poll_fn(move |context| {
            while !is_over(&here, context)
                && let Poll::Ready(done) = calls.poll_next_unpin(context)
            {
                if done.is_none() {
                    return Poll::Ready(());
                }
            }
            Poll::Pending
        });
        tokio::spawn(in_turns(event_loop, all))
            .await
            .expect("it ends");
        assert_eq!(diary.read(), ["first", "second", "third", "fourth"]);
    }

    #[tokio::test]
    async fn no_part_of_a_connection_begins_when_its_turn_is_over() {
        let event_loop = event_loop();
        let diary = Diary::default();
        let mut calls = FuturesUnordered::new();
        for _ in 0..2 {
            let diary = diary.clone();
            let call = async move {
                let began = Instant::now();
                while began.elapsed() < 2 * TURN {}
                diary.write("call");
            };
            calls.push(in_turn(event_loop.clone(), call));
        }
        let connection = tokio::spawn({
            let diary = diary.clone();
            let connection = poll_fn(move |context| {
                diary.write("turn");
                loop {
                    match calls.poll_next_unpin(context) {
                        Poll::Ready(Some(())) => {}
                        Poll::Ready(None) => return Poll::Ready(()),
                        Poll::Pending => return Poll::Pending,
                    }
                }
            });
            in_turns(event_loop, connection)
        });
        connection.await.expect("it ends");
        // A turn may find nothing to do.
        let mut entries = diary.read();
        entries.dedup_by(|next, one| *next == "turn" && *one == "turn");
        assert_eq!(entries, ["turn", "call", "turn", "call"]);
    }
}
