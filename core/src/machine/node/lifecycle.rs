//! Shutdown of a node, after its removal from the cluster or a fatal error.

use std::time::Duration;

use crate::primitives::types::Time;
use crate::protocol::interface::{Output, StopReason};

/// How long a member keeps running after it has been removed from the cluster. The delay lets its
/// peers learn that the removal is committed. etcd waits for the same time.
const EXIT_DELAY: Duration = Duration::from_secs(1);

/// Whether the node is running, about to exit or stopped.
#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    /// When this member will exit, if it was removed.
    exit_at: Option<Time>,
    is_stopped: bool,
}

impl Lifecycle {
    /// Whether this member was removed. Until it exits, it rejects clients but still exchanges Raft
    /// messages.
    pub(super) fn is_removed(&self) -> bool {
        self.exit_at.is_some()
    }

    /// Whether the node has stopped for good and ignores all input.
    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    pub(super) fn deadline(&self) -> Time {
        self.exit_at.unwrap_or(Time::NEVER)
    }

    pub(super) fn on_removed(&mut self, now: Time) {
        self.exit_at.get_or_insert(now.after(EXIT_DELAY));
    }

    /// Stops a removed member once its exit delay has passed.
    pub(super) fn exit_when_due(&mut self, now: Time, out: &mut Vec<Output>) {
        if !self.is_stopped() && self.exit_at.is_some_and(|end| end <= now) {
            self.stop(StopReason::Removed, out);
        }
    }

    pub(super) fn stop(&mut self, reason: StopReason, out: &mut Vec<Output>) {
        out.push(Output::Stop(reason));
        self.is_stopped = true;
    }
}
