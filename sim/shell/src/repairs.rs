//! Tracks the active faults of a run. Each fault is represented by the scheduled action that will
//! undo it.

use quorate_sim::random::Stream;
use tokio::time::Instant;

/// A scheduled action, which usually undoes a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    /// Sends SIGINT to the member at this index, as one step of a rolling restart. Unlike the other
    /// actions, this starts a fault.
    Stop(usize),
    Restart(usize),
    /// Restarts a member once its graceful shutdown has finished.
    RestartStopped(usize),
    Resume(usize),
    /// Heals all network partitions, so that the separated machines can communicate again.
    Join,
    Delay,
    Disk(usize),
}

/// The state that all injected faults share, whether they are random or scheduled. It holds a
/// random number generator and the pending actions. Most of those actions undo a fault.
pub(crate) struct ActiveFaults {
    /// The random stream for choices that are made when a fault is injected.
    pub(crate) rng: Stream,
    /// The scheduled actions that have not run yet, each with its due time. Most of them undo a
    /// fault, for example by restarting a crashed member.
    pub(crate) repairs: Vec<(Instant, Repair)>,
}
