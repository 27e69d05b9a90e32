//! Platform abstraction for threads, entropy and process exit, with real and madsim
//! implementations.
//!
//! A member has two kinds of threads:
//!
//! - A [`Worker`] drains its queue, processes the batch, and parks until more items arrive or its
//!   deadline passes.
//! - An event loop runs a future on its own single-threaded runtime.
//!
//! In a real process these are OS threads. Under madsim they are tasks, so the same code runs in
//! simulated time.

#[cfg(not(madsim))]
pub(crate) use self::real::*;
#[cfg(madsim)]
pub(crate) use self::simulated::*;

use std::time::Instant;

use quorate_core::disk::Disk;

use crate::priority::ThreadPriority;

const DEFAULT_STACK_BYTES: usize = 2 << 20;

/// The logic of a thread that processes batches from a [`Queue`](crate::queue::Queue).
#[cfg_attr(madsim, expect(dead_code, reason = "simulated workers share a thread"))]
pub(crate) trait Worker: MaybeSend + 'static {
    /// The type of the queued items.
    type Item: Send + 'static;

    /// The scheduling priority of the worker's thread.
    const PRIORITY: ThreadPriority = ThreadPriority::Normal;

    /// The stack size of the worker's thread. The default is the same as Rust's.
    const STACK_BYTES: usize = DEFAULT_STACK_BYTES;

    /// Called once on the worker's thread, before the first batch.
    fn on_start(&self) {}

    /// Returns the time at which `work` must be called even if no item has arrived, or `None` if
    /// there is no such deadline.
    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// Returns whether `batch` is cheap enough to process inline. If so, the submitting thread is
    /// allowed to call `work` directly, instead of waking the worker's thread.
    fn can_run_inline(&self, _batch: &[Self::Item]) -> bool {
        false
    }

    /// Processes and drains `batch`, which is empty if the worker was woken by its deadline.
    fn work(&mut self, batch: &mut Vec<Self::Item>);

    /// Called once after the queue has been closed and drained.
    fn on_close(self);
}

/// A disk handle that can be cloned and shared between the member's threads.
pub(crate) trait SharedDisk: Disk<File: MaybeSend> + Clone + MaybeSend + 'static {}

impl<D: Disk<File: MaybeSend> + Clone + MaybeSend + 'static> SharedDisk for D {}

#[cfg(not(madsim))]
mod real {
    use std::io;
    use std::sync::Arc;
    use std::thread::JoinHandle;
    use std::time::Instant;

    use tracing::warn;

    use super::{DEFAULT_STACK_BYTES, Worker};
    use crate::allocator::{IdleCollector, collect_when_idle};
    use crate::priority::ThreadPriority;
    use crate::queue::{InlineWorker, Queue};

    /// The number of tasks that a runtime polls between checks for IO events. With Tokio's default
    /// of 61, many milliseconds can pass between two checks under load. Frequent checks are cheap,
    /// because each takes less than a microsecond.
    const EVENT_INTERVAL: u32 = 8;

    /// The number of task polls between checks of Tokio's global queue, which holds the tasks that
    /// other threads have woken. In practice, the task in that queue is `EventLoop::tick_forever`,
    /// which delivers the consensus thread's replies.
    const GLOBAL_QUEUE_INTERVAL: u32 = 2;

    /// A trait bound that is equivalent to `Send` in normal builds. Builds for the madsim simulator
    /// use a different definition, which every type satisfies.
    pub(crate) trait MaybeSend: Send {}

    impl<T: Send> MaybeSend for T {}

    /// The handle of a running thread.
    #[derive(Debug)]
    pub(crate) struct Thread(JoinHandle<()>);

    impl Thread {
        fn start(
            name: &str,
            stack_bytes: usize,
            body: impl FnOnce() + Send + 'static,
        ) -> io::Result<Self> {
            let builder = std::thread::Builder::new().name(name.to_owned());
            builder.stack_size(stack_bytes).spawn(body).map(Self)
        }

        /// Waits for the thread to exit. This blocks the runtime, which is acceptable during
        /// shutdown.
        pub(crate) async fn join(self) {
            if self.0.join().is_err() {
                warn!("a thread exited with a panic");
            }
        }
    }

