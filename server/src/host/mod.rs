//! Everything that a member needs from its host: threads, clocks, entropy, memory and system calls.
//! `real` and `simulated` have the same interface, and a build contains only one of them.
//! A member starts all its threads here, so that it can join them when it stops.
//!
//! A member has two kinds of threads:
//!
//! - A [`Worker`] drains its queue, processes the batch, and parks until more items arrive or its
//!   deadline passes.
//! - An event loop runs tasks on its own single-threaded runtime. A worker can be one of them.
//!
//! In a real process these are OS threads. Under madsim they are tasks, so the same code runs in
//! simulated time.

pub(crate) mod allocator;
pub mod clock;
#[cfg(not(madsim))]
mod group;
pub(crate) mod platform;
pub(crate) mod priority;
pub(crate) mod process;
pub mod queue;
#[cfg(not(madsim))]
mod real;
#[cfg(madsim)]
mod simulated;
pub(crate) mod sync;
#[expect(unsafe_code, reason = "wraps system calls and C functions")]
pub mod sys;
#[cfg(test)]
mod tests;

#[cfg(not(madsim))]
pub(crate) use self::group::*;
#[cfg(not(madsim))]
pub(crate) use self::real::*;
#[cfg(madsim)]
pub(crate) use self::simulated::*;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use quorate_core::primitives::disk::Disk;

use self::priority::ThreadPriority;
use self::queue::Queue;

/// The logic of a thread that processes batches from a [`Queue`].
pub(crate) trait Worker: MaybeSend + 'static {
    /// The type of the queued items.
    type Item: Send + 'static;

    /// The scheduling priority of the worker's thread.
    const PRIORITY: ThreadPriority = ThreadPriority::Normal;

    /// Called once on the worker's thread, before the first batch.
    fn on_start(&self) {}

    /// Returns the time at which `work` must be called even if no item has arrived, or `None` if
    /// there is no such deadline.
    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// Returns how many items the worker awaits until its deadline. Fewer do not wake it, if they
    /// come from [`Queue::append_deferrable`].
    fn items_awaited(&self) -> usize {
        0
    }

    /// Processes and drains `batch`, which is empty if the worker was woken by its deadline.
    fn work(&mut self, batch: &mut Vec<Self::Item>);

    /// Called once after the queue has been closed and drained.
    fn on_close(self);
}

/// A disk handle that can be cloned and shared between the member's threads.
pub(crate) trait SharedDisk: Disk<File: MaybeSend> + Clone + MaybeSend + 'static {}

impl<D: Disk<File: MaybeSend> + Clone + MaybeSend + 'static> SharedDisk for D {}

/// Spawns a task on the current runtime. A panic in the task fails the member.
#[track_caller]
pub(crate) fn spawn<F>(task: F) -> tokio::task::JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(guarded(task))
}

/// Like [`Queue::take`], for a worker that is a task.
async fn next_batch<T>(
    queue: &Queue<T>,
    batch: &mut Vec<T>,
    deadline: Option<Instant>,
    awaited: usize,
) -> bool {
    let Some(deadline) = deadline else {
        return queue.take_async(batch).await;
    };
    tokio::select! {
        biased;
        is_open = queue.take_awaited(batch, awaited) => is_open,
        () = tokio::time::sleep_until(deadline.into()) => {
            queue.take_now(batch);
            true
        }
    }
}

/// Locks a mutex and ignores poisoning, for data that stays usable after a partial update.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
