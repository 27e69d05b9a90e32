//! `cargo sim-threads`: explores the thread interleavings of a member and of the server's queues.
//! The exit code is 0 on success, 1 if a seed fails and 2 for invalid usage.

mod cli;
mod handoffs;
mod member;
mod report;

// Source files of the server, which are compiled here against the simulated `sync` module.
#[path = "../../../../../server/src/event_loop/mailbox.rs"]
#[expect(dead_code, reason = "the server uses these items")]
mod mailbox;
#[path = "../../../../../server/src/host/queue.rs"]
#[expect(unreachable_pub, dead_code, reason = "the server exports these items")]
mod queue;
#[path = "../../../../../server/src/event_loop/watches.rs"]
#[expect(
    dead_code,
    reason = "metrics and rejections do not involve other threads"
)]
mod watches;

// The simulator's reference model. Depending on the whole simulator would double the build time,
// because it would be compiled again for this build of the core.
#[path = "../../../../src/oracle/model/mod.rs"]
#[expect(unreachable_pub, unused, reason = "the simulator exports these items")]
mod model;

// Replacements for the modules that those files import.
mod host {
    pub(crate) use crate::{clock, sync};
}

mod sync {
    pub(crate) use quorate_sim_threads::sync::*;
}

mod clock {
    use quorate_core::primitives::types::Time;

    /// A clock that never advances, because a timer would hide a lost wakeup.
    #[derive(Debug)]
    pub(crate) struct Clock;

    impl Clock {
        pub(crate) fn now(&self) -> Time {
            Time(0)
        }
    }
}

mod state {
    use std::sync::atomic::AtomicU64;

    #[derive(Debug, Default)]
    pub(crate) struct WatchGauges {
        pub(crate) streams: AtomicU64,
        pub(crate) watchers: AtomicU64,
        pub(crate) behind: AtomicU64,
        pub(crate) lag: AtomicU64,
        pub(crate) pending: AtomicU64,
    }
}

fn main() -> std::process::ExitCode {
    cli::main()
}
