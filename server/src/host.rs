//! What the operating system gives a member: threads, entropy, and an end.
//!
//! ```text
//!   a worker       takes all that waits in its queue, works, and parks until there is more or its deadline comes
//!   a loop of IO   runs on a single-threaded runtime of its own
//! ```
//!
//! What a thread does is written once, as a [`Worker`] or as a future; how it waits is here. In a member's process
//! these are threads that park on a condition variable or in the runtime. Under madsim they are tasks, so that the
//! same work runs in simulated time.

#[cfg(not(madsim))]
pub(crate) use self::real::{
    MaybeSend, Runtime, Thread, entropy, exit, start_background, start_worker,
};
#[cfg(madsim)]
pub(crate) use self::simulated::{
    MaybeSend, Runtime, Thread, entropy, exit, start_background, start_worker,
};

use std::time::Instant;

use quorate_core::disk::Disk;

use crate::priority::ThreadPriority;

const DEFAULT_STACK_BYTES: usize = 2 << 20;

/// For threads that may apply entries. That is recursive, and an etcd may have let in transactions 4,998 deep. Untouched
/// pages cost no memory.
pub(crate) const APPLY_STACK_BYTES: usize = 64 << 20;

/// What a thread with a queue does.
pub(crate) trait Worker: MaybeSend + 'static {
    /// What waits in its queue.
    type Item: Send + 'static;

    /// Its priority where processors are short.
    #[cfg_attr(
        madsim,
        expect(dead_code, reason = "all tasks of a simulated member share one thread")
    )]
    const PRIORITY: ThreadPriority = ThreadPriority::Usual;

    /// The size of its thread's stack; the usual one is that of Rust's threads.
    #[cfg_attr(
        madsim,
        expect(dead_code, reason = "all tasks of a simulated member share one thread")
    )]
    const STACK_BYTES: usize = DEFAULT_STACK_BYTES;

    /// Its thread runs.
    fn on_start(&self) {}

    /// When it works although nothing has arrived.
    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// Whether a batch is done so soon that who brings it may stand in, instead of waking this thread.
    #[cfg_attr(
        madsim,
        expect(dead_code, reason = "all tasks of a simulated member share one thread")
    )]
    fn can_run_inline(&self, _batch: &[Self::Item]) -> bool {
        false
    }

    /// Works off everything that has arrived; `batch` is empty when the deadline has come.
    fn work(&mut self, batch: &mut Vec<Self::Item>);

    /// The queue was closed and is empty.
    fn on_close(self);
}

