//! What goes on during a run: faults that have begun, and when each of them ends.

use quorate_sim::random::Stream;
use tokio::time::Instant;

/// After a fault that lasts comes its end.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    /// One of a rolling restart.
    Stop(usize),
    Restart(usize),
    /// Once the process has ended by itself.
    RestartStopped(usize),
    Resume(usize),
    /// All links.
    Join,
    Delay,
    Disk(usize),
}

/// The faults that go on.
pub(crate) struct TransferGuard {
    /// For what can only be drawn when it happens.
    pub(crate) rng: Stream,
    /// What ends when.
    pub(crate) repairs: Vec<(Instant, Repair)>,
}
