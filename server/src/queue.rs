//! The queue in front of a thread: the consensus thread's inbox, the log writer's work.
//!
//! Many threads add, one takes everything at once. A thread adds what it has as one batch: one lock, and one
//! wake-up only if the taker sleeps. The queue itself has no bound: each thread that adds for clients bounds what it
//! has open (`event_loop`), peers are bounded by their transport, and the node bounds what it has in flight.
//!
//! To wake a thread costs more than a short piece of its work. So a thread that sleeps leaves its worker in the queue, and
//! whoever comes with such a piece may stand in for it. There is one worker, and one thread has it at a time.

use std::fmt;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// What waits for one thread.
#[derive(Debug)]
pub struct Queue<T> {
    waiting: Mutex<Waiting<T>>,
    arrived: Condvar,
    /// Where a task waits instead of a thread.
    #[cfg(madsim)]
    news: tokio::sync::Notify,
}

/// What the taker does with its items, as far as another thread can do it, too.
pub(crate) trait Lent<T>: Send {
    /// Whether this batch is done so soon that another thread is to do it.
    fn is_short(&self, batch: &[T]) -> bool;

    /// Works off a batch and leaves it empty.
    fn work(&mut self, batch: &mut Vec<T>);

    /// When it works although nothing has arrived.
    fn deadline(&self) -> Option<Instant>;

    /// The queue was closed and is empty.
    #[cfg(not(madsim))]
    fn end(self: Box<Self>);
}

impl<T> fmt::Debug for dyn Lent<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Lent")
    }
}

#[derive(Debug)]
struct Waiting<T> {
    items: Vec<T>,
    /// Whether the taker sleeps and has not been woken yet.
    asleep: bool,
    /// Set once: the taker ends after what is queued.
    closed: bool,
    /// The worker of a taker that waits, unless somebody stands in.
    lent: Option<Box<dyn Lent<T>>>,
    /// Whether somebody does; that thread wakes the taker afterwards, if there is a reason.
    is_stood_in: bool,
    /// When a taker that has lent its worker wakes by itself.
    alarm: Option<Instant>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let waiting = Waiting {
            items: Vec::new(),
            asleep: false,
            closed: false,
            lent: None,
            is_stood_in: false,
            alarm: None,
        };
        Self {
            waiting: Mutex::new(waiting),
            arrived: Condvar::new(),
            #[cfg(madsim)]
            news: tokio::sync::Notify::new(),
        }
    }
}

impl<T> Queue<T> {
    /// Adds one item.
    pub fn push(&self, item: T) {
        let mut waiting = self.lock();
        waiting.items.push(item);
        self.wake(waiting);
    }

    /// Adds all items of `batch`, in order, and leaves it empty.
    pub fn append(&self, batch: &mut Vec<T>) {
        if batch.is_empty() {
            return;
        }
        let mut waiting = self.lock();
        waiting.items.append(batch);
        self.wake(waiting);
    }

    /// The same; but a short batch that would be the next one is worked off here and now. The caller must hold no lock that
    /// the worker may take.
    pub(crate) fn append_or_work(&self, batch: &mut Vec<T>) {
        if batch.is_empty() {
            return;
        }
        let mut waiting = self.lock();
        let is_next = waiting.items.is_empty() && !waiting.closed;
        let Some(mut worker) = waiting.lent.take_if(|it| is_next && it.is_short(batch)) else {
            waiting.items.append(batch);
            return self.wake(waiting);
        };
        waiting.is_stood_in = true;
        drop(waiting);
        worker.work(batch);
        let deadline = worker.deadline();
        let mut waiting = self.lock();
        (waiting.lent, waiting.is_stood_in) = (Some(worker), false);
        let oversleeps = waiting
            .alarm
            .is_none_or(|alarm| deadline.is_some_and(|deadline| deadline < alarm));
        if oversleeps || waiting.closed || !waiting.items.is_empty() {
            self.wake(waiting);
        }
    }

    /// How many items wait at this moment; for metrics.
    pub fn len(&self) -> usize {
        self.lock().items.len()
    }

    /// Whether none waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Makes [`Queue::take`] answer false once everything queued so far was taken.
    pub fn close(&self) {
        let mut waiting = self.lock();
        waiting.closed = true;
        self.wake(waiting);
    }

