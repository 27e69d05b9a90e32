//! Hooks that let the simulator control and observe members under madsim.

use std::cell::RefCell;
use std::time::Duration;

use quorate_core::boundary::Write;
use quorate_core::types::MemberId;

/// A simulated process exits by panicking. The panic message is this prefix followed by the exit
/// code.
pub const EXITED: &str = "the simulated process exits with code ";

/// The simulator's hooks, shared by all simulated members.
pub trait Director {
    /// Returns the simulated time that the named worker thread takes to process one batch from its
    /// queue. Thread names include `consensus`, `log` (the WAL writer) and `checkpoints`.
    fn work_time(&mut self, thread: &str) -> Duration;

    /// Called just before a member appends `write` to its WAL. No part of `write` is durable yet.
    fn on_write(&mut self, member: MemberId, write: &Write);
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
    let time = DIRECTOR.with_borrow_mut(|director| {
        let director = director.as_mut()?;
        Some(director.work_time(thread))
    });
    match time {
        Some(time) if !time.is_zero() => tokio::time::sleep(time).await,
        _ => {}
    }
}

/// Reports a WAL append to the simulator.
pub(crate) fn record_write(member: MemberId, write: &Write) {
    DIRECTOR.with_borrow_mut(|director| {
        if let Some(director) = director {
            director.on_write(member, write);
        }
    });
}
