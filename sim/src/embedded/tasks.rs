//! The tasks of the program under test: polled when woken, in the order in which they were spawned.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

/// Names a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskId(usize);

#[derive(Default)]
pub(super) struct Tasks {
    tasks: Vec<Task>,
}

struct Task {
    /// None once it has ended.
    future: Option<Pin<Box<dyn Future<Output = ()>>>>,
    woken: Arc<WakeFlag>,
    status: Rc<TaskStatus>,
}

/// What the cluster knows of a task.
#[derive(Default)]
pub(super) struct TaskStatus {
    /// The test lets it stand still.
    is_paused: Cell<bool>,
    /// A drawn fault does.
    pub(super) is_stalled: Cell<bool>,
    pub(super) is_polled: Cell<bool>,
    pub(super) is_finished: Cell<bool>,
    /// The client that it has used last.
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

    /// Whether all have ended.
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.iter().all(|task| task.future.is_none())
    }

    /// Polls whatever was woken, until nothing is.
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
