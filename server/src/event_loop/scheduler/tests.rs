//! Tests the order in which the scheduler runs connections.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quorate_core::protocol::interface::Request;

use super::super::CoalescingStream;
use super::super::tests::event_loop;
use super::policy::INTERACTIVE_WINDOW;
use super::*;

#[derive(Clone, Default)]
struct Trace(Arc<Mutex<Vec<&'static str>>>);

impl Trace {
    fn write(&self, label: &'static str) {
        self.0.lock().unwrap().push(label);
    }

    fn read(&self) -> Vec<&'static str> {
        self.0.lock().unwrap().clone()
    }
}

#[tokio::test]
async fn greedy_connection_yields_after_each_quantum() {
    let (event_loop, trace) = (event_loop(), Trace::default());
    let (arrive, mut arrivals) = tokio::sync::mpsc::unbounded_channel();
    let greedy = tokio::spawn({
        let (trace, mut quanta) = (trace.clone(), 0);
        let here = event_loop.clone();
        let greedy = poll_fn(move |context| {
            while !poll_expired(&here, context) {}
            trace.write("greedy");
            // `poll_expired` has just rescheduled this greedy task, so `other` is woken second. The
            // scheduler must nevertheless run `other` first.
            arrive.send(()).unwrap();
            quanta += 1;
            if quanta == 3 {
                return Poll::Ready(());
            }
            Poll::Pending
        });
        run_scheduled(event_loop, greedy)
    });
    let other = tokio::spawn({
        let trace = trace.clone();
        async move {
            while arrivals.recv().await.is_some() {
                trace.write("other");
            }
        }
    });
    greedy.await.unwrap();
    other.await.unwrap();
    assert_eq!(trace.read(), ["greedy", "other"].repeat(3));
}

#[tokio::test]
async fn other_tasks_run_between_full_quanta() {
    let event_loop = event_loop();
    for greedy in [1, 3] {
        check_interleaving(&event_loop, greedy).await;
    }
}

/// Runs `greedy` connections, each of which uses its whole scheduling quantum before it yields.
/// Asserts that another task gets to run between one quantum and the next.
async fn check_interleaving(event_loop: &EventLoop, greedy: usize) {
    let trace = Trace::default();
    let tasks: Vec<_> = (0..greedy)
        .map(|_| {
            let (trace, mut quanta) = (trace.clone(), 0);
            let event_loop = event_loop.clone();
            let greedy = poll_fn({
                let event_loop = event_loop.clone();
                move |context| {
                    while !poll_expired(&event_loop, context) {}
                    // Label the connection's first scheduling quantum differently, to exempt it
                    // from the check below. Until that quantum ends, the scheduler cannot know that
                    // the connection uses all the time it gets.
                    trace.write(if quanta == 0 { "new" } else { "greedy" });
                    quanta += 1;
                    if quanta == 4 {
                        return Poll::Ready(());
                    }
                    Poll::Pending
                }
            });
            tokio::spawn(run_scheduled(event_loop, greedy))
        })
        .collect();
    let other = tokio::spawn({
        let trace = trace.clone();
        async move {
            loop {
                trace.write("other");
                yield_to_io().await;
            }
        }
    });
    for task in tasks {
        task.await.unwrap();
    }
    other.abort();
    let entries = trace.read();
    let adjacent = entries
        .windows(2)
        .filter(|two| *two == ["greedy", "greedy"]);
    assert_eq!(adjacent.count(), 0, "{entries:?}");
}

