//! A multi-producer, single-consumer queue of batches. As a fast path, a producer can process a
//! batch on its own thread.
//!
//! A producer appends a whole batch under one lock, and wakes the consumer only if the consumer is
//! asleep. The consumer takes all queued items at once. The queue needs no size limit, because
//! every producer has its own limit. Event loops limit their open requests, the transport limits
//! what peers send, and the Raft node limits its work in flight.
//!
//! Waking a thread costs more than processing a small batch. Before the consumer sleeps, it
//! therefore stores its *worker*, the object that processes batches, in the queue. A producer with
//! a cheap batch can then take the worker out and run it inline, so only one thread has the worker
//! at a time. A producer may do this only while it holds no locks.

use std::fmt;
use std::sync::PoisonError;

use super::sync::{Condvar, Instant, Mutex, MutexGuard, race};

/// The input queue of one consumer thread.
#[derive(Debug)]
pub struct Queue<T> {
    state: Mutex<QueueState<T>>,
    arrived: Condvar,
    /// Replaces the condition variable under madsim, where the consumer is a task.
    #[cfg(madsim)]
    notify: tokio::sync::Notify,
}

/// A worker that processes the queue's items. The worker normally runs on the consumer thread.
/// While that thread sleeps, a producer can instead run the worker inline, on the producer's
/// thread.
pub(crate) trait InlineWorker<T>: Send {
    /// Returns whether `batch` is cheap enough to run on the producer's thread.
    fn can_run_inline(&self, batch: &[T]) -> bool;

    /// Processes and drains `batch`.
    fn work(&mut self, batch: &mut Vec<T>);

    /// Returns the time at which `work` must be called even if no item has arrived.
    fn deadline(&self) -> Option<Instant>;

    /// Called once after the queue has been closed and drained.
    fn on_close(self: Box<Self>);
}

impl<T> fmt::Debug for dyn InlineWorker<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("InlineWorker")
    }
}

type Guard<'a, T> = MutexGuard<'a, QueueState<T>>;

#[derive(Debug)]
struct QueueState<T> {
    items: Vec<T>,
    /// Whether the consumer is waiting for items and no producer has woken it yet.
    asleep: bool,
    /// Whether the queue is closed. The consumer exits after processing the remaining items.
    closed: bool,
    /// The worker that processes batches of items. The consumer thread stores the worker here
    /// before it sleeps. A producer can then take the worker and run it directly, instead of waking
    /// the consumer. `None` while any thread is running the worker.
    parked_worker: Option<Box<dyn InlineWorker<T>>>,
    /// Whether a producer has taken `parked_worker` and is running it on the producer's own thread.
    /// When the worker returns, that producer wakes the consumer if necessary.
    is_running_inline: bool,
    /// The time at which the sleeping consumer wakes up without a notification.
    wake_at: Option<Instant>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let state = QueueState {
            items: Vec::new(),
            asleep: false,
            closed: false,
            parked_worker: None,
            is_running_inline: false,
            wake_at: None,
        };
        Self {
            state: Mutex::new(state),
            arrived: Condvar::new(),
            #[cfg(madsim)]
            notify: tokio::sync::Notify::new(),
        }
    }
}

impl<T> Queue<T> {
    /// Creates a queue without a consumer thread. `worker` must accept every batch inline.
    pub(crate) fn inline_only(worker: Box<dyn InlineWorker<T>>) -> Self {
        let queue = Self::default();
        queue.lock().parked_worker = Some(worker);
        queue
    }

    /// Adds one item.
    pub fn push(&self, item: T) {
        let mut state = self.lock();
        state.items.push(item);
        self.wake(state);
    }

    /// Adds all items of `batch`, in order, and leaves it empty.
    pub fn append(&self, batch: &mut Vec<T>) {
        if batch.is_empty() {
            return;
        }
        let mut state = self.lock();
        state.items.append(batch);
        self.wake(state);
    }

    /// Like [`Queue::append`], but processes `batch` directly on the calling thread if the batch is
    /// cheap, the queue is empty and the consumer is asleep. The caller must therefore not hold any
    /// lock that is needed to process the batch.
    pub(crate) fn append_or_run_inline(&self, batch: &mut Vec<T>) {
        if batch.is_empty() {
            return;
        }
        let mut state = self.lock();
        let is_first = state.items.is_empty() && !state.closed;
        let Some(mut worker) = state
            .parked_worker
            .take_if(|it| is_first && it.can_run_inline(batch))
        else {
            state.items.append(batch);
            return self.wake(state);
        };
        state.is_running_inline = true;
        drop(state);
        worker.work(batch);
        let deadline = worker.deadline();
        let mut state = self.lock();
        (state.parked_worker, state.is_running_inline) = (Some(worker), false);
        let would_miss_deadline = state
            .wake_at
            .is_none_or(|wake_at| deadline.is_some_and(|deadline| deadline < wake_at));
        race!(LostWakeup => let would_miss_deadline = false);
        if would_miss_deadline || state.closed || !state.items.is_empty() {
            self.wake(state);
        }
    }

