//! Runs the streams of one HTTP/2 connection inside the connection's own task.
//!
//! hyper wants an executor for the future of each stream. Spawning them on the runtime makes a task each, and a
//! finished stream then wakes the connection through the runtime's queue. Kept here, a connection and its streams
//! are one task: the answers of a delivery wake it once.

use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use futures_util::stream::futures_unordered::IntoIter;

use crate::event_loop::turn::{self, Part as Stream};
use crate::event_loop::{Ending, EventLoop};

/// Takes the futures that hyper wants to run beside the connection.
#[derive(Clone)]
pub(super) struct Spawner {
    event_loop: EventLoop,
    fresh: Arc<Mutex<Vec<Stream>>>,
}

impl Spawner {
    pub(super) fn new(event_loop: EventLoop) -> Self {
        Self {
            event_loop,
            fresh: Arc::default(),
        }
    }

    /// What has come since the last time.
    fn take(&self) -> Vec<Stream> {
        mem::take(&mut *self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Stream>> {
        self.fresh.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<F> hyper::rt::Executor<F> for Spawner
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, future: F) {
        let stream = turn::in_turn(self.event_loop.clone(), future);
        self.lock().push(stream);
    }
}

/// A connection together with its streams, as one future.
pub(super) struct WithStreams<C> {
    connection: C,
    spawner: Spawner,
    streams: FuturesUnordered<Stream>,
    /// Whether the client has gone.
    ending: Ending,
    /// Streams that are left then.
    left: Option<IntoIter<Stream>>,
}

impl<C> WithStreams<C> {
    /// `spawner` must be the one that `connection` was made with.
    pub(super) fn new(connection: C, spawner: Spawner, ending: Ending) -> Self {
        Self {
            connection,
            spawner,
            streams: FuturesUnordered::new(),
            ending,
            left: None,
        }
    }

    /// Drops what is left of a client that has gone, as far as this turn goes; whether it was all.
    fn drop_left(&mut self, context: &mut Context<'_>) -> bool {
        let streams = &mut self.streams;
        let left = self
            .left
            .get_or_insert_with(|| mem::take(streams).into_iter());
        while !turn::is_over(&self.spawner.event_loop, context) {
            if left.next().is_none() {
                return true;
            }
        }
        false
    }

    /// Runs the streams that are ready; whether one has finished.
    fn run(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_finished = false;
        while !turn::is_over(&self.spawner.event_loop, context)
            && let Poll::Ready(Some(())) = self.streams.poll_next_unpin(context)
        {
            has_finished = true;
        }
        has_finished
    }

    pub(super) fn connection(&mut self) -> Pin<&mut C>
    where
        C: Unpin,
    {
        Pin::new(&mut self.connection)
    }

    /// Drops the streams that were open when the connection ended. There may be thousands, which go a few in a turn.
    pub(super) async fn leave(self) {
        let event_loop = self.spawner.event_loop;
        let mut streams = self.left.into_iter().flatten().chain(self.streams);
        poll_fn(|context| {
            while !turn::is_over(&event_loop, context) {
                if streams.next().is_none() {
                    return Poll::Ready(());
                }
            }
            Poll::Pending
        })
        .await;
    }
}

impl<C: Future + Unpin> Future for WithStreams<C> {
    type Output = C::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        if this.ending.has_begun() && this.drop_left(context) {
            this.ending.finish();
        }
        // What is left of the last turn goes before what the client says next.
        this.run(context);
        loop {
            let polled = Pin::new(&mut this.connection).poll(context);
            // Also when the connection has ended: a stream holds the spawner, and would hold itself there for ever.
            this.streams.extend(this.spawner.take());
            if polled.is_ready() {
                return polled;
            }
            if !this.run(context) || turn::is_over(&this.spawner.event_loop, context) {
                return Poll::Pending;
            }
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use hyper::rt::Executor as _;
    use tokio::time::Instant;

    use super::*;
    use crate::event_loop::tests::event_loop;
    use crate::event_loop::turn::TURN;

    /// A stream that takes a turn to be dropped.
    struct Heavy(Arc<AtomicUsize>);

    impl Drop for Heavy {
        fn drop(&mut self) {
            let began = Instant::now();
            while began.elapsed() < TURN {}
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    const STREAMS: usize = 5;

    /// A spawner with streams that never finish, and how many of them were dropped.
    fn with_heavy_streams(event_loop: &EventLoop) -> (Spawner, Arc<AtomicUsize>) {
        let dropped = Arc::new(AtomicUsize::new(0));
        let spawner = Spawner::new(event_loop.clone());
        for _ in 0..STREAMS {
            let heavy = Heavy(Arc::clone(&dropped));
            spawner.execute(async move {
                let _heavy = heavy;
                pending().await
            });
        }
        (spawner, dropped)
    }

    #[tokio::test]
    async fn streams_that_are_left_behind_go_a_few_in_a_turn() {
        let event_loop = event_loop();
        let (spawner, dropped) = with_heavy_streams(&event_loop);
        let mut connection = WithStreams::new(pending::<()>(), spawner.clone(), Ending::default());
        connection.streams.extend(spawner.take());
        let left = tokio::spawn(turn::in_turns(event_loop, connection.leave()));
        let mut seen = Vec::new();
        while !left.is_finished() {
            seen.push(dropped.load(Ordering::Relaxed));
            turn::pass().await;
        }
        seen.dedup();
        assert_eq!(seen, (0..=STREAMS).collect::<Vec<_>>());
        assert_eq!(dropped.load(Ordering::Relaxed), STREAMS);
    }

    #[tokio::test]
    async fn calls_of_a_client_that_has_gone_end_before_its_connection_does() {
        let event_loop = event_loop();
        let (spawner, dropped) = with_heavy_streams(&event_loop);
        let (ending, seen) = (Ending::default(), Arc::new(Mutex::new(Vec::new())));
        let connection = poll_fn({
            let (ending, dropped, seen) = (ending.clone(), Arc::clone(&dropped), Arc::clone(&seen));
            move |context| {
                seen.lock().unwrap().push(dropped.load(Ordering::Relaxed));
                // As a socket does that has ended.
                if ending.begin() {
                    return Poll::Ready(());
                }
                context.waker().wake_by_ref();
                Poll::Pending
            }
        });
        let connection = WithStreams::new(connection, spawner, ending);
        tokio::spawn(turn::in_turns(event_loop, connection))
            .await
            .expect("it ends");
        let mut seen = seen.lock().unwrap().clone();
        seen.dedup();
        assert_eq!(seen, (0..=STREAMS).collect::<Vec<_>>(), "one in a turn");
    }

    #[tokio::test]
    async fn a_stream_that_comes_as_the_connection_ends_is_dropped_too() {
        let event_loop = event_loop();
        let spawner = Spawner::new(event_loop.clone());
        let stream = Arc::new(());
        let seen = Arc::downgrade(&stream);
        let connection = poll_fn({
            let (spawner, mut stream) = (spawner.clone(), Some(stream));
            move |_| {
                // As hyper's streams do.
                let held = (stream.take(), spawner.clone());
                spawner.execute(async move {
                    let _held = held;
                    pending().await
                });
                Poll::Ready(())
            }
        });
        let mut connection = WithStreams::new(connection, spawner, Ending::default());
        let served = async move {
            (&mut connection).await;
            connection.leave().await;
        };
        turn::in_turns(event_loop, served).await;
        assert!(seen.upgrade().is_none());
    }
}