#[tokio::test]
async fn bulk_connections_do_not_block_the_http_queue() {
    const BULK_CONNECTIONS: usize = 16;
    let event_loop = event_loop();
    let quanta = Arc::new(AtomicUsize::new(0));
    let http_request = |event_loop: &EventLoop| {
        let event_loop = event_loop.clone();
        async move { wait_for_http_slot(&event_loop).await }
    };
    for _ in 0..BULK_CONNECTIONS {
        let (here, quanta) = (event_loop.clone(), Arc::clone(&quanta));
        let mut waiting = Box::pin(http_request(&here));
        let busy = poll_fn(move |context| {
            if waiting.as_mut().poll(context).is_ready() {
                waiting.set(http_request(&here));
            }
            while !poll_expired(&here, context) {}
            quanta.fetch_add(1, Ordering::Relaxed);
            Poll::<()>::Pending
        });
        tokio::spawn(run_scheduled(event_loop.clone(), busy));
    }
    while quanta.load(Ordering::Relaxed) < 2 * BULK_CONNECTIONS {
        yield_to_io().await;
    }
    let before = quanta.load(Ordering::Relaxed);
    run_scheduled(event_loop.clone(), http_request(&event_loop)).await;
    let waited = quanta.load(Ordering::Relaxed) - before;
    assert!(waited <= 4 * BULK_CONNECTIONS, "{waited} quanta");
}

