//! Sends puts at a fixed rate (open loop), and measures their latency from the scheduled send time.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use crate::benchmarks::stalls::Stalls;
use crate::http2::{Call, Connection, Pace};
use crate::scheduling::raise_priority;

/// The number of keys, which are written round-robin.
const KEYS: u64 = 50_000;
const VALUE_BYTES: usize = 256;
/// A put counts as slow if its latency exceeds this threshold.
const SLOW_THRESHOLD: Duration = Duration::from_millis(20);

/// Latency statistics of a set of puts.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LatencyStats {
    pub(super) max: Duration,
    /// The maximum latency, not counting time during which the whole machine was stalled.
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
    pub(super) fn during(puts: &[Call], time: &Range<Instant>, stalls: &Stalls) -> Self {
        let mut stats = Self::default();
        for put in puts {
            if put.completed < time.start || put.due > time.end {
                continue;
            }
            let latency = put.latency();
            stats.max = stats.max.max(latency);
            let running = latency - stalls.during(&(put.due..put.completed));
            stats.max_excluding_stalls = stats.max_excluding_stalls.max(running);
            stats.slow += usize::from(latency > SLOW_THRESHOLD);
            stats.rejected += usize::from(put.response.is_none());
            stats.max_client_lag = stats.max_client_lag.max(put.sent - put.due);
        }
        stats
    }
}

/// Sends `per_second` puts per second until `is_done` is set, then waits for the remaining
/// responses.
pub(super) fn put_at_fixed_rate(
    address: &str,
    per_second: u32,
    is_done: &AtomicBool,
) -> Result<Vec<Call>, String> {
    raise_priority();
    let mut connection = Connection::open(address, false)?;
    let method = connection.method("KV/Put", &[]);
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    let send = |connection: &mut Connection, number: u64, _| {
        let put = pb::PutRequest {
            key: format!("steady/{:08}", number % KEYS).into(),
            value: value.clone(),
            ..Default::default()
        };
        (!is_done.load(Ordering::Relaxed)).then(|| connection.call(&method, &put))
    };
    let mut puts = Vec::new();
    connection.drive(Pace::PerSecond(per_second), send, |put| puts.push(put))?;
    Ok(puts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_include_only_puts_that_overlap_the_interval() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let put = |due, sent, completed| Call {
            due: at(due),
            sent: at(sent),
            completed: at(completed),
            response: (sent != 133).then(Bytes::new),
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
