//! Finds out why a connection's calls make no progress. The kernel tells a slow link from a client
//! that takes nothing. An HTTP/2 ping tells a paused client from one that leaves streams unread.

use std::sync::{Mutex, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::host::lock;

/// Shorter than any stall timeout, so that a reply proves that the client ran during the stall.
const VALIDITY: Duration = Duration::from_secs(1);

/// The socket of a connection.
pub(crate) trait Link: Send + Sync {
    /// If the kernel has a large response left to deliver, returns how long the client has
    /// accepted none of it.
    fn refused_for(&self) -> Option<Duration>;
}

/// The liveness probe of one connection.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    pub(crate) requested: Notify,
    /// When the last acknowledged ping was sent.
    pub(crate) confirmed: Mutex<Option<Instant>>,
    pub(crate) link: OnceLock<Weak<dyn Link>>,
}

impl Probe {
    /// Returns when the client last accepted a part of the kernel's backlog, if there is one.
    pub(super) fn accepted_at(&self) -> Option<Instant> {
        let refused_for = self.link.get()?.upgrade()?.refused_for()?;
        Instant::now().checked_sub(refused_for)
    }

    /// Returns whether the client has just acknowledged a ping, and otherwise requests one.
    pub(super) fn is_alive(&self) -> bool {
        let is_alive = lock(&self.confirmed).is_some_and(|it| it.elapsed() < VALIDITY);
        if !is_alive {
            self.requested.notify_one();
        }
        is_alive
    }
}
