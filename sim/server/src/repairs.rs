//! Tracks the active faults of a run. Each fault is represented by the scheduled action that will
//! undo it.

use std::time::Duration;

use quorate_sim::runtime::random::Stream;
use tokio::time::Instant;

use crate::partitions::Partitions;

/// A scheduled action, which usually undoes a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    /// Sends SIGINT to the member at this index, as one step of a rolling restart. Unlike the other
    /// actions, this starts a fault.
    Stop(usize),
    Restart(usize),
    Resume(usize),
    /// Ends the partition of the fault with this number.
    Partition(usize),
    /// Restores the network's latency, which is at most this long until then.
    Delay(Duration),
    /// Restores the quality of a member's links, and times out the black-holed connections.
    Links(usize),
    DiskLatency(usize),
    DiskStall(usize),
    DiskSpace(usize),
    Memory(usize),
    /// Stops resetting a member's connections at random.
    Resets(usize),
}

/// The time of a [`Repair`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Due {
    At(Instant),
    /// The end of the planned fault with this number.
    EndOf(usize),
}

/// The state that all injected faults share.
pub(crate) struct ActiveFaults {
    /// The random stream for choices that are made when a fault is injected.
    pub(crate) rng: Stream,
    /// The scheduled actions that have not run yet.
    pub(crate) repairs: Vec<(Due, Repair)>,
    pub(crate) partitions: Partitions,
}

impl ActiveFaults {
    /// Schedules `repair` after a random delay of at most `max_ms` milliseconds.
    pub(crate) fn repair_within(&mut self, max_ms: u64, repair: Repair) {
        let after = Duration::from_millis(self.rng.between(0, max_ms));
        self.repairs.push((Due::At(Instant::now() + after), repair));
    }
}
