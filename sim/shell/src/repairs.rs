//! Tracks the active faults of a run, as a queue of the actions that undo them.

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

/// The fault injection state that is shared between random faults and scheduled faults: a random
/// number generator, and the pending actions, most of which undo a fault.
pub(crate) struct ActiveFaults {
    /// The random stream for choices that are made when a fault is injected.
    pub(crate) rng: Stream,
    /// The pending actions, each with the time at which it is due.
    pub(crate) repairs: Vec<(Instant, Repair)>,
}