    /// Waits until there is something, or until `deadline`, and moves everything into `into`, which must be empty.
    /// False when it is closed and drained.
    pub fn take(&self, into: &mut Vec<T>, deadline: Option<Instant>) -> bool {
        assert!(into.is_empty(), "the last batch was handled");
        let mut waiting = self.lock();
        while waiting.items.is_empty() {
            if waiting.closed {
                return false;
            }
            waiting.asleep = true;
            waiting = match deadline {
                None => self
                    .arrived
                    .wait(waiting)
                    .unwrap_or_else(PoisonError::into_inner),
                Some(deadline) => {
                    let patience = deadline.saturating_duration_since(Instant::now());
                    if patience.is_zero() {
                        break;
                    }
                    self.arrived
                        .wait_timeout(waiting, patience)
                        .unwrap_or_else(PoisonError::into_inner)
                        .0
                }
            };
        }
        waiting.asleep = false;
        std::mem::swap(&mut waiting.items, into);
        true
    }

    /// As [`Queue::take`], until the deadline of the worker or `until`; others may stand in meanwhile. Gives it back.
    #[cfg(not(madsim))]
    pub(crate) fn take_lending(
        &self,
        into: &mut Vec<T>,
        worker: Box<dyn Lent<T>>,
        until: Instant,
    ) -> (Box<dyn Lent<T>>, bool) {
        assert!(into.is_empty(), "the last batch was handled");
        let mut waiting = self.lock();
        waiting.lent = Some(worker);
        loop {
            let due = |it: Option<Instant>| it.map_or(until, |deadline| deadline.min(until));
            waiting.alarm = waiting.lent.as_ref().map(|it| due(it.deadline()));
            waiting.asleep = true;
            let Some(alarm) = waiting.alarm else {
                let woken = self.arrived.wait(waiting);
                waiting = woken.unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let patience = alarm.saturating_duration_since(Instant::now());
            if patience.is_zero() || waiting.closed || !waiting.items.is_empty() {
                break;
            }
            let woken = self.arrived.wait_timeout(waiting, patience);
            waiting = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
        waiting.asleep = false;
        std::mem::swap(&mut waiting.items, into);
        let worker = waiting.lent.take().expect("nobody stands in");
        (worker, !waiting.closed || !into.is_empty())
    }

    /// As [`Queue::take`], for a task in simulated time.
    #[cfg(madsim)]
    pub(crate) async fn arrive(&self, into: &mut Vec<T>, deadline: Option<Instant>) -> bool {
        assert!(into.is_empty(), "the last batch was handled");
        loop {
            {
                let mut waiting = self.lock();
                if !waiting.items.is_empty() {
                    std::mem::swap(&mut waiting.items, into);
                    return true;
                }
                if waiting.closed {
                    return false;
                }
                waiting.asleep = true;
            }
            match deadline {
                None => self.news.notified().await,
                Some(deadline) => {
                    tokio::select! {
                        () = self.news.notified() => {}
                        () = tokio::time::sleep_until(deadline) => return true,
                    }
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting<T>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake(&self, mut waiting: MutexGuard<'_, Waiting<T>>) {
        let asleep = !waiting.is_stood_in && std::mem::take(&mut waiting.asleep);
        drop(waiting);
        if asleep {
            self.arrived.notify_one();
            #[cfg(madsim)]
            self.news.notify_one();
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn batches_of_one_thread_keep_their_order() {
        let queue = Queue::default();
        queue.push(1);
        queue.append(&mut vec![2, 3]);
        let mut taken = Vec::new();
        assert!(queue.take(&mut taken, None));
        assert_eq!(taken, [1, 2, 3]);
    }

    #[test]
    fn every_item_of_many_threads_is_taken_once() {
        let queue = Arc::new(Queue::default());
        let writers: Vec<_> = (0..4_u64)
            .map(|writer| {
                let queue = Arc::clone(&queue);
                std::thread::spawn(move || {
                    for number in 0..1_000 {
                        queue.push(writer * 1_000 + number);
                    }
                })
            })
            .collect();
        let mut all = Vec::new();
        let mut taken = Vec::new();
        while all.len() < 4_000 {
            assert!(queue.take(&mut taken, None));
            all.append(&mut taken);
        }
        for writer in writers {
            writer.join().expect("the writer only pushes");
        }
        all.sort_unstable();
        assert_eq!(all, (0..4_000).collect::<Vec<_>>());
    }

    #[test]
    fn an_empty_queue_answers_at_the_deadline() {
        let queue: Queue<u8> = Queue::default();
        let mut taken = Vec::new();
        let deadline = Instant::now() + Duration::from_millis(5);
        assert!(queue.take(&mut taken, Some(deadline)));
        assert!(taken.is_empty());
        assert!(Instant::now() >= deadline);
    }

    #[test]
    fn a_closed_queue_gives_what_it_holds_and_then_ends() {
        let queue = Queue::default();
        queue.push(7);
        queue.close();
        let mut taken = Vec::new();
        assert!(queue.take(&mut taken, None));
        assert_eq!(taken.len(), 1);
        taken.clear();
        assert!(!queue.take(&mut taken, None));
    }

    /// What was worked off, and on which thread.
    type Done = std::sync::mpsc::Sender<(Vec<u8>, std::thread::ThreadId)>;

    const LONG: u8 = 0;
    const BRINGS_MORE: u8 = 1;
    const SETS_A_DEADLINE: u8 = 2;
    const SHORT: u8 = 3;

    struct Clerk {
        queue: Arc<Queue<u8>>,
        done: Done,
        deadline: Option<Instant>,
    }

    impl Lent<u8> for Clerk {
        fn is_short(&self, batch: &[u8]) -> bool {
            !batch.contains(&LONG)
        }

        fn work(&mut self, batch: &mut Vec<u8>) {
            if batch.contains(&BRINGS_MORE) {
                self.queue.append_or_work(&mut vec![SHORT]);
            }
            self.deadline = batch.contains(&SETS_A_DEADLINE).then(Instant::now);
            let done = (std::mem::take(batch), std::thread::current().id());
            self.done.send(done).expect("the test listens");
        }

        fn deadline(&self) -> Option<Instant> {
            self.deadline
        }

        fn end(self: Box<Self>) {}
    }

    /// The batches that follow from one item for a taker that sleeps, and whether its bringer has worked them off.
    fn stand_in(item: u8, batches: usize) -> Vec<(Vec<u8>, bool)> {
        let queue = Arc::new(Queue::default());
        let (done, seen) = std::sync::mpsc::channel();
        let mut worker: Box<dyn Lent<u8>> = Box::new(Clerk {
            queue: Arc::clone(&queue),
            done,
            deadline: None,
        });
        let (own, never) = (
            Arc::clone(&queue),
            Instant::now() + Duration::from_secs(3600),
        );
        let taker = std::thread::spawn(move || {
            let (mut batch, mut is_open) = (Vec::new(), true);
            while is_open {
                (worker, is_open) = own.take_lending(&mut batch, worker, never);
                worker.work(&mut batch);
            }
        });
        while !queue.lock().asleep {
            std::thread::yield_now();
        }
        queue.append_or_work(&mut vec![item]);
        let next = |_| {
            seen.recv_timeout(Duration::from_secs(60))
                .expect("it is woken")
        };
        let here = std::thread::current().id();
        let worked = (0..batches)
            .map(next)
            .map(|(batch, by)| (batch, by == here));
        let worked = worked.collect();
        queue.close();
        taker.join().expect("it ends");
        worked
    }

    #[test]
    fn only_a_short_batch_is_worked_off_by_who_brings_it() {
        assert_eq!(stand_in(SHORT, 1), [(vec![SHORT], true)]);
        assert_eq!(stand_in(LONG, 1), [(vec![LONG], false)]);
    }

    #[test]
    fn the_taker_is_woken_for_what_a_stand_in_leaves() {
        let more = [(vec![BRINGS_MORE], true), (vec![SHORT], false)];
        assert_eq!(stand_in(BRINGS_MORE, 2), more);
        let due = [(vec![SETS_A_DEADLINE], true), (vec![], false)];
        assert_eq!(stand_in(SETS_A_DEADLINE, 2), due);
    }

    #[test]
    fn no_stand_in_passes_what_waits() {
        let queue = Arc::new(Queue::default());
        let (done, seen) = std::sync::mpsc::channel();
        queue.lock().lent = Some(Box::new(Clerk {
            queue: Arc::default(),
            done,
            deadline: None,
        }));
        queue.push(LONG);
        queue.append_or_work(&mut vec![SHORT]);
        assert!(seen.try_recv().is_err());
        assert_eq!(queue.lock().items, [LONG, SHORT]);
    }
}
