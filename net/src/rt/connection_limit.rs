//! Bounds the connections that listeners accept, so that they cannot use up file descriptors.
//!
//! A listener acquires a semaphore permit before it calls `accept`. Excess connections therefore
//! wait in the kernel's backlog, where they cost no file descriptor.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{Listener, Remote, Stream};

/// Backoff after a failed `accept`. The connection stays in the backlog, so retrying immediately
/// would spin.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Minimum time between two warnings logged by the same [`ConnectionLimit`].
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A limit on open connections. Clones share it.
#[derive(Clone, Debug)]
pub struct ConnectionLimit {
    kind: &'static str,
    connections_max: usize,
    permits: Arc<Semaphore>,
    last_warning: Arc<Mutex<Option<Instant>>>,
}

/// A permit for one connection, which counts against a `ConnectionLimit`. Keep the permit until the
/// socket is closed.
#[derive(Debug)]
pub struct ConnectionPermit {
    _permit: OwnedSemaphorePermit,
}

impl ConnectionLimit {
    /// Creates a connection limit. `kind` is the word for these connections in log lines, such as
    /// "peer". Each listener counts as one connection while it waits to accept, so
    /// `connections_max` must be at least the number of listeners.
    pub fn new(kind: &'static str, connections_max: usize) -> Self {
        let connections_max = connections_max.clamp(1, Semaphore::MAX_PERMITS);
        Self {
            kind,
            connections_max,
            permits: Arc::new(Semaphore::new(connections_max)),
            last_warning: Arc::default(),
        }
    }

    /// Accepts the next connection once the limit allows it. Retries on errors. Cancel safe.
    pub async fn accept(&self, listener: &Listener) -> (Stream, Remote, ConnectionPermit) {
        let kind = self.kind;
        if self.permits.available_permits() == 0 && self.is_warning_due() {
            warn!(
                limit = self.connections_max,
                remedy = "close unused connections, or raise the limit on open files (ulimit -n, \
                          LimitNOFILE) and restart",
                "reached the limit on {kind} connections; new connections wait"
            );
        }
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let _permit = permit.expect("the semaphore is never closed");
        loop {
            match listener.accept().await {
                Ok((stream, remote)) => return (stream, remote, ConnectionPermit { _permit }),
                Err(error) if self.is_warning_due() => {
                    warn!(%error, "cannot accept a {kind} connection");
                }
                Err(_) => {}
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the used fraction of the limit.
    pub fn usage(&self) -> f64 {
        1.0 - self.permits.available_permits() as f64 / self.connections_max as f64
    }

    fn is_warning_due(&self) -> bool {
        let last = self.last_warning.lock();
        let mut last = last.unwrap_or_else(PoisonError::into_inner);
        let is_due = last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::rt::{TcpListener, TcpStream};

    #[tokio::test]
    async fn a_connection_over_the_limit_waits_for_a_permit() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let listener = Listener::from(listener);
        let _first = TcpStream::connect(address).await.unwrap();
        let second = TcpStream::connect(address).await.unwrap();
        let limit = ConnectionLimit::new("client", 1);
        let first = limit.accept(&listener).await;
        let mut next = pin!(limit.accept(&listener));
        assert!(next.as_mut().now_or_never().is_none());
        drop(first);
        assert_eq!(next.await.1.address(), second.local_addr().ok());
    }
}
