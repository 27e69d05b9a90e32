//! Logs why a listener rejected a connection or a request, at a limited rate.

use std::fmt::Display;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::rt::Remote;

/// A client that retries in a loop must not flood the log, so each interval has few lines.
const INTERVAL: Duration = Duration::from_secs(10);
const LINES_PER_INTERVAL: u32 = 10;

/// A rate-limited log of rejections. Clones share the limit.
#[derive(Clone, Debug)]
pub struct RejectionLog {
    /// etcd's name for the kind of listener: `client` or `peer`.
    endpoint: &'static str,
    limiter: Arc<Mutex<Limiter>>,
}

/// A [`RejectionLog`] for the rejections of one connection.
#[derive(Clone, Debug)]
pub struct ConnectionLog {
    log: RejectionLog,
    remote: Remote,
}

#[derive(Debug, Default)]
struct Limiter {
    interval_start: Option<Instant>,
    lines: u32,
    suppressed: u64,
}

impl RejectionLog {
    /// Creates the log of a client listener.
    pub fn for_clients() -> Self {
        Self::new("client")
    }

    pub(crate) fn for_peers() -> Self {
        Self::new("peer")
    }

    fn new(endpoint: &'static str) -> Self {
        Self {
            endpoint,
            limiter: Arc::default(),
        }
    }

    /// Returns the log of the connection from `remote`.
    pub fn of(&self, remote: Remote) -> ConnectionLog {
        let log = self.clone();
        ConnectionLog { log, remote }
    }
}

impl ConnectionLog {
    /// Logs that the connection is closed for `reason`, with etcd's message.
    pub fn reject_connection(&self, reason: impl Display) {
        self.write("connection", &reason);
    }

    /// Logs an error of an HTTP/1 connection if an invalid request has caused it.
    pub fn on_http1_error(&self, error: &hyper::Error) {
        if error.is_parse() {
            self.reject_connection(format_args!(
                "invalid HTTP request: {error}; check that the client and this listener agree on \
                 whether to use TLS"
            ));
        }
    }

    /// Logs that one request failed for `reason`, while the connection stays open.
    pub(crate) fn reject_stream(&self, reason: impl Display) {
        self.write("stream", &reason);
    }

    fn write(&self, what: &str, reason: &dyn Display) {
        let RejectionLog { endpoint, limiter } = &self.log;
        let mut limiter = limiter.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(suppressed) = limiter.admit(Instant::now()) else {
            return;
        };
        drop(limiter);
        warn!(
            "remote-addr" = %self.remote,
            error = %reason,
            suppressed = (suppressed > 0).then_some(suppressed),
            "rejected {what} on {endpoint} endpoint"
        );
    }
}

impl Limiter {
    /// Returns `None` to suppress a line, or else the number of lines suppressed before this one.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.interval_start.is_none_or(|it| now >= it + INTERVAL) {
            self.interval_start = Some(now);
            self.lines = 0;
        }
        if self.lines == LINES_PER_INTERVAL {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_lines_are_suppressed_and_counted() {
        let (mut limiter, start) = (Limiter::default(), Instant::now());
        let admitted = (0..100).filter_map(|_| limiter.admit(start));
        assert_eq!(admitted.collect::<Vec<_>>(), [0; 10]);
        assert_eq!(limiter.admit(start + INTERVAL / 2), None);
        assert_eq!(limiter.admit(start + INTERVAL), Some(91));
        assert_eq!(limiter.admit(start + INTERVAL), Some(0));
    }
}
