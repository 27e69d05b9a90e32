//! A ring buffer with the member's last hour of metric samples, served at `/debug/history`.
//!
//! The console draws its charts from the samples, and derives its events from the differences
//! between them. The endpoint needs neither a login nor a quorum, so a sample must contain nothing
//! that a regular scrape of `/metrics` would not reveal.

mod sample;

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::machine::node::Status;
use quorate_core::primitives::types::MemberId;
use quorate_net::peer::Transport;
use serde::{Serialize, Serializer};

use self::sample::Sample;
use super::metrics::Metrics;
use crate::host::clock::stopwatch;
use crate::host::lock;

/// Just under 5 s, so that a timer that fires every second samples on every fifth tick despite
/// jitter. A working peer link carries at least two heartbeats in this time.
const INTERVAL_MS_MIN: u64 = 4900;
/// Enough samples to span an hour.
const SAMPLES_MAX: usize = 3_600_000_u64.div_ceil(INTERVAL_MS_MIN) as usize + 1;

/// The recent samples of one member.
///
/// Times are Unix milliseconds. They advance with the monotonic clock from `started_at`, so a step
/// of the system clock does not reorder the samples.
#[derive(Debug)]
pub(crate) struct History {
    started_at: u64,
    /// The [`stopwatch`] at `started_at`.
    origin: Duration,
    /// Oldest first.
    samples: Mutex<VecDeque<Sample>>,
}

/// The body of the `/debug/history` response.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    #[serde(serialize_with = "hexadecimal")]
    member: MemberId,
    started_at: u64,
    /// Lets the reader convert the times to its own clock.
    now: u64,
    samples: Vec<Sample>,
}

impl History {
    pub(crate) fn new() -> Self {
        let unix_time = SystemTime::now().duration_since(UNIX_EPOCH);
        Self {
            started_at: unix_time.unwrap_or_default().as_millis() as u64,
            origin: stopwatch(),
            samples: Mutex::new(VecDeque::with_capacity(SAMPLES_MAX)),
        }
    }

    pub(crate) fn sample_if_due(
        &self,
        metrics: &Metrics,
        status: &Status,
        peers: Option<&Transport>,
    ) {
        self.record_if_due(self.now(), |at| {
            let links = peers.map(Transport::statuses).unwrap_or_default();
            Sample::take(at, metrics, status, &links)
        });
    }

    /// Returns the samples that are newer than `after`, as JSON.
    pub(crate) fn render(&self, member: MemberId, after: u64) -> String {
        let samples = lock(&self.samples);
        let now = self.now();
        // A time in the future comes from before a restart, when the system clock was ahead.
        let is_new = |sample: &&Sample| sample.at > after || after > now;
        let report = Report {
            member,
            started_at: self.started_at,
            now,
            samples: samples.iter().filter(is_new).cloned().collect(),
        };
        // The IO threads take this lock, and must not wait for the serialization.
        drop(samples);
        serde_json::to_string(&report).expect("a report has no map with non-string keys")
    }

    fn now(&self) -> u64 {
        self.started_at + stopwatch().saturating_sub(self.origin).as_millis() as u64
    }

    fn record_if_due(&self, now: u64, take: impl FnOnce(u64) -> Sample) {
        let mut samples = lock(&self.samples);
        let due = samples.back().map_or(0, |last| last.at + INTERVAL_MS_MIN);
        if now < due {
            return;
        }
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(take(now));
    }
}

/// Formats an ID as `/metrics` does. JavaScript's numbers cannot hold it.
fn hexadecimal<S: Serializer>(id: &MemberId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{:x}", id.0))
}

#[cfg(test)]
mod tests;
