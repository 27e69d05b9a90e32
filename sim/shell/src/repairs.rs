//! Tracks the active faults of a run. Each fault is represented by the scheduled action that will
//! undo it.

use std::time::Duration;

use quorate_sim::random::Stream;
use tokio::time::Instant;

use crate::partitions::Partitions;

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
    /// Restores the network's latency.
    Delay,
    /// Restores the latency of a member's disk.
    Disk(usize),
}

/// The state that all injected faults share.
pub(crate) struct ActiveFaults {
    /// The random stream for choices that are made when a fault is injected.
    pub(crate) rng: Stream,
    /// The scheduled actions that have not run yet, each with its due time.
    pub(crate) repairs: Vec<(Instant, Repair)>,
    pub(crate) partitions: Partitions,
}

impl ActiveFaults {
    /// Schedules `repair` after a random delay of at most `max_ms` milliseconds.
    pub(crate) fn repair_within(&mut self, max_ms: u64, repair: Repair) {
        let after = Duration::from_millis(self.rng.between(0, max_ms));
        self.repairs.push((Instant::now() + after, repair));
    }
}
