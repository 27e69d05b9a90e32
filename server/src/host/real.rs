//! The host of a real member: the operating system.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

pub(crate) use quorate_backup::{BackupTarget, Upload};
use quorate_core::machine::replica::Opened;
use quorate_core::primitives::disk::Disk;
use quorate_daemon::open_files;
use quorate_net::rt::Stream;
use tokio::task::JoinHandle;

use super::allocator::{IdleCollector, collect_when_idle};
use super::priority::ThreadPriority;
use super::queue::Queue;
use super::{Thread, ThreadGroup, Worker, next_batch, spawn};

/// The same as Rust's.
const DEFAULT_STACK_BYTES: usize = 2 << 20;

/// The number of tasks that a runtime polls between checks for IO events. With Tokio's default
/// of 61, many milliseconds can pass between two checks under load. Frequent checks are cheap,
/// because each takes less than a microsecond.
const EVENT_INTERVAL: u32 = 8;

/// The number of task polls between checks of Tokio's global queue, which holds the tasks that
/// other threads have woken. In practice, the task in that queue is `EventLoop::tick_forever`,
/// which delivers the consensus thread's replies.
const GLOBAL_QUEUE_INTERVAL: u32 = 2;

/// Whether measurements of the process, such as its memory, describe this member.
pub(crate) const MEASURES_PROCESS: bool = true;

/// Returns `None`, because only the kernel limits the memory of a real member.
pub(crate) fn simulated_memory_limit(_pinned_bytes: u64) -> Option<u64> {
    None
}

/// A trait bound that is equivalent to `Send` in normal builds. Builds for the madsim simulator
/// use a different definition, which every type satisfies.
pub(crate) trait MaybeSend: Send {}

impl<T: Send> MaybeSend for T {}

