//! A multi-producer, single-consumer queue of batches. The consumer is a thread or a task.
//!
//! A producer appends a whole batch under one lock, and wakes the consumer only if the consumer is
//! asleep. The consumer takes all queued items at once. The queue needs no size limit, because
//! every producer has its own limit. Event loops limit their open requests, the transport limits
//! what peers send, and the Raft node limits its work in flight.

use std::sync::PoisonError;

use super::sync::{Condvar, Instant, Mutex, MutexGuard, Notify, race};

/// The input queue of one consumer.
#[derive(Debug)]
pub struct Queue<T> {
    state: Mutex<QueueState<T>>,
    wakes_thread: Condvar,
    wakes_task: Notify,
}

type Guard<'a, T> = MutexGuard<'a, QueueState<T>>;

#[derive(Debug)]
struct QueueState<T> {
    items: Vec<T>,
    /// The consumer, if it is waiting for items and no producer has woken it yet.
    asleep: Option<Consumer>,
    /// Whether the queue is closed. The consumer exits after processing the remaining items.
    closed: bool,
}

#[derive(Clone, Copy, Debug)]
enum Consumer {
    Thread,
    /// A task, and the number of deferrable items that wakes it.
    Task {
        awaited: usize,
    },
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let state = QueueState {
            items: Vec::new(),
            asleep: None,
            closed: false,
        };
        Self {
            state: Mutex::new(state),
            wakes_thread: Condvar::new(),
            wakes_task: Notify::default(),
        }
    }
}

impl<T> Queue<T> {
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

    /// Like [`Queue::append`], but lets the consumer sleep until it has the items that it awaits.
    pub(crate) fn append_deferrable(&self, batch: &mut Vec<T>) {
        if batch.is_empty() {
            return;
        }
        let mut state = self.lock();
        state.items.append(batch);
        match state.asleep {
            Some(Consumer::Task { awaited }) if state.items.len() < awaited => {}
            _ => self.wake(state),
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
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                break;
            }
            state.asleep = Some(Consumer::Thread);
            state = self.wait(state, deadline);
        }
        state.asleep = None;
        std::mem::swap(&mut state.items, into);
        true
    }

    /// Like [`Queue::take`], for a consumer that is a task. Canceling the wait loses no item.
    pub(crate) async fn take_async(&self, into: &mut Vec<T>) -> bool {
        self.take_awaited(into, 0).await
    }

    /// Like [`Queue::take_async`], but fewer than `awaited` deferrable items do not end the wait.
    /// The caller needs a timeout, after which it must call [`Queue::take_now`].
    pub(super) async fn take_awaited(&self, into: &mut Vec<T>, awaited: usize) -> bool {
        assert!(into.is_empty(), "the previous batch must have been drained");
        loop {
            {
                let mut state = self.lock();
                if !state.items.is_empty() || state.closed {
                    std::mem::swap(&mut state.items, into);
                    return !into.is_empty();
                }
                race!(LostWakeup => state = { drop(state); self.lock() });
                state.asleep = Some(Consumer::Task { awaited });
            }
            self.wakes_task.notified().await;
        }
    }

    /// Moves any queued items into `into`, without waiting.
    pub(super) fn take_now(&self, into: &mut Vec<T>) {
        into.append(&mut self.lock().items);
    }

    fn wait<'a>(&self, state: Guard<'a, T>, until: Option<Instant>) -> Guard<'a, T> {
        let Some(until) = until else {
            return self
                .wakes_thread
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        };
        let timeout = until.saturating_duration_since(Instant::now());
        let woken = self.wakes_thread.wait_timeout(state, timeout);
        woken.unwrap_or_else(PoisonError::into_inner).0
    }

    fn lock(&self) -> Guard<'_, T> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake(&self, mut state: Guard<'_, T>) {
        let asleep = state.asleep.take();
        drop(state);
        match asleep {
            Some(Consumer::Thread) => self.wakes_thread.notify_one(),
            Some(Consumer::Task { .. }) => self.wakes_task.notify_one(),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn deferrable_items_wake_a_task_only_once_it_has_all_that_it_awaits() {
        let is_woken_by = |append: fn(&Queue<u8>, &mut Vec<u8>), mut items| {
            let (queue, mut taken) = (Queue::default(), Vec::new());
            let mut taking = pin!(queue.take_awaited(&mut taken, 3));
            assert!(taking.as_mut().now_or_never().is_none());
            append(&queue, &mut items);
            taking.now_or_never().is_some()
        };
        assert!(!is_woken_by(Queue::append_deferrable, vec![1, 2]));
        assert!(is_woken_by(Queue::append_deferrable, vec![1, 2, 3]));
        assert!(is_woken_by(Queue::append, vec![1]));
    }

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
}
