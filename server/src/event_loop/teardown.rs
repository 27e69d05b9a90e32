//! Incremental teardown of an HTTP/2 connection whose client has disconnected.
//!
//! When the `h2` crate sees a closed socket, it fails all open streams at once. With thousands of
//! streams, that would stall every other connection on the thread. The server therefore drops the
//! streams itself, a few at a time, and lets other connections run in between. Only then does it
//! let `h2` see that the socket is closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

const OPEN: u8 = 0;
const DISCONNECTED: u8 = 1;
const DRAINED: u8 = 2;

/// Tracks two steps of closing a connection: first the client disconnects, and then the server
/// drops the client's HTTP/2 streams. The socket wrapper and the owner of the streams share this
/// state. Both run on the same thread.
#[derive(Clone, Debug, Default)]
pub(crate) struct Teardown(Arc<AtomicU8>);

impl Teardown {
    /// Records that the client has disconnected. Returns whether all HTTP/2 streams of the
    /// connection have been dropped.
    ///
    /// While the result is `false`, the socket must hide the disconnect from `h2`. Otherwise `h2`
    /// would fail all streams at once and stall the thread.
    pub(crate) fn on_disconnect(&self) -> bool {
        if self.0.load(Ordering::Relaxed) == OPEN {
            self.0.store(DISCONNECTED, Ordering::Relaxed);
        }
        self.0.load(Ordering::Relaxed) == DRAINED
    }

    /// Returns whether the client has disconnected and streams remain to be dropped.
    pub(crate) fn is_draining(&self) -> bool {
        self.0.load(Ordering::Relaxed) == DISCONNECTED
    }

    /// Records that all streams have been dropped.
    pub(crate) fn finish(&self) {
        self.0.store(DRAINED, Ordering::Relaxed);
    }
}