    /// Runs `body` on a new thread with background priority.
    pub(crate) fn start_background(
        name: &str,
        body: impl FnOnce() + Send + 'static,
    ) -> io::Result<Thread> {
        Thread::start(name, DEFAULT_STACK_BYTES, move || {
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
        Thread::start(name, W::STACK_BYTES, move || {
            W::PRIORITY.set_for_current_thread();
            worker.on_start();
            let mut worker: Box<dyn InlineWorker<W::Item>> = Box::new(worker);
            let (mut batch, mut collector) = (Vec::new(), IdleCollector::new());
            loop {
                let is_open;
                (worker, is_open) = queue.take_or_park(&mut batch, worker, collector.next_check());
                if !is_open {
                    return worker.on_close();
                }
                let is_idle = batch.is_empty();
                if !is_idle || worker.deadline().is_some_and(|it| it <= Instant::now()) {
                    worker.work(&mut batch);
                }
                if is_idle {
                    collector.collect_if_idle();
                }
            }
        })
    }

    impl<W: Worker> InlineWorker<W::Item> for W {
        fn can_run_inline(&self, batch: &[W::Item]) -> bool {
            Worker::can_run_inline(self, batch)
        }

        fn work(&mut self, batch: &mut Vec<W::Item>) {
            Worker::work(self, batch);
        }

        fn deadline(&self) -> Option<Instant> {
            Worker::deadline(self)
        }

        fn on_close(self: Box<Self>) {
            Worker::on_close(*self);
        }
    }

    /// A single-threaded runtime whose thread has not been started yet.
    pub(crate) struct Runtime(tokio::runtime::Runtime);

    impl Runtime {
        pub(crate) fn new() -> io::Result<Self> {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder
                .enable_all()
                .event_interval(EVENT_INTERVAL)
                .global_queue_interval(GLOBAL_QUEUE_INTERVAL)
                .on_thread_start(|| ThreadPriority::Background.set_for_current_thread());
            builder.build().map(Self)
        }

        /// Returns a handle for spawning tasks on the runtime.
        pub(crate) fn handle(&self) -> tokio::runtime::Handle {
            self.0.handle().clone()
        }

        /// Starts the runtime's thread, which exits when the future returned by `body` completes.
        pub(crate) fn start<F: Future<Output = ()>>(
            self,
            name: &str,
            priority: ThreadPriority,
            body: impl FnOnce() -> F + Send + 'static,
        ) -> io::Result<Thread> {
            Thread::start(name, DEFAULT_STACK_BYTES, move || {
                priority.set_for_current_thread();
                self.0.block_on(async {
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

    /// Flushes the log output and exits the process.
    pub(crate) fn exit(code: i32) -> ! {
        quorate_daemon::log::flush();
        std::process::exit(code)
    }
}

#[cfg(madsim)]
mod simulated {
    use std::io;
    use std::sync::Arc;

    use tokio::task::JoinHandle;

    use super::Worker;
    use crate::priority::ThreadPriority;
    use crate::queue::Queue;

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

    /// Starts a task that feeds `worker` from `queue` until the queue is closed.
    pub(crate) fn start_worker<W: Worker>(
        name: &str,
        queue: Arc<Queue<W::Item>>,
        mut worker: W,
    ) -> io::Result<Thread> {
        let name = name.to_owned();
        let task = tokio::task::spawn_local(async move {
            worker.on_start();
            let mut batch = Vec::new();
            while queue.take_async(&mut batch, worker.deadline()).await {
                if !batch.is_empty() {
                    crate::director::simulate_work_time(&name).await;
                }
                worker.work(&mut batch);
            }
            worker.on_close();
        });
        Ok(Thread(task))
    }

    /// Runs `body` in a new task.
    pub(crate) fn start_background(
        _name: &str,
        body: impl FnOnce() + 'static,
    ) -> io::Result<Thread> {
        Ok(Thread(tokio::task::spawn_local(async move { body() })))
    }

    /// A placeholder for a per-thread runtime. Under madsim, all tasks of a simulated machine share
    /// one runtime.
    pub(crate) struct Runtime;

    impl Runtime {
        /// Never fails. The signature matches the real implementation.
        pub(crate) fn new() -> io::Result<Self> {
            Ok(Self)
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
        panic!("{}{code}", crate::director::EXITED)
    }
}
