//! Logs why a listener rejected a connection or a request, at a limited rate.

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::rt::Remote;

/// An HTTP/1 request with more headers is rejected. Go has no such limit, and hyper's default of
/// 100 is within reach of a chain of proxies.
pub const HTTP1_HEADERS_MAX: usize = 1000;

/// Within this time, each reason is logged once per client address. A client that retries in a loop
/// thus neither floods the log nor hides other clients.
const INTERVAL: Duration = Duration::from_secs(10);

/// Bounds the log and the limiter's memory if there are many addresses or reasons.
const LINES_PER_INTERVAL: usize = 30;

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
    /// The address and reason of each line in this interval.
    lines: Vec<(Option<IpAddr>, String)>,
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
        self.write("rejected connection", &reason);
    }

    /// Logs an error of an HTTP/1 connection if an invalid request has caused it.
    pub fn on_http1_error(&self, error: &hyper::Error) {
        if error.is_parse_too_large() {
            self.reject_connection(format_args!("invalid HTTP request: {error}"));
        } else if error.is_parse() {
            self.reject_connection(format_args!(
                "invalid HTTP request: {error}; check that the client and this listener agree on \
                 whether to use TLS"
            ));
        }
    }

    /// Logs that one request failed for `reason`, while the connection stays open.
    pub(crate) fn reject_stream(&self, reason: impl Display) {
        self.write("rejected stream", &reason);
    }

    /// Logs that the client must queue its further calls.
    pub fn on_stream_limit(&self, limit: u32) {
        let reason = format!("further calls wait, because --max-concurrent-streams is {limit}");
        self.write("reached stream limit", &reason);
    }

    fn write(&self, what: &str, reason: &dyn Display) {
        let RejectionLog { endpoint, limiter } = &self.log;
        let line = (self.remote.address().map(|it| it.ip()), reason.to_string());
        let mut limiter = limiter.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(suppressed) = limiter.admit(line, Instant::now()) else {
            return;
        };
        drop(limiter);
        warn!(
            "remote-addr" = %self.remote,
            error = %reason,
            suppressed = (suppressed > 0).then_some(suppressed),
            "{what} on {endpoint} endpoint"
        );
    }
}

impl Limiter {
    /// Returns `None` to suppress a line, or else the number of lines suppressed before this one.
    fn admit(&mut self, line: (Option<IpAddr>, String), now: Instant) -> Option<u64> {
        if self.interval_start.is_none_or(|it| now >= it + INTERVAL) {
            self.interval_start = Some(now);
            self.lines.clear();
        }
        if self.lines.len() == LINES_PER_INTERVAL || self.lines.contains(&line) {
            self.suppressed += 1;
            return None;
        }
        self.lines.push(line);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_and_excess_lines_are_suppressed_and_counted() {
        let (mut limiter, start) = (Limiter::default(), Instant::now());
        let line = |host: u8, reason: &str| (Some([10, 0, 0, host].into()), reason.to_owned());
        let repeated = (0..100).filter_map(|_| limiter.admit(line(0, "a"), start));
        assert_eq!(repeated.count(), 1);
        assert_eq!(limiter.admit(line(0, "b"), start), Some(99));
        let others = (1..=100).filter_map(|host| limiter.admit(line(host, "a"), start));
        assert_eq!(others.count(), 28);
        assert_eq!(limiter.admit(line(0, "a"), start + INTERVAL), Some(72));
    }
}
