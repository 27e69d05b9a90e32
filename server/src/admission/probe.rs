//! Tells a paused client from one that only leaves some streams unread, with an HTTP/2 ping.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::host::lock;

/// Shorter than any stall timeout, so that a reply proves that the client ran during the stall.
const VALIDITY: Duration = Duration::from_secs(1);

/// The liveness probe of one connection.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    pub(crate) requested: Notify,
    /// When the last acknowledged ping was sent.
    pub(crate) confirmed: Mutex<Option<Instant>>,
}

impl Probe {
    /// Returns whether the client has just acknowledged a ping, and otherwise requests one.
    pub(super) fn is_alive(&self) -> bool {
        let is_alive = lock(&self.confirmed).is_some_and(|it| it.elapsed() < VALIDITY);
        if !is_alive {
            self.requested.notify_one();
        }
        is_alive
    }
}
