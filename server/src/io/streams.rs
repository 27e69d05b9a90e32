//! Runs the streams of one HTTP/2 connection inside the connection's own task.
//!
//! With a task for each, a finished stream would wake its connection through the runtime's queue. Kept here, a connection
//! and its streams are one task: the answers of a delivery wake it once.

use std::future::poll_fn;
use std::mem;
use std::ops::ControlFlow;
use std::task::{Context, Poll};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use futures_util::stream::futures_unordered::IntoIter;

use crate::event_loop::turn::{self, Part as Stream};
use crate::event_loop::{Ending, EventLoop};

/// The open streams of a connection.
pub(super) struct Streams {
    event_loop: EventLoop,
    streams: FuturesUnordered<Stream>,
    /// Whether the client has gone.
    ending: Ending,
    /// Streams that are left then.
    left: Option<IntoIter<Stream>>,
}

impl Streams {
    pub(super) fn new(event_loop: EventLoop, ending: Ending) -> Self {
        Self {
            event_loop,
            streams: FuturesUnordered::new(),
            ending,
            left: None,
        }
    }

    /// Runs them for a turn, and their connection, which `accept` polls: it gives a new stream, or its end.
    pub(super) fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        mut accept: impl FnMut(&mut Context<'_>) -> Poll<ControlFlow<T, Stream>>,
    ) -> Poll<T> {
        if self.ending.has_begun() && self.drop_left(context) {
            self.ending.finish();
        }
        // What is left of the last turn goes before what the client says next.
        self.run(context);
        loop {
            match accept(context) {
                Poll::Ready(ControlFlow::Break(end)) => return Poll::Ready(end),
                Poll::Ready(ControlFlow::Continue(stream)) => {
                    self.streams.push(stream);
                    // At once, while its request is in the processor's cache.
                    self.run_to_an_end(context);
                }
                Poll::Pending => {
                    if !self.run(context) || turn::is_over(&self.event_loop, context) {
                        return Poll::Pending;
                    }
                }
            }
        }
    }

    /// Drops what is left of a client that has gone, as far as this turn goes; whether it was all.
    fn drop_left(&mut self, context: &mut Context<'_>) -> bool {
        let streams = &mut self.streams;
        let left = self
            .left
            .get_or_insert_with(|| mem::take(streams).into_iter());
        while !turn::is_over(&self.event_loop, context) {
            if left.next().is_none() {
                return true;
            }
        }
        false
    }

    /// Runs the streams that are ready; whether one has finished.
    fn run(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_finished = false;
        while self.run_to_an_end(context) {
            has_finished = true;
        }
        has_finished
    }

    /// The same until one has finished.
    fn run_to_an_end(&mut self, context: &mut Context<'_>) -> bool {
        !self.streams.is_empty()
            && !turn::is_over(&self.event_loop, context)
            && self.streams.poll_next_unpin(context).is_ready()
    }

    /// Drops the streams that were open when the connection ended. There may be thousands, which go a few in a turn.
    pub(super) async fn leave(self) {
        let event_loop = self.event_loop;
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

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Mutex};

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

    /// Streams that never finish, and how many of them were dropped.
    fn heavy_streams(event_loop: &EventLoop, ending: Ending) -> (Streams, Arc<AtomicUsize>) {
        let dropped = Arc::new(AtomicUsize::new(0));
        let streams = Streams::new(event_loop.clone(), ending);
        for _ in 0..STREAMS {
            let heavy = Heavy(Arc::clone(&dropped));
            streams
                .streams
                .push(turn::in_turn(event_loop.clone(), async move {
                    let _heavy = heavy;
                    pending().await
                }));
        }
        (streams, dropped)
    }

    #[tokio::test]
    async fn streams_that_are_left_behind_go_a_few_in_a_turn() {
        let event_loop = event_loop();
        let (streams, dropped) = heavy_streams(&event_loop, Ending::default());
        let left = tokio::spawn(turn::in_turns(event_loop, streams.leave()));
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
        let (ending, seen) = (Ending::default(), Arc::new(Mutex::new(Vec::new())));
        let (mut streams, dropped) = heavy_streams(&event_loop, ending.clone());
        let connection = poll_fn({
            let seen = Arc::clone(&seen);
            move |context| {
                streams.poll(context, |context| {
                    seen.lock().unwrap().push(dropped.load(Ordering::Relaxed));
                    // As a socket does that has ended.
                    if ending.begin() {
                        return Poll::Ready(ControlFlow::Break(()));
                    }
                    context.waker().wake_by_ref();
                    Poll::Pending
                })
            }
        });
        tokio::spawn(turn::in_turns(event_loop, connection))
            .await
            .expect("it ends");
        let mut seen = seen.lock().unwrap().clone();
        seen.dedup();
        assert_eq!(seen, (0..=STREAMS).collect::<Vec<_>>(), "one in a turn");
    }
}
