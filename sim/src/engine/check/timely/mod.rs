//! Checks timeliness: a healthy cluster responds promptly, and timers fire neither early nor late.
//!
//! The two directions have different preconditions:
//!
//! - "Not early" holds under any fault. It is measured on the clock of the member that acts.
//! - "Not late" holds only during a *healthy period*, which [`health`] defines.
//!
//! The checkers restate the core's documented intervals instead of importing them, so that a wrong
//! constant in the core is a violation.

pub(crate) mod checkpoints;
pub(crate) mod hash_checks;
pub(crate) mod health;
pub(crate) mod leases;
pub(crate) mod policies;
pub(crate) mod purges;
#[cfg(test)]
mod tests;
pub(crate) mod watches;

use quorate_core::primitives::types::{MemberId, Time};
use quorate_core::protocol::interface::Output;

use super::raft::Position;

/// One step of a member, in which its node handled all queued inputs.
#[derive(Clone, Copy)]
pub(crate) struct NodeStep<'a> {
    pub(crate) member: MemberId,
    /// The simulation time.
    pub(crate) now_ns: u64,
    /// The time on the member's own clock.
    pub(crate) now: Time,
    /// The time of the member's previous step, on its own clock. A node counts time in Raft ticks
    /// and catches up on missed ticks, so it can date an input as early as this.
    pub(crate) previous: Time,
    /// The member's Raft state before the step.
    pub(crate) before: Position,
    /// The member's Raft state after the step.
    pub(crate) after: Position,
    pub(crate) outputs: &'a [Output],
    /// The index of the checkpoint in progress. Its `Output` can come later, once the WAL is synced.
    pub(crate) checkpoint: Option<u64>,
}

impl NodeStep<'_> {
    /// Returns the index of the snapshot that the member adopted in this step, if any.
    pub(crate) fn installed_snapshot(&self) -> Option<u64> {
        self.outputs.iter().find_map(|output| match output {
            Output::Write(write) => {
                let install = write.install.as_ref()?;
                install.replaces_database().then_some(install.index().0)
            }
            _ => None,
        })
    }
}