    /// Returns the number of queued items, for metrics.
    pub fn len(&self) -> usize {
        self.lock().items.len()
    }

    /// Returns whether no item is queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Closes the queue. [`Queue::take`] returns `false` once the remaining items have been taken.
    pub fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        self.wake(state);
    }

    /// Waits for an item or for `deadline`, then moves all queued items into `into`, which must be
    /// empty. Returns `false` if the queue is closed and drained.
    pub fn take(&self, into: &mut Vec<T>, deadline: Option<Instant>) -> bool {
        assert!(into.is_empty(), "the previous batch must have been drained");
        let mut state = self.lock();
        while state.items.is_empty() {
            if state.closed {
                return false;
            }
            state.asleep = true;
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                break;
            }
            state = self.wait(state, deadline);
        }
        state.asleep = false;
        std::mem::swap(&mut state.items, into);
        true
    }

    /// Like [`Queue::take`], but parks `worker` in the queue during the wait. A producer can then
    /// run the worker on the producer's own thread. The wait ends at the latest at `until` or at
    /// the worker's deadline, whichever is earlier.
    ///
    /// Returns the worker and a flag. The flag is `false` if the queue is closed and has no items
    /// left.
    pub(crate) fn take_or_park(
        &self,
        into: &mut Vec<T>,
        worker: Box<dyn InlineWorker<T>>,
        until: Instant,
    ) -> (Box<dyn InlineWorker<T>>, bool) {
        assert!(into.is_empty(), "the previous batch must have been drained");
        let mut state = self.lock();
        state.parked_worker = Some(worker);
        loop {
            let due = |it: Option<Instant>| it.map_or(until, |deadline| deadline.min(until));
            state.wake_at = state.parked_worker.as_ref().map(|it| due(it.deadline()));
            state.asleep = true;
            // `wake_at` is `None` while a producer has taken the worker to process a batch on the
            // producer's own thread. Wait without a timeout in that case, because the producer
            // wakes this thread when it has finished.
            let wake_at = state.wake_at;
            let has_work = state.closed || !state.items.is_empty();
            if wake_at.is_some_and(|wake_at| has_work || wake_at <= Instant::now()) {
                break;
            }
            state = self.wait(state, wake_at);
        }
        state.asleep = false;
        std::mem::swap(&mut state.items, into);
        let worker = state.parked_worker.take().expect("the worker is parked");
        (worker, !state.closed || !into.is_empty())
    }

    /// The async version of [`Queue::take`], for consumers that are madsim tasks.
    #[cfg(madsim)]
    pub(crate) async fn take_async(&self, into: &mut Vec<T>, deadline: Option<Instant>) -> bool {
        assert!(into.is_empty(), "the previous batch must have been drained");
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
                None => self.notify.notified().await,
                Some(deadline) => {
                    tokio::select! {
                        () = self.notify.notified() => {}
                        () = tokio::time::sleep_until(deadline) => return true,
                    }
                }
            }
        }
    }

    fn wait<'a>(&self, state: Guard<'a, T>, until: Option<Instant>) -> Guard<'a, T> {
        let Some(until) = until else {
            return self
                .arrived
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        };
        let timeout = until.saturating_duration_since(Instant::now());
        let woken = self.arrived.wait_timeout(state, timeout);
        woken.unwrap_or_else(PoisonError::into_inner).0
    }

    fn lock(&self) -> Guard<'_, T> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake(&self, mut state: Guard<'_, T>) {
        let asleep = !state.is_running_inline && std::mem::take(&mut state.asleep);
        drop(state);
        if asleep {
            self.arrived.notify_one();
            #[cfg(madsim)]
            self.notify.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn items_of_one_producer_keep_their_order() {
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
            writer.join().unwrap();
        }
        all.sort_unstable();
        assert_eq!(all, (0..4_000).collect::<Vec<_>>());
    }

    #[test]
    fn take_returns_an_empty_batch_at_the_deadline() {
        let queue: Queue<u8> = Queue::default();
        let mut taken = Vec::new();
        let deadline = Instant::now() + Duration::from_millis(5);
        assert!(queue.take(&mut taken, Some(deadline)));
        assert!(taken.is_empty());
        assert!(Instant::now() >= deadline);
    }

    #[test]
    fn closed_queue_is_drained_before_take_returns_false() {
        let queue = Queue::default();
        queue.push(7);
        queue.close();
        let mut taken = Vec::new();
        assert!(queue.take(&mut taken, None));
        assert_eq!(taken.len(), 1);
        taken.clear();
        assert!(!queue.take(&mut taken, None));
    }

    /// The sending half of a channel. After the test worker processes a batch, it sends the batch
    /// and the ID of the current thread on this channel.
    type Processed = std::sync::mpsc::Sender<(Vec<u8>, std::thread::ThreadId)>;

    const EXPENSIVE: u8 = 0;
    const ENQUEUES_MORE: u8 = 1;
    const SETS_A_DEADLINE: u8 = 2;
    const CHEAP: u8 = 3;

    struct TestWorker {
        queue: Arc<Queue<u8>>,
        done: Processed,
        deadline: Option<Instant>,
    }

    impl InlineWorker<u8> for TestWorker {
        fn can_run_inline(&self, batch: &[u8]) -> bool {
            !batch.contains(&EXPENSIVE)
        }

        fn work(&mut self, batch: &mut Vec<u8>) {
            if batch.contains(&ENQUEUES_MORE) {
                self.queue.append_or_run_inline(&mut vec![CHEAP]);
            }
            self.deadline = batch.contains(&SETS_A_DEADLINE).then(Instant::now);
            let done = (std::mem::take(batch), std::thread::current().id());
            self.done.send(done).unwrap();
        }

        fn deadline(&self) -> Option<Instant> {
            self.deadline
        }

        fn on_close(self: Box<Self>) {}
    }

    /// Submits `item` to a queue whose consumer thread is asleep. `batches` is the number of
    /// processed batches to wait for. Returns each batch with a flag, which is `true` if the
    /// submitting thread processed the batch in place of the consumer.
    fn submit_to_parked_worker(item: u8, batches: usize) -> Vec<(Vec<u8>, bool)> {
        let queue = Arc::new(Queue::default());
        let (done, processed) = std::sync::mpsc::channel();
        let mut worker: Box<dyn InlineWorker<u8>> = Box::new(TestWorker {
            queue: Arc::clone(&queue),
            done,
            deadline: None,
        });
        let (consumer_queue, never) = (
            Arc::clone(&queue),
            Instant::now() + Duration::from_secs(3600),
        );
        let consumer = std::thread::spawn(move || {
            let (mut batch, mut is_open) = (Vec::new(), true);
            while is_open {
                (worker, is_open) = consumer_queue.take_or_park(&mut batch, worker, never);
                worker.work(&mut batch);
            }
        });
        while !queue.lock().asleep {
            std::thread::yield_now();
        }
        queue.append_or_run_inline(&mut vec![item]);
        let next = |_| processed.recv_timeout(Duration::from_secs(60)).unwrap();
        let here = std::thread::current().id();
        let results = (0..batches)
            .map(next)
            .map(|(batch, by)| (batch, by == here));
        let results = results.collect();
        queue.close();
        consumer.join().unwrap();
        results
    }

    #[test]
    fn only_cheap_batches_run_inline() {
        assert_eq!(submit_to_parked_worker(CHEAP, 1), [(vec![CHEAP], true)]);
        assert_eq!(
            submit_to_parked_worker(EXPENSIVE, 1),
            [(vec![EXPENSIVE], false)]
        );
    }

    #[test]
    fn consumer_is_woken_for_work_left_by_an_inline_run() {
        let more = [(vec![ENQUEUES_MORE], true), (vec![CHEAP], false)];
        assert_eq!(submit_to_parked_worker(ENQUEUES_MORE, 2), more);
        let due = [(vec![SETS_A_DEADLINE], true), (vec![], false)];
        assert_eq!(submit_to_parked_worker(SETS_A_DEADLINE, 2), due);
    }

    #[test]
    fn inline_run_never_overtakes_queued_items() {
        let queue = Arc::new(Queue::default());
        let (done, processed) = std::sync::mpsc::channel();
        queue.lock().parked_worker = Some(Box::new(TestWorker {
            queue: Arc::default(),
            done,
            deadline: None,
        }));
        queue.push(EXPENSIVE);
        queue.append_or_run_inline(&mut vec![CHEAP]);
        assert!(processed.try_recv().is_err());
        assert_eq!(queue.lock().items, [EXPENSIVE, CHEAP]);
    }
}
