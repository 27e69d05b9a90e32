//! Watch fan-out workload: updates pods while every API server watches every resource type.

use std::time::{Duration, Instant};

use super::report::{Metric, Target};
use super::watch_latency::from_commit_to_last;
use super::watcher::{Watcher, watch_writes};
use super::writer::Writer;
use super::{Benchmark, OBJECTS, PODS, Scale};
use crate::http2::Pace;
use crate::server::Server;
use crate::stats::quantile_ms;

/// The number of 15 KB pods, which are updated round-robin.
const POD_COUNT: usize = 2_000;
const UPDATES_PER_SECOND: u32 = 200;
const API_SERVERS: usize = 3;
/// The number of watched resource types, including pods.
const RESOURCE_TYPES: usize = 60;

pub(super) struct FanOut {
    pods: Writer,
    time: Duration,
}

impl Benchmark for FanOut {
    const NAME: &'static str = "fan-out";
    const METRICS: &'static [Metric] = &[Metric::new(
        "p99 latency from commit to the last watcher",
        "ms",
        Target::AtMost(5.0),
    )];

    fn prepare(server: &Server, scale: Scale) -> Result<Self, String> {
        Ok(Self {
            pods: Writer::pods(server, POD_COUNT, pod)?,
            time: scale.round_duration,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let revision = server.revision()?;
        let others = (1..RESOURCE_TYPES).map(|number| format!("/registry/type-{number}/"));
        let prefixes: Vec<_> = std::iter::once(PODS.to_owned()).chain(others).collect();
        let watchers = (0..API_SERVERS).map(|_| Watcher::new(server, &prefixes, revision));
        let (writes, arrivals) = watch_writes(watchers.collect::<Result<_, _>>()?, || {
            let (started, pace) = (Instant::now(), Pace::PerSecond(UPDATES_PER_SECOND));
            self.pods
                .write(POD_COUNT, pace, |_| started.elapsed() < self.time)
        })?;
        let latencies = from_commit_to_last(&writes, &arrivals)?;
        Ok(vec![quantile_ms(latencies, 0.99)])
    }
}

fn pod(number: usize, version: u64) -> Vec<u8> {
    OBJECTS.pod(number as u64, version).1
}
