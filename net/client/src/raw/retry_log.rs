//! Logs the errors that a retry loop keeps from its caller.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, warn};

/// Some loops retry 40 times per second, so failures between two warnings go to the debug level.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);

/// The rate-limited log of one retry loop.
#[derive(Debug, Default)]
pub struct RetryLog {
    warned_at: Option<Instant>,
}

impl RetryLog {
    /// Logs that `action`, such as "renew a lease", has failed and will be retried.
    pub fn record(&mut self, action: &str, error: &dyn Display) {
        if self
            .warned_at
            .is_some_and(|at| at.elapsed() < WARNING_INTERVAL)
        {
            debug!(%error, "failed to {action}; retrying");
        } else {
            self.warned_at = Some(Instant::now());
            warn!(%error, "failed to {action}; retrying");
        }
    }
}
