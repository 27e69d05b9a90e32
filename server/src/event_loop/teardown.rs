//! How an HTTP/2 connection ends whose client has gone.
//!
//! ```text
//!   the socket has ended ──► the connection's open calls are dropped, a few in a turn ──► the HTTP/2 library hears of it
//! ```
//!
//! It would tell all open calls at once, and there may be thousands, while all other connections of the thread wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

const OPEN: u8 = 0;
const DISCONNECTED: u8 = 1;
const DRAINED: u8 = 2;

/// What a connection and its socket, which are apart but on one thread, know of that.
#[derive(Clone, Debug, Default)]
pub(crate) struct Teardown(Arc<AtomicU8>);

impl Teardown {
    /// The client has gone. Whether there is nothing more to wait for.
    pub(crate) fn on_disconnect(&self) -> bool {
        if self.0.load(Ordering::Relaxed) == OPEN {
            self.0.store(DISCONNECTED, Ordering::Relaxed);
        }
        self.0.load(Ordering::Relaxed) == DRAINED
    }

    /// Whether the client has gone, and calls are left that nobody has dropped.
    pub(crate) fn is_draining(&self) -> bool {
        self.0.load(Ordering::Relaxed) == DISCONNECTED
    }

    /// No call is left.
    pub(crate) fn finish(&self) {
        self.0.store(DRAINED, Ordering::Relaxed);
    }
}
