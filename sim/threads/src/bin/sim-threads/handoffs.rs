//! The server's handoffs: event loops submit requests to the consensus task's `Queue`, the WAL
//! thread's `Queue` passes some of them back, and replies return through mailboxes.
//!
//! Virtual time advances only when all threads are blocked. Work that starts later than necessary
//! therefore proves a lost wakeup, even if a timeout eventually covers it up.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::primitives::types::Ticket;
use quorate_core::protocol::interface::Response;
use quorate_core::testing::Random;
use quorate_sim_threads::random::fork;
use quorate_sim_threads::scheduler::{exercises, fail, now, sleep, spawn, wait_until};

use crate::mailbox::{Delivery, Mailbox, Reply};
use crate::queue::Queue;
use crate::sync::{Instant, block_on};

const EVENT_LOOPS: usize = 2;
/// The number of requests after which an event loop stops sending.
const REQUESTS: u64 = 12;
/// Enough time for all requests. Each one waits up to 2 ms to be sent, and up to 4 ms for a reply.
const LOAD_TIME: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Request {
    event_loop: usize,
    /// Counts the requests of one event loop.
    number: u64,
    queued_at: Instant,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Read,
    Write,
    /// A write that the WAL thread has passed back.
    Written,
}

struct Queues {
    inbox: Queue<Request>,
    wal: Queue<Request>,
    mailboxes: [Mailbox; EVENT_LOOPS],
}

struct Consensus {
    queues: Arc<Queues>,
    random: Random,
    idle_since: Instant,
    /// The number of requests received from each event loop.
    received: [u64; EVENT_LOOPS],
}

pub(crate) fn run(mut random: Random) {
    // The queues are the subject of this workload, so shrinking cannot do without them.
    if !exercises("server queues and mailboxes") {
        return;
    }
    let queues = Arc::new(Queues {
        inbox: Queue::default(),
        wal: Queue::default(),
        mailboxes: Default::default(),
    });
    let consensus = Consensus {
        queues: Arc::clone(&queues),
        random: fork(&mut random),
        idle_since: Instant::now(),
        received: [0; EVENT_LOOPS],
    };
    // Half of the runs shut down under load.
    let stops_after = [millis(random.below(20)), LOAD_TIME][random.below(2)];
    spawn("consensus", move || consensus.run());
    let shared = Arc::clone(&queues);
    spawn("WAL", move || run_wal(&shared));
    for number in 0..EVENT_LOOPS {
        let (queues, random) = (Arc::clone(&queues), fork(&mut random));
        spawn("event loop", move || {
            run_event_loop(&queues, number, random, stops_after)
        });
    }
    sleep(stops_after);
    queues.inbox.close();
    // A closed queue must be drained without the help of a timeout.
    wait_until(|| Arc::strong_count(&queues) == 1);
    if now() > stops_after + LOAD_TIME {
        let late = now() - stops_after;
        fail(
            "Lost wakeup",
            format!("the threads exited {late:?} after the queue was closed"),
        );
    }
}

impl Consensus {
    /// The loop of the server's `host::run_worker`.
    fn run(mut self) {
        let (queues, mut batch) = (Arc::clone(&self.queues), Vec::new());
        block_on(async {
            while queues.inbox.take_async(&mut batch).await {
                self.work(&mut batch);
            }
        });
        queues.wal.close();
        queues.mailboxes.iter().for_each(Mailbox::stopped);
    }

    fn work(&mut self, batch: &mut Vec<Request>) {
        for request in &*batch {
            check_prompt("a queued request", request.queued_at.max(self.idle_since));
        }
        sleep(millis(self.random.below(3) / 2));
        for mut request in batch.drain(..) {
            let received = &mut self.received[request.event_loop];
            if request.stage != Stage::Written {
                if request.number != *received {
                    let evidence = format!("expected request {received}, but got {request:?}");
                    fail("Lost or reordered request", evidence);
                }
                *received += 1;
            }
            request.queued_at = Instant::now();
            if request.stage == Stage::Write {
                self.queues.wal.push(request);
            } else {
                // The ticket carries the time, so that the event loop can detect a late wakeup.
                let (ticket, result) = (Ticket(now().as_millis() as u64), Ok(Response::Done));
                let mailbox = &self.queues.mailboxes[request.event_loop];
                mailbox.post(&mut vec![Reply { ticket, result }], false);
            }
        }
        self.idle_since = Instant::now();
    }
}

fn run_wal(queues: &Queues) {
    let mut batch = Vec::new();
    while queues.wal.take(&mut batch, None) {
        for request in &mut batch {
            check_prompt("a WAL write", request.queued_at);
            request.stage = Stage::Written;
        }
        queues.inbox.append(&mut batch);
    }
}

fn run_event_loop(queues: &Queues, event_loop: usize, mut random: Random, stops_at: Duration) {
    let (mailbox, mut delivery) = (&queues.mailboxes[event_loop], Delivery::default());
    let (mut sent, mut replies) = (0, 0);
    while sent < REQUESTS && !delivery.stopped {
        for _ in 0..=random.below(2) {
            sleep(millis(random.below(3)));
            let request = Request {
                event_loop,
                number: sent,
                queued_at: Instant::now(),
                stage: [Stage::Read, Stage::Read, Stage::Write][random.below(3)],
            };
            queues.inbox.push(request);
            sent += 1;
        }
        let idle_since = now();
        while replies < sent && !delivery.stopped {
            if random.below(2) == 0 || !mailbox.has_delivery() {
                block_on(mailbox.wait());
            }
            mailbox.take(&mut delivery);
            for reply in delivery.replies.drain(..) {
                let due = Duration::from_millis(reply.ticket.0).max(idle_since);
                check_prompt("a reply", Instant::ZERO + due);
                replies += 1;
            }
        }
    }
    // Only a shutdown under load may leave a request without a reply.
    if replies > sent || replies < sent && stops_at >= LOAD_TIME {
        let evidence = format!("an event loop got {replies} replies to {sent} requests");
        fail("Lost or duplicate reply", evidence);
    }
}

fn check_prompt(work: &str, due: Instant) {
    let late = Instant::now().saturating_duration_since(due);
    if !late.is_zero() {
        fail(
            "Lost wakeup",
            format!("{work} waited {late:?} for a thread that was idle"),
        );
    }
}

fn millis(count: usize) -> Duration {
    Duration::from_millis(count as u64)
}
