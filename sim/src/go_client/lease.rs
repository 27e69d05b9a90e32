//! When the Go client's `KeepAlive` renews a lease, and when it gives the lease up.

use std::time::Duration;

/// The client sends the renewals that are due at this interval, even if earlier ones have no
/// response yet. It also waits this long before it replaces a failed stream.
pub const SEND_INTERVAL: Duration = Duration::from_millis(500);
/// The client looks for expired leases at this interval.
pub const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The client's view of one lease.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTimer {
    due: Duration,
    expiry: Duration,
}

impl LeaseTimer {
    /// Starts to keep a lease alive. The first renewal is due at once.
    pub fn new(now: Duration) -> Self {
        Self {
            due: now,
            expiry: now + FIRST_RENEWAL_TIMEOUT,
        }
    }

    /// Records a response with this `ttl`.
    pub fn on_renewed(&mut self, now: Duration, ttl: Duration) {
        self.due = now + ttl / 3;
        self.expiry = now + ttl;
    }

    /// Returns whether the client sends a renewal.
    pub fn is_due(&self, now: Duration) -> bool {
        self.due <= now
    }

    /// Returns whether the client closes the application's channel.
    pub fn has_expired(&self, now: Duration) -> bool {
        self.expiry < now
    }
}

/// Returns the time between two renewals on a healthy cluster.
pub fn renewal_period(ttl: Duration) -> Duration {
    let intervals = (ttl / 3).as_nanos() / SEND_INTERVAL.as_nanos() + 1;
    SEND_INTERVAL * intervals as u32
}
