//! Deterministic single-threaded executor for the tasks under test. Woken tasks are polled in spawn
//! order.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};

/// Identifies a task started with [`Cluster::spawn`](super::Cluster::spawn).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskId(pub(super) usize);

#[derive(Default)]
pub(super) struct Tasks {
    /// The status of each task, by ID. A task can consist of several futures.
    pub(super) statuses: Vec<Rc<TaskStatus>>,
    futures: Vec<Spawned>,
    /// The waker of the async runtime that drives the cluster, while that runtime waits.
    pub(super) host: Arc<Mutex<Option<Waker>>>,
}

#[derive(Default)]
pub(super) struct TaskStatus {
    /// Whether the test has paused the task.
    pub(super) is_paused: Cell<bool>,
    /// Whether a random fault has paused the task.
    pub(super) is_stalled: Cell<bool>,
    pub(super) is_finished: Cell<bool>,
    /// The number of the client that the task used last. Reports show a pause on that client.
    pub(super) client: Cell<Option<usize>>,
}

struct Spawned {
    future: Pin<Box<dyn Future<Output = ()>>>,
    task: TaskId,
    flag: Arc<WakeFlag>,
}

struct WakeFlag {
    is_woken: AtomicBool,
    host: Arc<Mutex<Option<Waker>>>,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
        let host = self.host.lock().ok().and_then(|mut it| it.take());
        host.into_iter().for_each(Waker::wake);
    }
}

impl Tasks {
    /// Creates a task without a future.
    pub(super) fn create(&mut self) -> (TaskId, Rc<TaskStatus>) {
        let status = Rc::default();
        self.statuses.push(Rc::clone(&status));
        (TaskId(self.statuses.len() - 1), status)
    }

    /// Runs `future` as a part of `task`, until either of them finishes.
    pub(super) fn spawn(&mut self, task: TaskId, future: impl Future<Output = ()> + 'static) {
        let (is_woken, host) = (AtomicBool::new(true), Arc::clone(&self.host));
        let (future, flag) = (Box::pin(future), Arc::new(WakeFlag { is_woken, host }));
        self.futures.push(Spawned { future, task, flag });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.futures.is_empty()
    }

    /// Polls woken tasks that are not paused, until none is ready to run.
    pub(super) fn poll(&mut self, last_client: &Cell<Option<usize>>) {
        let mut has_polled = true;
        while std::mem::take(&mut has_polled) {
            self.futures.retain_mut(|it| {
                let status = &self.statuses[it.task.0];
                let is_suspended =
                    status.is_paused.get() || status.is_stalled.get() || status.is_finished.get();
                if is_suspended || !it.flag.is_woken.swap(false, Ordering::Relaxed) {
                    return !status.is_finished.get();
                }
                has_polled = true;
                let waker = Waker::from(Arc::clone(&it.flag));
                let poll = it.future.as_mut().poll(&mut Context::from_waker(&waker));
                status.client.update(|before| last_client.take().or(before));
                poll.is_pending()
            });
        }
    }
}
