//! Tracks the active faults of a run, as a queue of the actions that undo them.

use quorate_sim::random::Stream;
use tokio::time::Instant;

/// A scheduled action, which usually undoes a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    /// Stops a member, as one step of a rolling restart.
    Stop(usize),
    Restart(usize),
    /// Restarts a member once its graceful shutdown has finished.
    RestartStopped(usize),
    Resume(usize),
    /// Heals all network partitions.
    Join,
    Delay,
    Disk(usize),
}

/// The state shared by random and scheduled faults.
pub(crate) struct ActiveFaults {
    /// The random stream for choices that are made when a fault is injected.
    pub(crate) rng: Stream,
    /// The pending actions, each with the time at which it is due.
    pub(crate) repairs: Vec<(Instant, Repair)>,
}
