//! Who goes before whom.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quorate_core::boundary::Request;

use super::super::Coalesced;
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
    let (event_loop, diary) = (event_loop(), Diary::default());
    let (arrive, mut arrivals) = tokio::sync::mpsc::unbounded_channel();
    let greedy = tokio::spawn({
        let (diary, mut turns) = (diary.clone(), 0);
        let here = event_loop.clone();
        let greedy = poll_fn(move |context| {
            while !is_over(&here, context) {}
            diary.write("greedy");
            // After it has asked for its own next turn.
            arrive.send(()).expect("the other one listens");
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
            while arrivals.recv().await.is_some() {
                diary.write("other");
            }
        }
    });
    greedy.await.expect("it ends");
    other.await.expect("it ends");
    assert_eq!(diary.read(), ["greedy", "other"].repeat(3));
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
                    // It cannot be known before its first turn that it will be a long one.
                    diary.write(if turns == 0 { "stranger" } else { "greedy" });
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
    let entries = diary.read();
    let neighbours = entries
        .windows(2)
        .filter(|two| *two == ["greedy", "greedy"]);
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

/// Takes so long, on a clock that stands otherwise.
fn work_for(time: Duration) {
    let _ = tokio::time::advance(time).now_or_never();
}

/// A connection that makes so many calls, and then does something else.
async fn after_calls<F: Future>(event_loop: EventLoop, calls: usize, then: F) -> F::Output {
    let connection = async {
        (0..calls).for_each(|_| count_call(&event_loop));
        pass_to_ready().await;
        then.await
    };
    in_turns(event_loop.clone(), connection).await
}

/// A busy connection that works for a turn and asks the node at its beginning, beside a task that always looks in. Gives
/// how long that one waited at most, and whether the tick was due before the turn was over.
async fn beside_a_busy_one(event_loop: &EventLoop) -> (Duration, bool) {
    let (here, mut left) = (event_loop.clone(), TURN);
    let work = poll_fn(move |context| {
        drop(here.request(Request::ReadIndex));
        while !is_over(&here, context) {
            work_for(SLICE / 2);
            left -= SLICE / 2;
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
            let began = Instant::now();
            pass().await;
            longest = longest.max(began.elapsed());
        }
        assert!(event_loop.local().is_tick_due());
        (longest, was_due)
    });
    other.await.expect("it ends")
}

#[tokio::test(start_paused = true)]
async fn a_busy_connection_works_in_slices_while_a_modest_one_is_there() {
    for (quiet, longest) in [
        (Duration::ZERO, SLICE / 2 * FREE_LOOKS),
        (COMPANY_TIME + TURN, TURN),
    ] {
        let event_loop = event_loop();
        after_calls(event_loop.clone(), 1, async {}).await;
        work_for(quiet);
        assert_eq!(beside_a_busy_one(&event_loop).await, (longest, false));
    }
}

#[tokio::test(start_paused = true)]
async fn beside_a_modest_connection_a_busy_one_gets_what_it_has_sent_in_small_pieces() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let sent: Vec<u8> = (0..10_000_u32).map(|number| (number % 251) as u8).collect();
    for (has_company, longest) in [(true, 1024), (false, sent.len())] {
        let event_loop = event_loop();
        if has_company {
            after_calls(event_loop.clone(), 1, async {}).await;
        }
        let (mut client, stream) = tokio::net::UnixStream::pair().expect("there are descriptors");
        client.write_all(&sent).await.expect("there is room");
        drop(client);
        let stream = quorate_net::rt::Stream::Unix(stream);
        let mut socket = Coalesced::new(event_loop.clone(), stream, None, None);
        let read = after_calls(event_loop, 100, async {
            let (mut pieces, mut room) = (Vec::new(), vec![0; 1 << 16]);
            let first = socket.read(&mut room).await.expect("it was sent");
            let mut socket = socket.reread(room[..first].to_vec().into(), true);
            while let length @ 1.. = socket.read(&mut room).await.expect("it ends well") {
                pieces.push(room[..length].to_vec());
            }
            pieces
        });
        let pieces = read.await;
        assert_eq!(pieces.iter().map(Vec::len).max(), Some(longest));
        assert!(pieces.concat() == sent);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_goes_before_a_crowd_of_strangers() {
    const STRANGERS: usize = 40;
    let (event_loop, diary) = (event_loop(), Diary::default());
    let mut bells = Vec::new();
    let mut connect = |name, calls| {
        let ((bell, rung), diary) = (tokio::sync::oneshot::channel::<()>(), diary.clone());
        bells.push(bell);
        tokio::spawn(after_calls(event_loop.clone(), calls, async move {
            let _ = rung.await;
            diary.write(name);
        }))
    };
    let mut tasks: Vec<_> = (0..STRANGERS).map(|_| connect("stranger", 0)).collect();
    tasks.push(connect("client", 1));
    // The clock goes on when all wait.
    tokio::time::sleep(TURN).await;
    drop(bells);
    for task in tasks {
        task.await.expect("it ends");
    }
    let entries = diary.read();
    assert_eq!(entries.len(), STRANGERS + 1);
    assert!(entries[..2].contains(&"client"), "{entries:?}");
}