/// A disk that the threads of a member share.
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

    /// Tasks that a runtime runs before it looks whether other connections have something to say. Its own choice, 61,
    /// is many milliseconds where clients are busy; a look costs less than a microsecond.
    const EVENT_INTERVAL: u32 = 8;

    /// Every so many tasks, one that another thread has woken goes first: the tick, which carries the answers of the node.
    const GLOBAL_QUEUE_INTERVAL: u32 = 2;

    /// What may go to another thread.
    pub(crate) trait MaybeSend: Send {}

    impl<T: Send> MaybeSend for T {}

    /// A thread that was started.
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

        /// Waits for its end. This blocks: at that point there is nothing else left to do.
        pub(crate) async fn join(self) {
            if self.0.join().is_err() {
                warn!("a thread exited with a panic");
            }
        }
    }

    /// Starts a thread for one piece of work beside everything else.
    pub(crate) fn start_background(
        name: &str,
        body: impl FnOnce() + Send + 'static,
    ) -> io::Result<Thread> {
        Thread::start(name, DEFAULT_STACK_BYTES, move || {
            ThreadPriority::Background.set_for_current_thread();
            body();
        })
    }

    /// Starts a thread that works off a queue until it is closed.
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

    /// A single-threaded runtime before its thread runs.
    pub(crate) struct Runtime {
        runtime: tokio::runtime::Runtime,
        stack_bytes: usize,
    }

    impl Runtime {
        /// One that nothing runs on yet.
        pub(crate) fn new() -> io::Result<Self> {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder
                .enable_all()
                .event_interval(EVENT_INTERVAL)
                .global_queue_interval(GLOBAL_QUEUE_INTERVAL)
                .on_thread_start(|| ThreadPriority::Background.set_for_current_thread());
            Ok(Self {
                runtime: builder.build()?,
                stack_bytes: DEFAULT_STACK_BYTES,
            })
        }

        /// The same, whose thread will have a stack of this size.
        pub(crate) fn with_stack(self, stack_bytes: usize) -> Self {
            Self {
                stack_bytes,
                ..self
            }
        }

        /// For tasks to be run on it.
        pub(crate) fn handle(&self) -> tokio::runtime::Handle {
            self.runtime.handle().clone()
        }

        /// Starts its thread, which ends with the future.
        pub(crate) fn start<F: Future<Output = ()>>(
            self,
            name: &str,
            priority: ThreadPriority,
            body: impl FnOnce() -> F + Send + 'static,
        ) -> io::Result<Thread> {
            Thread::start(name, self.stack_bytes, move || {
                priority.set_for_current_thread();
                self.runtime.block_on(async {
                    tokio::spawn(collect_when_idle());
                    body().await;
                });
            })
        }
    }

    /// Random bits from the operating system.
    pub(crate) fn entropy() -> u64 {
        rand::random()
    }

    /// Ends the process.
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

    /// Anything: there is one thread.
    pub(crate) trait MaybeSend {}

    impl<T> MaybeSend for T {}

    /// A task in place of a thread.
    #[derive(Debug)]
    pub(crate) struct Thread(JoinHandle<()>);

    impl Thread {
        /// Waits for its end.
        pub(crate) async fn join(self) {
            // One that was killed with its machine is not waited for.
            let _ = self.0.await;
        }
    }

    /// Starts a task that works off a queue until it is closed.
    pub(crate) fn start_worker<W: Worker>(
        name: &str,
        queue: Arc<Queue<W::Item>>,
        mut worker: W,
    ) -> io::Result<Thread> {
        let name = name.to_owned();
        let task = tokio::task::spawn_local(async move {
            worker.on_start();
            let mut batch = Vec::new();
            while queue.arrive(&mut batch, worker.deadline()).await {
                if !batch.is_empty() {
                    crate::director::work_takes_time(&name).await;
                }
                worker.work(&mut batch);
            }
            worker.on_close();
        });
        Ok(Thread(task))
    }

    /// Starts a task for one piece of work.
    pub(crate) fn start_background(
        _name: &str,
        body: impl FnOnce() + 'static,
    ) -> io::Result<Thread> {
        Ok(Thread(tokio::task::spawn_local(async move { body() })))
    }

    /// The place of a thread's runtime among the tasks.
    pub(crate) struct Runtime;

    impl Runtime {
        /// There is always room.
        pub(crate) fn new() -> io::Result<Self> {
            Ok(Self)
        }

        /// Tasks have no stack of their own.
        pub(crate) fn with_stack(self, _stack_bytes: usize) -> Self {
            self
        }

        /// The runtime of the simulated machine.
        pub(crate) fn handle(&self) -> tokio::runtime::Handle {
            tokio::runtime::Handle::current()
        }

        /// Starts its task, which ends with the future.
        pub(crate) fn start<F: Future<Output = ()> + 'static>(
            self,
            _name: &str,
            _rank: ThreadPriority,
            body: impl FnOnce() -> F + 'static,
        ) -> io::Result<Thread> {
            Ok(Thread(tokio::task::spawn_local(
                async move { body().await },
            )))
        }
    }

    /// Random bits of the seed.
    pub(crate) fn entropy() -> u64 {
        use tokio::madsim::rand::RngCore as _;
        tokio::madsim::rand::thread_rng().next_u64()
    }

    /// Ends the simulated process: the machine's supervisor starts it again.
    pub(crate) fn exit(code: i32) -> ! {
        panic!("{}{code}", crate::director::EXITED)
    }
}