#[tokio::test]
async fn preempted_calls_resume_in_order() {
    let event_loop = event_loop();
    let trace = Trace::default();
    let mut calls = FuturesUnordered::new();
    for name in ["first", "second", "third", "fourth"] {
        let trace = trace.clone();
        let call = async move {
            let started = Instant::now();
            while started.elapsed() < 2 * QUANTUM {}
            trace.write(name);
        };
        calls.push(preemptible(event_loop.clone(), call));
    }
    let here = event_loop.clone();
    let all = poll_fn(move |context| {
        while !poll_expired(&here, context)
            && let Poll::Ready(done) = calls.poll_next_unpin(context)
        {
            if done.is_none() {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    });
    tokio::spawn(run_scheduled(event_loop, all)).await.unwrap();
    assert_eq!(trace.read(), ["first", "second", "third", "fourth"]);
}

#[tokio::test]
async fn no_call_starts_after_the_quantum_expires() {
    let event_loop = event_loop();
    let trace = Trace::default();
    let mut calls = FuturesUnordered::new();
    for _ in 0..2 {
        let trace = trace.clone();
        let call = async move {
            let started = Instant::now();
            while started.elapsed() < 2 * QUANTUM {}
            trace.write("call");
        };
        calls.push(preemptible(event_loop.clone(), call));
    }
    let connection = tokio::spawn({
        let trace = trace.clone();
        let connection = poll_fn(move |context| {
            trace.write("quantum");
            loop {
                match calls.poll_next_unpin(context) {
                    Poll::Ready(Some(())) => {}
                    Poll::Ready(None) => return Poll::Ready(()),
                    Poll::Pending => return Poll::Pending,
                }
            }
        });
        run_scheduled(event_loop, connection)
    });
    connection.await.unwrap();
    // Collapse consecutive "quantum" labels, to ignore quanta in which no call ran.
    let mut entries = trace.read();
    entries.dedup_by(|next, one| *next == "quantum" && *one == "quantum");
    assert_eq!(entries, ["quantum", "call", "quantum", "call"]);
}

/// Simulates CPU work by advancing the paused clock.
fn work_for(time: Duration) {
    let _ = tokio::time::advance(time).now_or_never();
}

/// Runs a connection that first reports `calls` RPCs to the scheduler and then awaits `then`. The
/// scheduler classifies the connection by that count: new (no RPCs), interactive (a few RPCs) or
/// bulk (many RPCs).
async fn after_calls<F: Future>(event_loop: EventLoop, calls: usize, then: F) -> F::Output {
    let connection = async {
        (0..calls).for_each(|_| count_call(&event_loop));
        yield_to_ready().await;
        then.await
    };
    run_scheduled(event_loop.clone(), connection).await
}

/// Runs two tasks. The first simulates a heavily loaded connection: it makes a Raft request, and
/// then keeps the CPU busy for one scheduling quantum. The second task yields in a loop.
///
/// Returns the longest time that the second task waited to run again. Also returns whether the
/// event loop was due to flush the request before the quantum ended.
async fn measure_bulk_connection(event_loop: &EventLoop) -> (Duration, bool) {
    let (here, mut left) = (event_loop.clone(), QUANTUM);
    let work = poll_fn(move |context| {
        drop(here.request(Request::ReadIndex));
        while !poll_expired(&here, context) {
            work_for(TIME_SLICE / 2);
            left -= TIME_SLICE / 2;
            if left.is_zero() {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    });
    let busy = tokio::spawn(after_calls(event_loop.clone(), 100, work));
    let event_loop = event_loop.clone();
    let other = tokio::spawn(async move {
        let (mut longest, mut was_due) = (Duration::ZERO, false);
        while !busy.is_finished() {
            was_due |= event_loop.local().is_tick_due();
            let started = Instant::now();
            yield_to_io().await;
            longest = longest.max(started.elapsed());
        }
        assert!(event_loop.local().is_tick_due());
        (longest, was_due)
    });
    other.await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn bulk_connection_is_sliced_while_an_interactive_one_is_active() {
    for (quiet, longest) in [
        (Duration::ZERO, TIME_SLICE / 2 * MIN_CHECKS_PER_SLICE),
        (INTERACTIVE_WINDOW + QUANTUM, QUANTUM),
    ] {
        let event_loop = event_loop();
        after_calls(event_loop.clone(), 1, async {}).await;
        work_for(quiet);
        assert_eq!(measure_bulk_connection(&event_loop).await, (longest, false));
    }
}

#[tokio::test(start_paused = true)]
async fn reads_are_capped_during_time_slices() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let sent: Vec<u8> = (0..10_000_u32).map(|number| (number % 251) as u8).collect();
    for (has_interactive, longest) in [(true, 1024), (false, sent.len())] {
        let event_loop = event_loop();
        if has_interactive {
            after_calls(event_loop.clone(), 1, async {}).await;
        }
        let (mut client, stream) = tokio::net::UnixStream::pair().unwrap();
        client.write_all(&sent).await.unwrap();
        drop(client);
        let stream = quorate_net::rt::Stream::Unix(stream);
        let mut socket = CoalescingStream::new(event_loop.clone(), stream, None, None);
        let read = after_calls(event_loop, 100, async {
            let (mut pieces, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
            let first = socket.read(&mut buffer).await.unwrap();
            let mut socket = socket.unread(buffer[..first].to_vec().into(), true);
            while let length @ 1.. = socket.read(&mut buffer).await.unwrap() {
                pieces.push(buffer[..length].to_vec());
            }
            pieces
        });
        let pieces = read.await;
        assert_eq!(pieces.iter().map(Vec::len).max(), Some(longest));
        assert!(pieces.concat() == sent);
    }
}

#[tokio::test(start_paused = true)]
async fn interactive_connection_runs_before_new_ones() {
    const NEW_CONNECTIONS: usize = 40;
    let (event_loop, trace) = (event_loop(), Trace::default());
    let mut senders = Vec::new();
    let mut connect = |name, calls| {
        let ((sender, receiver), trace) = (tokio::sync::oneshot::channel::<()>(), trace.clone());
        senders.push(sender);
        tokio::spawn(after_calls(event_loop.clone(), calls, async move {
            let _ = receiver.await;
            trace.write(name);
        }))
    };
    let mut tasks: Vec<_> = (0..NEW_CONNECTIONS).map(|_| connect("new", 0)).collect();
    tasks.push(connect("client", 1));
    // Let all connection tasks run until they block. Tokio's clock is paused in this test, so the
    // sleep ends only once every task is idle.
    tokio::time::sleep(QUANTUM).await;
    drop(senders);
    for task in tasks {
        task.await.unwrap();
    }
    let entries = trace.read();
    assert_eq!(entries.len(), NEW_CONNECTIONS + 1);
    assert!(entries[..2].contains(&"client"), "{entries:?}");
}
