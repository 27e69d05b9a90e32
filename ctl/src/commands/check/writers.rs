//! The clients of a check, and what their puts came to.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use super::LoadCheck;
use crate::failure::{Failure, describe_error};

/// Spreads numbers that follow each other over all keys, and never gives one twice: it is odd.
const KEY_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Clients with a connection each, which put one key at a time.
pub(super) struct Writers {
    /// The one that has waited longest is first.
    idle: VecDeque<Client>,
    in_flight: JoinSet<(Client, Duration, Result<(), ClientError>)>,
    prefix: Vec<u8>,
    /// Of a key, without the prefix.
    key_bytes: usize,
    value: Bytes,
    /// Puts so far.
    puts_started: u64,
    stats: PutStats,
}

/// What the puts came to.
#[derive(Debug, Default)]
pub(super) struct PutStats {
    /// Puts that succeeded.
    pub(super) count: u64,
    /// The longest of them, in seconds.
    pub(super) slowest: f64,
    /// Their sum, in seconds.
    sum: f64,
    /// The sum of their squares.
    squares: f64,
    /// How often each error came, by its text.
    errors: BTreeMap<String, (ClientError, u64)>,
}

impl Writers {
    /// Connects all clients, so that no put waits for that; they begin at different endpoints.
    pub(super) async fn new(
        check: &LoadCheck,
        clients: usize,
        key_bytes: usize,
        value_bytes: usize,
    ) -> Result<Self, Failure> {
        let mut endpoints = check.session.client.endpoints().to_vec();
        let mut connecting = JoinSet::new();
        for _ in 0..clients {
            let client = check.session.client.with_endpoints(endpoints.clone());
            let client = client.map_err(|error| Failure::rpc(&error))?;
            // All at once: an endpoint that says nothing costs some seconds each time.
            connecting.spawn(async move { client.channel().await.map(|_| client) });
            endpoints.rotate_left(1);
        }
        let mut idle = VecDeque::new();
        while let Some(connected) = connecting.join_next().await {
            let client = connected.expect("connecting does not panic");
            idle.push_back(client.map_err(|error| Failure::rpc(&error))?);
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

    /// Has a client put the next key; waits for one that is free.
    pub(super) async fn put(&mut self) {
        while let Some(done) = self.in_flight.try_join_next() {
            self.record(done.expect("a put does not panic"));
        }
        let client = loop {
            if let Some(client) = self.idle.pop_front() {
                break client;
            }
            let done = self.in_flight.join_next().await;
            let done = done.expect("who is not idle is busy");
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

    /// Waits for the puts that are under way.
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

    /// Of the seconds that puts took.
    pub(super) fn standard_deviation(&self) -> f64 {
        let count = self.count as f64;
        let mean = self.sum / count;
        // Rounding may leave a little less than nothing.
        (self.squares / count - mean * mean).max(0.0).sqrt()
    }

    /// Lines about errors; none when there was none.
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
