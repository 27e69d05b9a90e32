//! Sends puts at a fixed rate (open loop), and measures their latency from the scheduled send time.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;

use crate::benchmarks::stalls::Stalls;
use crate::http2::{Connection, EventKind};
use crate::scheduling::raise_priority;

/// The number of keys, which are written round-robin.
const KEYS: u64 = 50_000;
const VALUE_BYTES: usize = 256;
/// The limit on concurrent puts, below any server's stream limit. Time spent waiting for a free
/// slot counts as latency.
const IN_FLIGHT_MAX: usize = 10_000;
/// A put with a higher latency counts as slow.
const SLOW_THRESHOLD: Duration = Duration::from_millis(20);

/// The timestamps and outcome of a completed put.
#[derive(Clone, Copy, Debug)]
pub(super) struct Put {
    due: Instant,
    sent: Instant,
    completed: Instant,
    is_rejected: bool,
}

/// Latency statistics of a set of puts.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LatencyStats {
    pub(super) max: Duration,
    /// The maximum latency after subtracting system-wide stalls.
    pub(super) max_excluding_stalls: Duration,
    /// The number of puts slower than [`SLOW_THRESHOLD`].
    pub(super) slow: usize,
    /// The number of puts that the server rejected.
    pub(super) rejected: usize,
    /// The longest delay between a put's scheduled time and the time that the client sent it.
    pub(super) max_client_lag: Duration,
}

impl LatencyStats {
    /// Computes the statistics of the puts that overlap the interval `time`.
    pub(super) fn during(puts: &[Put], time: &Range<Instant>, stalls: &Stalls) -> Self {
        let mut stats = Self {
            max: Duration::ZERO,
            max_excluding_stalls: Duration::ZERO,
            slow: 0,
            rejected: 0,
            max_client_lag: Duration::ZERO,
        };
        for put in puts {
            if put.completed < time.start || put.due > time.end {
                continue;
            }
            let latency = put.completed - put.due;
            stats.max = stats.max.max(latency);
            let running = latency - stalls.during(&(put.due..put.completed));
            stats.max_excluding_stalls = stats.max_excluding_stalls.max(running);
            stats.slow += usize::from(latency > SLOW_THRESHOLD);
            stats.rejected += usize::from(put.is_rejected);
            stats.max_client_lag = stats.max_client_lag.max(put.sent - put.due);
        }
        stats
    }
}

struct PendingPut {
    due: Instant,
    sent: Instant,
    has_message: bool,
}

/// Sends `per_second` puts per second until `is_done` is set, then waits for the remaining
/// responses.
pub(super) fn put_at_fixed_rate(
    address: &str,
    per_second: u32,
    is_done: &AtomicBool,
) -> Result<Vec<Put>, String> {
    raise_priority();
    let fail = |error: std::io::Error| format!("put failed: {error}");
    let mut connection = Connection::open(address, false).map_err(fail)?;
    let method = connection.method("/etcdserverpb.KV/Put", &[]);
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    let started = Instant::now();
    let (mut puts, mut sent) = (Vec::new(), 0);
    let mut open = HashMap::new();
    let mut events = Vec::new();
    loop {
        let due = started + Duration::from_secs(sent) / per_second;
        let now = Instant::now();
        let keep_going = !is_done.load(Ordering::Relaxed);
        if keep_going && due <= now && open.len() < IN_FLIGHT_MAX {
            let put = pb::PutRequest {
                key: format!("steady/{:08}", sent % KEYS).into(),
                value: value.clone(),
                ..Default::default()
            };
            let stream = connection.call(&method, |out| {
                put.encode(out).expect("encoding into a Vec cannot fail")
            });
            let put = PendingPut {
                due,
                sent: now,
                has_message: false,
            };
            open.insert(stream, put);
            sent += 1;
            continue;
        }
        if !keep_going && open.is_empty() {
            return Ok(puts);
        }
        let next = (keep_going && open.len() < IN_FLIGHT_MAX).then_some(due);
        connection.exchange(next, &mut events).map_err(fail)?;
        let completed = Instant::now();
        for event in events.drain(..) {
            match event.kind {
                EventKind::Message(_) => {
                    if let Some(put) = open.get_mut(&event.stream) {
                        put.has_message = true;
                    }
                }
                EventKind::End => {
                    let put = open
                        .remove(&event.stream)
                        .ok_or("received a response that matches no request")?;
                    puts.push(Put {
                        due: put.due,
                        sent: put.sent,
                        completed,
                        is_rejected: !put.has_message,
                    });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_include_only_puts_that_overlap_the_interval() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let put = |due, sent, completed| Put {
            due: at(due),
            sent: at(sent),
            completed: at(completed),
            is_rejected: sent == 133,
        };
        let puts = [
            put(0, 49, 50),
            put(90, 91, 120),
            put(130, 133, 140),
            put(199, 199, 260),
            put(201, 900, 999),
        ];
        let stats = LatencyStats {
            max: Duration::from_millis(61),
            max_excluding_stalls: Duration::from_millis(30),
            slow: 2,
            rejected: 1,
            max_client_lag: Duration::from_millis(3),
        };
        let stalls = Stalls(vec![at(150)..at(160), at(210)..at(300)]);
        assert_eq!(
            LatencyStats::during(&puts, &(at(100)..at(200)), &stalls),
            stats
        );
    }
}
