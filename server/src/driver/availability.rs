//! Publishes and logs the member's condition and its adaptive actions.

use std::time::Duration;

use quorate_core::decisions::availability::{Availability, Condition};
use quorate_core::primitives::types::Time;
use tracing::{info, warn};

use crate::state::ServerState;

/// A slow disk is bypassed for every entry, so that action is logged at most this often.
const BYPASS_LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct AvailabilityReporter {
    published: Availability,
    bypass_log_due: Time,
}

impl AvailabilityReporter {
    pub(super) fn publish(&mut self, now: Time, current: Availability, state: &ServerState) {
        let before = std::mem::replace(&mut self.published, current);
        if current == before {
            return;
        }
        state.availability().publish(current);
        match current.condition {
            condition if condition == before.condition => {}
            Condition::Healthy => info!("the member is healthy again"),
            condition => warn!(
                condition = condition.name(),
                "can-serve" = condition.can_serve(),
                "{condition}"
            ),
        }
        if current.early_elections > before.early_elections {
            info!("the leader's connections were closed; starting a pre-vote");
        }
        match (before.are_moves_paused, current.are_moves_paused) {
            (false, true) => info!("leadership has moved, so automatic moves are paused"),
            (true, false) => info!("automatic leadership moves are allowed again"),
            _ => {}
        }
        let count = current.proposals_retried - before.proposals_retried;
        if count > 0 {
            info!(count, "proposed writes again that a leader change had lost");
        }
        let total = current.entries_applied_early;
        if total > before.entries_applied_early && now >= self.bypass_log_due {
            self.bypass_log_due = now.after(BYPASS_LOG_INTERVAL);
            info!(
                total,
                "applied committed entries without waiting for the local disk"
            );
        }
    }
}
