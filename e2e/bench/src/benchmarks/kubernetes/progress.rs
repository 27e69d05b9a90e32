//! Workload that emulates how kube-apiserver serves a consistent list from its watch cache.
//! kube-apiserver reads the store's current revision, then requests progress notifications until
//! the cache's watch has reached that revision.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::report::{Bound, Metric, Target};
use super::watcher::Watcher;
use super::writer::Writer;
use super::{Benchmark, NODE_LEASES, Scale};
use crate::benchmarks::threads::under_load;
use crate::http2::Pace;
use crate::server::Server;
use crate::stats::quantile_ms;

const NODES: u64 = 5_000;
const EVENTS_PER_SECOND: u32 = 5_000;
/// The number of watches. Only the watch on the nodes' Lease objects receives events.
const WATCHES: usize = 10;
const INTERVAL: Duration = Duration::from_millis(100);
/// The timeout, after the measurement period, for each watch to catch up to the revision that it is
/// waiting for.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Progress {
    nodes: Writer,
    time: Duration,
}

impl Benchmark for Progress {
    const NAME: &'static str = "progress";
    const METRICS: &'static [Metric] = &[
        Metric::new(
            "p99.9 time for a watch to reach the requested revision",
            "ms",
            Target::AtMost(10.0),
        ),
        Metric::new(
            "events delivered after a progress notification that covered them",
            "events",
            Target::AtMost(0.0),
        )
        .with_bound(Bound::Zero),
    ];

    fn prepare(server: &Server, scale: Scale) -> Result<Self, String> {
        Ok(Self {
            nodes: Writer::nodes(server, NODES)?,
            time: scale.round_duration,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let poll = || poll_progress(server, self.time);
        let ((latencies, late_events), _) = under_load(poll, |is_running| {
            let pace = Pace::PerSecond(EVENTS_PER_SECOND);
            self.nodes.write(NODES as usize, pace, |_| is_running())
        })?;
        Ok(vec![quantile_ms(latencies, 0.999), late_events as f64])
    }
}

/// The progress of one watch. `progress` is the revision of the watch's latest progress
/// notification. `pending` holds the revisions that the watch has yet to reach, each with the time
/// at which the benchmark started to wait for it.
#[derive(Default)]
struct WatchProgress {
    progress: i64,
    pending: VecDeque<(i64, Instant)>,
}

impl WatchProgress {
    /// Handles a progress notification for `revision`, which arrived at the time `at`. `pending`
    /// holds the revisions that the benchmark is waiting for. Removes those up to `revision`, and
    /// returns how long the benchmark waited for each of them.
    fn on_progress(&mut self, revision: i64, at: Instant) -> Vec<Duration> {
        self.progress = self.progress.max(revision);
        let is_reached = |(target, _): &&(i64, Instant)| *target <= revision;
        let count = self.pending.iter().take_while(is_reached).count();
        let reached = self.pending.drain(..count);
        reached
            .map(|(_, since)| at.saturating_duration_since(since))
            .collect()
    }
}

/// Periodically reads the store's current revision, and requests progress notifications until every
/// watch has reached that revision.
///
/// Returns the times that the watches took to reach these revisions, and the number of late events.
/// An event is late if it arrives after a progress notification for the same or a higher revision.
fn poll_progress(server: &Server, time: Duration) -> Result<(Vec<Duration>, usize), String> {
    let quiet = (1..WATCHES).map(|number| format!("/registry/type-{number}/"));
    let prefixes: Vec<_> = std::iter::once(NODE_LEASES.to_owned())
        .chain(quiet)
        .collect();
    let mut watcher = Watcher::new(server, &prefixes, server.revision()?)?;
    let mut watches: Vec<_> = prefixes.iter().map(|_| WatchProgress::default()).collect();
    let (mut latencies, mut late_events) = (Vec::new(), 0);
    let started = Instant::now();
    // Delay the first progress request. The watches start at the next revision, and a watch reports
    // no progress until the store has reached the watch's start revision.
    let mut next = started + INTERVAL;
    loop {
        let is_done = started.elapsed() >= time;
        if is_done && watches.iter().all(|watch| watch.pending.is_empty()) {
            return Ok((latencies, late_events));
        }
        if started.elapsed() > time + PROGRESS_TIMEOUT {
            return Err("timed out waiting for a watch progress notification".into());
        }
        if Instant::now() >= next {
            next += INTERVAL;
            if !is_done {
                let revision = server.revision()?;
                let now = Instant::now();
                for watch in &mut watches {
                    watch.pending.push_back((revision, now));
                }
            }
            watcher.request_progress();
        }
        for (number, response, at) in watcher.poll(Some(next))? {
            let watch = &mut watches[number];
            if response.events.is_empty() {
                let revision = response.header.unwrap_or_default().revision;
                latencies.extend(watch.on_progress(revision, at));
            }
            let revisions = response.events.into_iter().filter_map(|event| event.kv);
            late_events += revisions
                .filter(|kv| kv.mod_revision <= watch.progress)
                .count();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_runs_from_first_request_until_revision_is_reached() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let mut watch = WatchProgress::default();
        watch.pending.extend([(10, at(0)), (20, at(100))]);
        assert!(watch.on_progress(9, at(1)).is_empty());
        assert_eq!(watch.on_progress(15, at(101)), [Duration::from_millis(101)]);
        assert_eq!(watch.on_progress(20, at(102)), [Duration::from_millis(2)]);
        assert_eq!(watch.progress, 20);
    }
}
