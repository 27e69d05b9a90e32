//! The client pool that generates the write load for `check perf` and `check datascale`. This
//! module also computes the latency statistics of those writes.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use super::LoadCheck;
use crate::failure::{Failure, describe_error};

/// Each key is derived from a counter multiplied by this constant, which scatters consecutive keys
/// across the key space (Fibonacci hashing). The constant is odd, so no two counter values produce
/// the same key.
const KEY_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A pool of clients, each with its own connection and at most one put in flight.
pub(super) struct Writers {
    /// Clients without a put in flight, longest idle first.
    idle: VecDeque<Client>,
    in_flight: JoinSet<(Client, Duration, Result<(), ClientError>)>,
    prefix: Vec<u8>,
    /// Key length in bytes, excluding the prefix.
    key_bytes: usize,
    value: Bytes,
    /// Number of puts started so far. The next key is derived from it.
    puts_started: u64,
    stats: PutStats,
}

/// Latency and error statistics of the completed puts.
#[derive(Debug, Default)]
pub(super) struct PutStats {
    /// Number of successful puts.
    pub(super) count: u64,
    /// Highest latency of a successful put, in seconds.
    pub(super) slowest: f64,
    /// Sum of the latencies, in seconds.
    sum: f64,
    /// Sum of the squared latencies, for the standard deviation.
    squares: f64,
    /// The first occurrence and the count of each error, keyed by its message.
    errors: BTreeMap<String, (ClientError, u64)>,
}

impl Writers {
    /// Connects all clients up front, so that latencies exclude connection setup. Each client
    /// starts at a different position in the endpoint list, which spreads the load across the
    /// endpoints.
    pub(super) async fn new(
        check: &LoadCheck,
        clients: usize,
        key_bytes: usize,
        value_bytes: usize,
    ) -> Result<Self, Failure> {
        let mut endpoints = check.session.client.endpoints().to_vec();
        let mut connecting = JoinSet::new();
        for _ in 0..clients {
            let client = check.session.client.with_endpoints(endpoints.clone())?;
            // Connect all clients concurrently, because an unresponsive endpoint can delay each of
            // them by seconds.
            connecting.spawn(async move { client.channel().await.map(|_| client) });
            endpoints.rotate_left(1);
        }
        let mut idle = VecDeque::new();
        while let Some(connected) = connecting.join_next().await {
            let client = connected.expect("connecting does not panic");
            idle.push_back(client?);
        }
        Ok(Self {
            idle,
            in_flight: JoinSet::new(),
            prefix: check.prefix.clone(),
            key_bytes,
            value: vec![0; value_bytes].into(),
            puts_started: 0,
            stats: PutStats::default(),
        })
    }

    /// Starts a put of the next key. If every client is busy, first waits for one of the puts in
    /// flight to complete.
    pub(super) async fn put(&mut self) {
        while let Some(done) = self.in_flight.try_join_next() {
            self.record(done.expect("a put does not panic"));
        }
        let client = loop {
            if let Some(client) = self.idle.pop_front() {
                break client;
            }
            let done = self.in_flight.join_next().await;
            let done = done.expect("a put is in flight when no client is idle");
            self.record(done.expect("a put does not panic"));
        };
        let mut key = self.prefix.clone();
        key.extend(self.puts_started.wrapping_mul(KEY_MULTIPLIER).to_be_bytes());
        key.resize(self.prefix.len() + self.key_bytes, 0);
        self.puts_started += 1;
        let request = pb::PutRequest {
            key: key.into(),
            value: self.value.clone(),
            ..pb::PutRequest::default()
        };
        self.in_flight.spawn(async move {
            let start = Instant::now();
            let result = client.put(request).await;
            (client, start.elapsed(), result.map(drop))
        });
    }

    /// Waits for the puts in flight and returns the statistics.
    pub(super) async fn finish(mut self) -> PutStats {
        while let Some(done) = self.in_flight.join_next().await {
            self.record(done.expect("a put does not panic"));
        }
        self.stats
    }

    fn record(&mut self, (client, latency, result): (Client, Duration, Result<(), ClientError>)) {
        self.idle.push_back(client);
        match result {
            Ok(()) => self.stats.add(latency),
            Err(error) => self.stats.add_error(error),
        }
    }
}

impl PutStats {
    pub(super) fn add(&mut self, latency: Duration) {
        let seconds = latency.as_secs_f64();
        self.count += 1;
        self.slowest = self.slowest.max(seconds);
        self.sum += seconds;
        self.squares += seconds * seconds;
    }

    fn add_error(&mut self, error: ClientError) {
        let entry = self.errors.entry(error.to_string());
        entry.or_insert((error, 0)).1 += 1;
    }

    /// Returns the standard deviation of put latency, in seconds.
    pub(super) fn standard_deviation(&self) -> f64 {
        let count = self.count as f64;
        let mean = self.sum / count;
        // Floating-point rounding can make the variance slightly negative.
        (self.squares / count - mean * mean).max(0.0).sqrt()
    }

    /// Returns a `FAIL` line for each distinct error, or an empty string if no put failed.
    pub(super) fn error_report(&self) -> String {
        if self.errors.is_empty() {
            return String::new();
        }
        let lines = self.errors.values();
        let lines = lines
            .map(|(error, count)| format!("FAIL: ERROR({}) -> {count}\n", describe_error(error)));
        "FAIL: too many errors\n".to_owned() + &lines.collect::<String>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_message() {
        let mut stats = PutStats::default();
        assert_eq!(stats.error_report(), "");
        for message in ["etcdserver: no leader", "etcdserver: too many requests"] {
            stats.add_error(tonic::Status::unavailable(message).into());
        }
        stats.add_error(tonic::Status::unavailable("etcdserver: no leader").into());
        assert_eq!(
            stats.error_report(),
            "FAIL: too many errors\nFAIL: ERROR(etcdserver: no leader) -> 2\n\
             FAIL: ERROR(etcdserver: too many requests) -> 1\n"
        );
    }
}
