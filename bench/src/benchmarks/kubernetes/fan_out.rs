//! Watch fan-out workload: updates pods while every API server watches every resource type.

use std::time::{Duration, Instant};

use super::report::{Metric, Target};
use super::server::Server;
use super::watch_latency::from_commit_to_last;
use super::watcher::{FinalRevision, Watcher};
use super::writer::{Pace, Writer};
use super::{Benchmark, OBJECTS, PODS, Scale};
use crate::quantile::quantile_ms;

/// The number of 15 KB pods, which are updated round-robin.
const POD_COUNT: u64 = 2_000;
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
    const METRICS: &'static [Metric] = &[Metric {
        label: "p99 latency from commit to the last watcher",
        unit: "ms",
        target: Target::AtMost(5.0),
    }];

    fn prepare(server: &Server, scale: Scale) -> Result<Self, String> {
        let mut pods = Writer::new(server, (0..POD_COUNT).map(|pod| OBJECTS.pod(pod, 0).0))?;
        pods.create(&mut pod)?;
        Ok(Self {
            pods,
            time: scale.round_duration,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let revision = server.revision()?;
        let others = (1..RESOURCE_TYPES).map(|number| format!("/registry/type-{number}/"));
        let prefixes: Vec<_> = std::iter::once(PODS.to_owned()).chain(others).collect();
        let watchers = (0..API_SERVERS).map(|_| Watcher::new(server, &prefixes, revision));
        let watchers: Vec<_> = watchers.collect::<Result<_, _>>()?;
        let last = FinalRevision::default();
        let (writes, arrivals) = std::thread::scope(|scope| {
            let threads = watchers.into_iter().map(|watcher| {
                let last = &last;
                scope.spawn(move || watcher.collect_arrivals(last))
            });
            let threads: Vec<_> = threads.collect();
            let started = Instant::now();
            let pace = Pace::PerSecond(UPDATES_PER_SECOND);
            let keep_going = &mut |_| started.elapsed() < self.time;
            let writes = self
                .pods
                .write(0..POD_COUNT as usize, pace, &mut pod, keep_going);
            last.set_from(&writes);
            let arrivals = threads
                .into_iter()
                .map(|thread| thread.join().expect("watcher threads do not panic"));
            let arrivals = arrivals.collect::<Result<Vec<_>, _>>()?;
            Ok::<_, String>((writes?, arrivals))
        })?;
        let latencies = from_commit_to_last(&writes, &arrivals)?;
        Ok(vec![quantile_ms(latencies.into_iter(), 0.99)])
    }
}

fn pod(number: usize, version: u64) -> Vec<u8> {
    OBJECTS.pod(number as u64, version).1
}
