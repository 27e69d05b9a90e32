//! Runs the streams of one HTTP/2 connection inside the connection's own task.
//!
//! With a task per stream, every finished stream would wake its connection through the runtime's
//! queue. With a single task, a whole batch of replies costs one wakeup.

use std::future::poll_fn;
use std::mem;
use std::ops::ControlFlow;
use std::task::{Context, Poll};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use futures_util::stream::futures_unordered::IntoIter;

use crate::event_loop::scheduler::{self, Preemptible as Stream};
use crate::event_loop::{EventLoop, Teardown};

/// The open streams of a connection.
pub(super) struct Streams {
    event_loop: EventLoop,
    streams: FuturesUnordered<Stream>,
    /// Signals that the client has disconnected.
    teardown: Teardown,
    /// The streams that remain to be dropped after the client has disconnected.
    abandoned: Option<IntoIter<Stream>>,
}

impl Streams {
    pub(super) fn new(event_loop: EventLoop, teardown: Teardown) -> Self {
        Self {
            event_loop,
            streams: FuturesUnordered::new(),
            teardown,
            abandoned: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.streams.len()
    }

    /// Polls the HTTP/2 connection and its streams until they all block, or until the connection
    /// has used up its scheduling quantum and must yield to other connections. `accept` polls the
    /// connection, and returns either a new stream or the connection's final result.
    pub(super) fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        mut accept: impl FnMut(&mut Context<'_>) -> Poll<ControlFlow<T, Stream>>,
    ) -> Poll<T> {
        if self.teardown.is_draining() && self.drop_abandoned(context) {
            self.teardown.finish();
        }
        // The connection's task may have yielded while some streams were still ready to run. Run
        // those streams before reading new requests.
        self.run_ready(context);
        loop {
            match accept(context) {
                Poll::Ready(ControlFlow::Break(end)) => return Poll::Ready(end),
                Poll::Ready(ControlFlow::Continue(stream)) => {
                    self.streams.push(stream);
                    // Run the new stream immediately, while its request is still in the CPU cache.
                    self.run_until_one_finishes(context);
                }
                Poll::Pending => {
                    if !self.run_ready(context)
                        || scheduler::poll_expired(&self.event_loop, context)
                    {
                        return Poll::Pending;
                    }
                }
            }
        }
    }

    /// Drops the streams of a disconnected client. Stops early if the connection uses up its
    /// scheduling quantum (the time for which it may run before it must yield). Returns whether all
    /// streams have been dropped.
    fn drop_abandoned(&mut self, context: &mut Context<'_>) -> bool {
        let streams = &mut self.streams;
        let abandoned = self
            .abandoned
            .get_or_insert_with(|| mem::take(streams).into_iter());
        while !scheduler::poll_expired(&self.event_loop, context) {
            if abandoned.next().is_none() {
                return true;
            }
        }
        false
    }

    /// Polls the ready streams until no stream is ready or the connection has used up its time
    /// slice. Returns whether any stream finished.
    fn run_ready(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_finished = false;
        while self.run_until_one_finishes(context) {
            has_finished = true;
        }
        has_finished
    }

    /// Polls the ready streams until one of them finishes, or until the connection has used up the
    /// time that the scheduler gave it. Returns whether a stream finished.
    fn run_until_one_finishes(&mut self, context: &mut Context<'_>) -> bool {
        !self.streams.is_empty()
            && !scheduler::poll_expired(&self.event_loop, context)
            && self.streams.poll_next_unpin(context).is_ready()
    }

    /// Drops the HTTP/2 streams that were still open when the connection ended. There can be
    /// thousands, so this function yields to other connections whenever it has used up its time
    /// slice.
    pub(super) async fn drop_incrementally(self) {
        let event_loop = self.event_loop;
        let mut streams = self.abandoned.into_iter().flatten().chain(self.streams);
        poll_fn(|context| {
            while !scheduler::poll_expired(&event_loop, context) {
                if streams.next().is_none() {
                    return Poll::Ready(());
                }
            }
            Poll::Pending
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Mutex};

    use tokio::time::Instant;

    use super::*;
    use crate::event_loop::scheduler::QUANTUM;
    use crate::event_loop::tests::event_loop;

    /// A value whose destructor takes a whole scheduling quantum.
    struct SlowDrop(Arc<AtomicUsize>);

    impl Drop for SlowDrop {
        fn drop(&mut self) {
            let started = Instant::now();
            while started.elapsed() < QUANTUM {}
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    const STREAMS: usize = 5;

    /// Returns streams that never finish, and a counter of how many have been dropped.
    fn slow_drop_streams(
        event_loop: &EventLoop,
        teardown: Teardown,
    ) -> (Streams, Arc<AtomicUsize>) {
        let dropped = Arc::new(AtomicUsize::new(0));
        let streams = Streams::new(event_loop.clone(), teardown);
        for _ in 0..STREAMS {
            let slow_drop = SlowDrop(Arc::clone(&dropped));
            streams
                .streams
                .push(scheduler::preemptible(event_loop.clone(), async move {
                    let _slow_drop = slow_drop;
                    pending().await
                }));
        }
        (streams, dropped)
    }

    #[tokio::test]
    async fn abandoned_streams_are_dropped_incrementally() {
        let event_loop = event_loop();
        let (streams, dropped) = slow_drop_streams(&event_loop, Teardown::default());
        let task = tokio::spawn(scheduler::run_scheduled(
            event_loop,
            streams.drop_incrementally(),
        ));
        let mut seen = Vec::new();
        while !task.is_finished() {
            seen.push(dropped.load(Ordering::Relaxed));
            scheduler::yield_to_io().await;
        }
        seen.dedup();
        assert_eq!(seen, (0..=STREAMS).collect::<Vec<_>>());
        assert_eq!(dropped.load(Ordering::Relaxed), STREAMS);
    }

    #[tokio::test]
    async fn streams_are_dropped_before_the_disconnect_is_reported() {
        let event_loop = event_loop();
        let (teardown, seen) = (Teardown::default(), Arc::new(Mutex::new(Vec::new())));
        let (mut streams, dropped) = slow_drop_streams(&event_loop, teardown.clone());
        let connection = poll_fn({
            let seen = Arc::clone(&seen);
            move |context| {
                streams.poll(context, |context| {
                    seen.lock().unwrap().push(dropped.load(Ordering::Relaxed));
                    // Behave like a real connection whose socket has closed: delay reporting the
                    // disconnect until all of the connection's streams have been dropped.
                    if teardown.on_disconnect() {
                        return Poll::Ready(ControlFlow::Break(()));
                    }
                    context.waker().wake_by_ref();
                    Poll::Pending
                })
            }
        });
        tokio::spawn(scheduler::run_scheduled(event_loop, connection))
            .await
            .unwrap();
        let mut seen = seen.lock().unwrap().clone();
        seen.dedup();
        assert_eq!(
            seen,
            (0..=STREAMS).collect::<Vec<_>>(),
            "one stream is dropped per quantum"
        );
    }
}
