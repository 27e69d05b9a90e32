//! The host of a simulated member: a madsim machine, whose threads are tasks.

pub(crate) mod backup;
pub(crate) mod director;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::machine::replica::Opened;
use quorate_core::primitives::disk::Disk;
use quorate_net::rt::Stream;
pub(crate) use tokio::spawn as spawn_blocking;
use tokio::task::JoinHandle;

pub(crate) use self::backup::{BackupTarget, Upload};
use self::director::{simulate_work_time, spawn_thread};
use super::priority::ThreadPriority;
use super::queue::Queue;
use super::{Worker, next_batch};

pub(crate) const MEASURES_PROCESS: bool = false;

/// Returns the memory limit that the simulator sets for a member that cannot evict `pinned_bytes`.
pub(crate) fn simulated_memory_limit(pinned_bytes: u64) -> Option<u64> {
    director::with(|it| it.memory_limit(pinned_bytes))?
}

/// Replaces `Send` in simulation builds. Every type implements this trait, because a
/// simulation runs on a single thread.
pub(crate) trait MaybeSend {}

impl<T> MaybeSend for T {}

/// A task that simulates a thread.
#[derive(Debug)]
pub(crate) struct Thread(JoinHandle<()>);

impl Thread {
    /// Waits for the task to finish.
    pub(crate) async fn join(self) {
        // The join fails if the task was killed along with its simulated machine.
        let _ = self.0.await;
    }
}

/// Fails, because `body` may block on other threads, which a task cannot do. The caller then does
/// the work itself, as in a process that has run out of threads.
pub(crate) fn start_thread(_name: &str, _body: impl FnOnce()) -> io::Result<Thread> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The handle of a task that repeats a step. Dropping it stops the task.
pub(crate) struct Periodic(JoinHandle<()>);

impl Drop for Periodic {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Starts a task that calls `step` after `delay`, and again after each delay that `step` returns.
pub(crate) fn start_periodic(
    _name: &str,
    _priority: ThreadPriority,
    mut delay: Duration,
    mut step: impl FnMut() -> Duration + 'static,
) -> io::Result<Periodic> {
    Ok(Periodic(tokio::task::spawn_local(async move {
        loop {
            tokio::time::sleep(delay).await;
            delay = step();
        }
    })))
}

/// Starts a task that feeds `worker` from `queue` until the queue is closed.
pub(crate) fn start_worker<W: Worker>(
    name: &str,
    queue: Arc<Queue<W::Item>>,
    mut worker: W,
) -> io::Result<Thread> {
    let name = name.to_owned();
    let task = spawn_thread(async move {
        worker.on_start();
        let mut batch = Vec::new();
        while next_batch(
            &queue,
            &mut batch,
            worker.deadline(),
            worker.items_awaited(),
        )
        .await
        {
            if !batch.is_empty() {
                simulate_work_time(&name).await;
            }
            worker.work(&mut batch);
        }
        worker.on_close();
    });
    Ok(Thread(task))
}

/// Like [`start_worker`], but waits for the task.
pub(crate) async fn run_worker<W: Worker>(name: &str, queue: Arc<Queue<W::Item>>, worker: W) {
    if let Ok(thread) = start_worker(name, queue, worker) {
        thread.join().await;
    }
}

/// Runs `body` in a new task.
pub(crate) fn start_background(_name: &str, body: impl FnOnce() + 'static) -> io::Result<Thread> {
    Ok(Thread(spawn_thread(async move { body() })))
}

/// A placeholder for a per-thread runtime. Under madsim, all tasks of a simulated machine share
/// one runtime.
pub(crate) struct Runtime;

impl Runtime {
    /// Never fails. The signature matches the real implementation.
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self)
    }

    /// Does nothing, because a task has no stack of its own.
    pub(crate) fn with_stack(self, _bytes: usize) -> Self {
        self
    }

    /// Returns the runtime of the simulated machine.
    pub(crate) fn handle(&self) -> tokio::runtime::Handle {
        tokio::runtime::Handle::current()
    }

    /// Starts a task that runs the future returned by `body`.
    pub(crate) fn start<F: Future<Output = ()> + 'static>(
        self,
        _name: &str,
        _priority: ThreadPriority,
        body: impl FnOnce() -> F + 'static,
    ) -> io::Result<Thread> {
        Ok(Thread(tokio::task::spawn_local(
            async move { body().await },
        )))
    }
}

/// Returns random bits derived from the simulation's seed.
pub(crate) fn entropy() -> u64 {
    use tokio::madsim::rand::RngCore as _;
    tokio::madsim::rand::thread_rng().next_u64()
}

/// Exits the simulated process by panicking. The simulator then restarts it.
pub(crate) fn exit(code: i32) -> ! {
    panic!("{}{code}", director::EXITED)
}

/// Exits the simulated process, because the state of its WAL on disk is unknown.
pub(crate) fn fail(error: quorate_core::files::wal::WalError) {
    tracing::error!(%error, "cannot write the WAL; exiting");
    exit(1);
}

/// Returns `task`, because any panic already ends the simulated process.
pub(crate) fn guarded<F: Future>(task: F) -> F {
    task
}

pub(crate) fn available_descriptors() -> usize {
    1 << 20
}

pub(crate) fn file_bytes(_: &Path) -> u64 {
    0
}

/// Returns only a message that has already arrived, because a simulated thread cannot block.
pub(crate) fn receive<T>(channel: &std::sync::mpsc::Receiver<T>) -> Option<T> {
    channel.try_recv().ok()
}

/// Lets the simulation's seed decide.
pub(crate) fn has_space(_measure: impl FnOnce() -> bool) -> bool {
    entropy().is_multiple_of(2)
}

/// Does nothing, because the simulator decides when a silent connection fails.
pub(crate) fn set_user_timeout(_: &Stream, _: Option<Duration>) -> Option<Duration> {
    None
}

/// Returns `None`, because a simulated socket does not report its send queue.
pub(crate) fn backlog_refused_for(_: &Stream, _: usize) -> Option<Duration> {
    None
}

/// Shows the simulator what a starting member has read from its WAL.
pub(crate) fn on_recovery<D: Disk>(opened: &Opened<D>) {
    if let Opened::Begun(found) | Opened::Ready(found) = opened {
        director::with(|it| it.on_recovery(found.replica.metadata().member, &found.log));
    }
}
