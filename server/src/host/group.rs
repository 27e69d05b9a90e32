//! The threads of one member, as a unit of failure and of cleanup.
//!
//! A thread belongs to the group of the thread that started it. When any thread fails, the whole
//! group stops working, as a process would. The rest of the process is unaffected.

use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use quorate_core::files::wal::WalError;
use tokio::sync::SetOnce;
use tracing::Span;

use super::lock;

/// The standard library cannot join a thread with a timeout, so [`ThreadGroup::release`] polls.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

thread_local! {
    static CURRENT: RefCell<Arc<ThreadGroup>> = RefCell::default();
}

/// An error after which a member must not write or acknowledge anything.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Wal(WalError),
    #[error("thread {thread} panicked: {message}")]
    Panic { thread: String, message: String },
}

#[derive(Default)]
pub(crate) struct ThreadGroup {
    /// The first failure. Later ones are usually its consequences.
    failure: SetOnce<Failure>,
    /// The threads whose handles were dropped without a join.
    detached: Mutex<Vec<JoinHandle<()>>>,
    cleanups: Mutex<Vec<Box<dyn FnOnce() + Send>>>,
}

impl ThreadGroup {
    /// Returns the calling thread's group. A thread outside any member has a group of its own.
    pub(crate) fn current() -> Arc<Self> {
        let current = CURRENT.try_with(|current| Arc::clone(&current.borrow()));
        current.unwrap_or_default()
    }

    /// Makes the calling thread part of this group.
    pub(crate) fn enter(self: &Arc<Self>) {
        CURRENT.set(Arc::clone(self));
    }

    pub(crate) fn failure(&self) -> Option<&Failure> {
        self.failure.get()
    }

    pub(crate) async fn failed(&self) -> &Failure {
        self.failure.wait().await
    }

    /// Runs `body`, and fails the group if it panics.
    pub(crate) fn catch<T>(&self, body: impl FnOnce() -> T) -> Option<T> {
        let result = catch_unwind(AssertUnwindSafe(body));
        result.map_err(|panic| self.record_panic(&*panic)).ok()
    }

    /// Registers a way to stop a thread, for a member that never reaches its orderly shutdown.
    pub(super) fn on_release(&self, cleanup: impl FnOnce() + Send + 'static) {
        lock(&self.cleanups).push(Box::new(cleanup));
    }

    /// Stops and joins the remaining threads, whose handles must have been dropped. Returns the
    /// names of those that are still running after `timeout`, such as on a hung mount.
    pub(crate) fn release(&self, timeout: Duration) -> Vec<String> {
        let cleanups = std::mem::take(&mut *lock(&self.cleanups));
        cleanups.into_iter().for_each(|cleanup| cleanup());
        let deadline = Instant::now() + timeout;
        loop {
            self.join_finished();
            let running = lock(&self.detached);
            if running.is_empty() || Instant::now() >= deadline {
                return running.iter().map(|it| name_of(it.thread())).collect();
            }
            drop(running);
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn join_finished(&self) {
        let finished: Vec<_> = lock(&self.detached)
            .extract_if(.., |thread| thread.is_finished())
            .collect();
        for thread in finished {
            // A panic has already been recorded.
            let _ = thread.join();
        }
    }

    fn record_panic(&self, panic: &(dyn Any + Send)) {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
        let _ = self.failure.set(Failure::Panic {
            thread: name_of(&thread::current()),
            message: message.unwrap_or("no message").to_owned(),
        });
    }
}

/// The handle of a running thread. Dropping it leaves the join to [`ThreadGroup::release`].
#[derive(Debug)]
pub(crate) struct Thread(Option<JoinHandle<()>>);

impl Thread {
    pub(super) fn start(
        name: &str,
        stack_bytes: usize,
        body: impl FnOnce() + Send + 'static,
    ) -> io::Result<Self> {
        let (group, span) = (ThreadGroup::current(), Span::current());
        // Short-lived threads must not accumulate.
        group.join_finished();
        let builder = thread::Builder::new().name(name.to_owned());
        let thread = builder.stack_size(stack_bytes).spawn(move || {
            group.enter();
            span.in_scope(|| group.catch(body));
        })?;
        Ok(Self(Some(thread)))
    }

    /// Waits for the thread to exit. This blocks the runtime, which is acceptable during shutdown.
    pub(crate) async fn join(self) {
        self.join_blocking();
    }

    pub(crate) fn join_blocking(mut self) {
        // A panic has already been recorded.
        let _ = self.0.take().map(JoinHandle::join);
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        lock(&ThreadGroup::current().detached).extend(self.0.take());
    }
}

/// Fails the calling thread's member, because the state of its WAL on disk is unknown.
pub(crate) fn fail(error: WalError) {
    let _ = ThreadGroup::current().failure.set(Failure::Wal(error));
}

/// Returns whether the calling thread's member has failed.
pub(crate) fn has_failed() -> bool {
    ThreadGroup::current().failure().is_some()
}

/// Fails the member if `task` panics. Tokio would end only the task, and the member would still
/// look alive.
pub(crate) fn guarded<F: Future>(task: F) -> impl Future<Output = F::Output> {
    AssertUnwindSafe(task).catch_unwind().map(|result| {
        result.unwrap_or_else(|panic| {
            ThreadGroup::current().record_panic(&*panic);
            resume_unwind(panic)
        })
    })
}

fn name_of(thread: &thread::Thread) -> String {
    thread.name().unwrap_or("unnamed").to_owned()
}