/// Runs `body` on a new thread.
pub(crate) fn start_thread(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<Thread> {
    Thread::start(name, DEFAULT_STACK_BYTES, body)
}

/// The handle of a thread that repeats a step. Dropping it stops the thread.
#[must_use]
pub(crate) struct Periodic {
    _stop: Sender<()>,
}

/// Starts a thread that calls `step` after `delay`, and again after each delay that `step` returns.
pub(crate) fn start_periodic(
    name: &str,
    priority: ThreadPriority,
    mut delay: Duration,
    mut step: impl FnMut() -> Duration + Send + 'static,
) -> io::Result<Periodic> {
    let (_stop, stopped) = channel();
    start_thread(name, move || {
        priority.set_for_current_thread();
        while stopped.recv_timeout(delay) == Err(RecvTimeoutError::Timeout) {
            delay = step();
        }
    })?;
    Ok(Periodic { _stop })
}

/// Runs `body` on a new thread with background priority.
pub(crate) fn start_background(
    name: &str,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<Thread> {
    start_thread(name, move || {
        ThreadPriority::Background.set_for_current_thread();
        body();
    })
}

/// Starts a thread that feeds `worker` from `queue` until the queue is closed.
pub(crate) fn start_worker<W: Worker>(
    name: &str,
    queue: Arc<Queue<W::Item>>,
    worker: W,
) -> io::Result<Thread> {
    let (group, to_close) = (ThreadGroup::current(), Arc::clone(&queue));
    group.on_release(move || to_close.close());
    start_thread(name, move || {
        W::PRIORITY.set_for_current_thread();
        worker.on_start();
        let mut worker = Fenced { worker, group };
        let (mut batch, mut collector) = (Vec::new(), IdleCollector::new());
        let mut next_check = None;
        loop {
            let until = worker.deadline().into_iter().chain(next_check).min();
            if !queue.take(&mut batch, until) {
                return worker.on_close();
            }
            if !batch.is_empty() || worker.is_due() {
                worker.work(&mut batch);
            }
            next_check = collector.collect_if_idle();
        }
    })
}

/// Like [`start_worker`], but runs `worker` as a task of the current runtime, until `queue` is
/// closed. Its deadlines are rounded up to a millisecond.
pub(crate) async fn run_worker<W: Worker>(_name: &str, queue: Arc<Queue<W::Item>>, worker: W) {
    worker.on_start();
    let group = ThreadGroup::current();
    let (mut worker, mut batch) = (Fenced { worker, group }, Vec::new());
    let task = spawn(async move {
        loop {
            let is_open = if queue.is_empty() && !worker.is_due() {
                let awaited = worker.worker.items_awaited();
                next_batch(&queue, &mut batch, worker.deadline(), awaited).await
            } else {
                // A busy worker must not keep the other tasks from their sockets.
                tokio::task::yield_now().await;
                queue.take(&mut batch, Some(Instant::now()))
            };
            if !is_open {
                return worker.on_close();
            }
            worker.work(&mut batch);
        }
    });
    // A panic has already been recorded.
    let _ = task.await;
}

/// A worker that does nothing once its member has failed. Every reply, Raft message and WAL write
/// comes from a worker, so the failure then looks like a crash to clients, peers and the disk.
struct Fenced<W> {
    worker: W,
    group: Arc<ThreadGroup>,
}

impl<W: Worker> Fenced<W> {
    fn is_live(&self) -> bool {
        self.group.failure().is_none()
    }

    fn work(&mut self, batch: &mut Vec<W::Item>) {
        if self.is_live() {
            self.group.catch(|| self.worker.work(batch));
        }
        if !self.is_live() {
            batch.clear();
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.is_live().then(|| self.worker.deadline()).flatten()
    }

    fn is_due(&self) -> bool {
        self.deadline().is_some_and(|it| it <= Instant::now())
    }

    fn on_close(self) {
        if self.is_live() {
            self.worker.on_close();
        }
    }
}

/// A single-threaded runtime whose thread has not been started yet.
pub(crate) struct Runtime {
    tokio: tokio::runtime::Runtime,
    stack_bytes: usize,
}

impl Runtime {
    pub(crate) fn new() -> io::Result<Self> {
        let group = ThreadGroup::current();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder
            .enable_all()
            .event_interval(EVENT_INTERVAL)
            .global_queue_interval(GLOBAL_QUEUE_INTERVAL)
            .on_thread_start(move || {
                group.enter();
                ThreadPriority::Background.set_for_current_thread();
            });
        Ok(Self {
            tokio: builder.build()?,
            stack_bytes: DEFAULT_STACK_BYTES,
        })
    }

    /// Sets the stack size of the runtime's thread.
    pub(crate) fn with_stack(self, stack_bytes: usize) -> Self {
        Self {
            stack_bytes,
            ..self
        }
    }

    /// Returns a handle for spawning tasks on the runtime.
    pub(crate) fn handle(&self) -> tokio::runtime::Handle {
        self.tokio.handle().clone()
    }

    /// Starts the runtime's thread, which exits when the future returned by `body` completes.
    pub(crate) fn start<F: Future<Output = ()>>(
        self,
        name: &str,
        priority: ThreadPriority,
        body: impl FnOnce() -> F + Send + 'static,
    ) -> io::Result<Thread> {
        Thread::start(name, self.stack_bytes, move || {
            priority.set_for_current_thread();
            self.tokio.block_on(async {
                tokio::spawn(collect_when_idle());
                body().await;
            });
        })
    }
}

/// Returns random bits seeded by the operating system.
pub(crate) fn entropy() -> u64 {
    rand::random()
}

/// Runs `task`, which may block its thread, on the blocking thread pool.
pub(crate) fn spawn_blocking<F>(task: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::task::spawn_blocking(move || tokio::runtime::Handle::current().block_on(task))
}

/// Blocks the thread until `channel` has a message. Returns `None` if its sender is gone.
pub(crate) fn receive<T>(channel: &std::sync::mpsc::Receiver<T>) -> Option<T> {
    channel.recv().ok()
}

/// Returns the number of file descriptors that the process can still open.
pub(crate) fn available_descriptors() -> usize {
    open_files::limit().saturating_sub(open_files::count())
}

/// Returns the size of a file, or zero if it is missing.
pub(crate) fn file_bytes(path: &Path) -> u64 {
    path.metadata().map_or(0, |file| file.len())
}

/// Returns whether the disk has enough space, according to `measure`.
pub(crate) fn has_space(measure: impl FnOnce() -> bool) -> bool {
    measure()
}

/// Sets `TCP_USER_TIMEOUT`, so that the kernel closes the connection if the client accepts no data
/// for `timeout`. `None` disables the timeout.
///
/// HTTP/2 keepalive pings cannot replace this option. Even after a ping has timed out, the
/// connection stays open until its buffered data has been written.
///
/// The server sets the option only while data is waiting to be sent. The reason is that the option
/// also affects TCP keepalive probes (see `quorate_net::rt::listen`). On an idle connection, it would delay
/// the detection of a dead client.
///
/// Returns the timeout if the platform lacks the option, so that the caller must enforce it.
pub(crate) fn set_user_timeout(stream: &Stream, timeout: Option<Duration>) -> Option<Duration> {
    crate::host::platform::set_user_timeout(stream, timeout)
}

/// If over `bytes` in the send queue are unacknowledged, returns how long the client has accepted
/// none of them.
pub(crate) fn backlog_refused_for(stream: &Stream, bytes: usize) -> Option<Duration> {
    crate::host::platform::backlog_refused_for(stream, bytes)
}

/// Does nothing. Only the simulator observes the result of recovery.
pub(crate) fn on_recovery<D: Disk>(_: &Opened<D>) {}
