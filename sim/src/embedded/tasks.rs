//! Deterministic single-threaded executor for the tasks under test. Woken tasks are polled in spawn
//! order.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

/// Identifies a task started with [`Cluster::spawn`](super::Cluster::spawn).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskId(usize);

#[derive(Default)]
pub(super) struct Tasks {
    tasks: Vec<Task>,
}

struct Task {
    /// The task's future, or `None` once it has completed.
    future: Option<Pin<Box<dyn Future<Output = ()>>>>,
    woken: Arc<WakeFlag>,
    status: Rc<TaskStatus>,
}

/// The status flags of a spawned task. The executor shares them with the code that injects faults,
/// and with the code that records events for reports.
#[derive(Default)]
pub(super) struct TaskStatus {
    /// Whether the test has paused the task.
    is_paused: Cell<bool>,
    /// Whether a random fault has paused the task.
    pub(super) is_stalled: Cell<bool>,
    pub(super) is_polled: Cell<bool>,
    pub(super) is_finished: Cell<bool>,
    /// The number of the `Client` that the task last used to send a request. When the task is
    /// paused, reports list the pause as an event of that client.
    pub(super) client: Cell<Option<usize>>,
}

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Tasks {
    pub(super) fn spawn(
        &mut self,
        future: Pin<Box<dyn Future<Output = ()>>>,
    ) -> (TaskId, Rc<TaskStatus>) {
        let status = Rc::new(TaskStatus::default());
        self.tasks.push(Task {
            future: Some(future),
            woken: Arc::new(WakeFlag(AtomicBool::new(true))),
            status: Rc::clone(&status),
        });
        (TaskId(self.tasks.len() - 1), status)
    }

    pub(super) fn pause(&mut self, task: TaskId, is_paused: bool) {
        self.tasks[task.0].status.is_paused.set(is_paused);
    }

    /// Returns whether all tasks have completed.
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.iter().all(|task| task.future.is_none())
    }

    /// Polls woken tasks until none is ready to run. Skips a task that was paused by the test
    /// (`is_paused`) or by a random fault (`is_stalled`).
    pub(super) fn poll(&mut self) {
        loop {
            let mut polled = false;
            for task in &mut self.tasks {
                let Some(future) = &mut task.future else {
                    continue;
                };
                let status = &task.status;
                let is_suspended = status.is_paused.get() || status.is_stalled.get();
                if is_suspended || !task.woken.0.swap(false, Ordering::Relaxed) {
                    continue;
                }
                polled = true;
                status.is_polled.set(true);
                let waker = Waker::from(Arc::clone(&task.woken));
                let poll = future.as_mut().poll(&mut Context::from_waker(&waker));
                status.is_polled.set(false);
                if poll.is_ready() {
                    status.is_finished.set(true);
                    task.future = None;
                }
            }
            if !polled {
                return;
            }
        }
    }
}
