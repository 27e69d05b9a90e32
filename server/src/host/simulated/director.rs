//! Hooks that let the simulator control and observe members under madsim.

use std::cell::RefCell;
use std::pin::Pin;
use std::time::Duration;

use quorate_core::machine::node::{LogContents, Status};
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Input, Output, Write};

/// A simulated process exits by panicking. The panic message is this prefix followed by the exit
/// code.
pub const EXITED: &str = "the simulated process exits with code ";

/// The code of a simulated thread.
pub type ThreadBody = Pin<Box<dyn Future<Output = ()>>>;

/// Returns how much of each limited resource a member is using on behalf of its clients.
pub type UsageProbe = Box<dyn Fn() -> Vec<(&'static str, u64)>>;

/// The simulator's hooks, shared by all simulated members.
pub trait Director {
    /// Returns the simulated time that the named worker thread takes to process one batch from its
    /// queue. Thread names include `consensus`, `log` (the WAL writer) and `checkpoints`.
    fn work_time(&mut self, thread: &str) -> Duration;

    /// Called just before a member appends `write` to its WAL. No part of `write` is durable yet.
    fn on_write(&mut self, member: MemberId, write: &Write);

    /// Returns the task that runs a thread which uses the disk, so that its operations can block.
    fn thread(&mut self, body: ThreadBody) -> ThreadBody {
        body
    }

    /// Called when a member has started its threads.
    fn on_start(&mut self, _usage: UsageProbe) {}

    /// Called when a member reports that it is ready for clients, and when it starts to shut down.
    fn on_readiness(&mut self, _is_ready: bool) {}

    /// Returns the memory limit of a member that cannot evict `pinned_bytes` of its data.
    fn memory_limit(&mut self, _pinned_bytes: u64) -> Option<u64> {
        None
    }

    /// Called when a starting member has read its WAL.
    fn on_recovery(&mut self, _member: MemberId, _log: &LogContents) {}

    /// Called just before a member's node handles an input.
    fn on_input(&mut self, _input: &Input) {}

    /// Called after a node has handled a batch of inputs, before any output takes effect.
    fn on_step(&mut self, _member: MemberId, _status: Status, _outputs: &[Output]) {}

    /// Returns the latency of a request to the backup target, and whether the request fails.
    fn backup_request(&mut self) -> (Duration, bool) {
        (Duration::ZERO, false)
    }
}

thread_local! {
    static DIRECTOR: RefCell<Option<Box<dyn Director>>> = const { RefCell::new(None) };
}

/// Installs `director`, the simulator's hooks for controlling and observing members. The hooks
/// apply to all members that are simulated on this thread.
pub fn direct(director: Box<dyn Director>) {
    DIRECTOR.set(Some(director));
}

/// Sleeps for the simulated time that the named worker thread takes to process one batch from its
/// queue.
pub(crate) async fn simulate_work_time(thread: &str) {
    match with(|director| director.work_time(thread)) {
        Some(time) if !time.is_zero() => tokio::time::sleep(time).await,
        _ => {}
    }
}

/// Calls one of the simulator's hooks, if they are installed.
pub(crate) fn with<T>(call: impl FnOnce(&mut dyn Director) -> T) -> Option<T> {
    DIRECTOR.with_borrow_mut(|director| Some(call(director.as_deref_mut()?)))
}

/// Starts a task that may block in disk operations.
pub(crate) fn spawn_thread(
    body: impl Future<Output = ()> + 'static,
) -> tokio::task::JoinHandle<()> {
    let body: ThreadBody = Box::pin(body);
    tokio::task::spawn_local(DIRECTOR.with_borrow_mut(|director| match director {
        Some(director) => director.thread(body),
        None => body,
    }))
}
