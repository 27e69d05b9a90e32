//! A low-overhead load generator in which one thread drives one connection.
//!
//! Responses are not decoded. A request counts as successful if a message arrives before the end of
//! its stream.

use std::collections::VecDeque;
use std::io;
use std::time::Instant;

use hdrhistogram::Histogram;

use crate::http2::{Connection, EventKind};

/// The results of one connection.
pub(super) struct ConnectionStats {
    /// Latencies of successful requests, in microseconds.
    pub(super) latency: Histogram<u64>,
    pub(super) succeeded: u64,
    pub(super) rejected: u64,
}

/// Keeps `in_flight` requests outstanding on a new connection until the deadline `until` passes or
/// `count` requests are sent, then waits for the remaining responses.
///
/// `request` appends one encoded request message to its buffer.
pub(super) fn run(
    address: &str,
    path: &str,
    in_flight: usize,
    until: Instant,
    count: u64,
    request: &mut dyn FnMut(&mut Vec<u8>),
) -> io::Result<ConnectionStats> {
    let mut connection = Connection::open(address, false)?;
    let method = connection.method(path, &[]);
    let mut stats = ConnectionStats {
        latency: Histogram::new_with_bounds(1, 60_000_000, 3)
            .expect("the histogram bounds are valid"),
        succeeded: 0,
        rejected: 0,
    };
    // Outstanding requests, oldest first, as (stream ID, send time, whether a message has arrived).
    let mut open: VecDeque<(u32, Instant, bool)> = VecDeque::new();
    let mut events = Vec::new();
    let mut left = count;
    loop {
        let now = Instant::now();
        while now < until && left > 0 && open.len() < in_flight && connection.has_capacity() {
            open.push_back((connection.call(&method, &mut *request), now, false));
            left -= 1;
        }
        if (now >= until || left == 0) && open.is_empty() {
            return Ok(stats);
        }
        connection.exchange(None, &mut events)?;
        let now = Instant::now();
        for event in events.drain(..) {
            let Some(at) = open.iter().position(|(open, ..)| *open == event.stream) else {
                continue;
            };
            if matches!(event.kind, EventKind::Message(_)) {
                open[at].2 = true;
                continue;
            }
            let (_, sent, has_message) = open
                .remove(at)
                .expect("the index comes from a search of the queue");
            if has_message {
                stats.succeeded += 1;
                let micros = now.duration_since(sent).as_micros();
                let micros = u64::try_from(micros).expect("the latency fits in a u64");
                stats.latency.saturating_record(micros.max(1));
            } else {
                stats.rejected += 1;
            }
        }
    }
}
