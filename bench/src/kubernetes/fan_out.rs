//! Pods that change while every API server watches every type of resource.

use std::time::{Duration, Instant};

use super::delays::from_commit_to_last;
use super::report::{Figure, Target};
use super::server::Server;
use super::watcher::{Last, Watcher};
use super::writer::{Pace, Writer};
use super::{Bench, OBJECTS, PODS, Scale};
use crate::quantile::quantile_ms;

/// Pods of 15 KB, updated in turn.
const COUNT: u64 = 2_000;
const UPDATES_PER_SECOND: u32 = 200;
const API_SERVERS: usize = 3;
/// Types of resources, of which pods are one.
const TYPES: usize = 60;

pub(super) struct FanOut {
    pods: Writer,
    time: Duration,
}

impl Bench for FanOut {
    const NAME: &'static str = "fan-out";
    const FIGURES: &'static [Figure] = &[Figure {
        what: "p99 latency from commit to the last watcher",
        unit: "ms",
        target: Target::AtMost(5.0),
    }];

    fn prepare(server: &Server, scale: Scale) -> Result<Self, String> {
        let mut pods = Writer::new(server, (0..COUNT).map(|pod| OBJECTS.pod(pod, 0).0))?;
        pods.create(&mut pod)?;
        Ok(Self {
            pods,
            time: scale.time,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let revision = server.revision()?;
        let others = (1..TYPES).map(|number| format!("/registry/type-{number}/"));
        let prefixes: Vec<_> = std::iter::once(PODS.to_owned()).chain(others).collect();
        let watchers = (0..API_SERVERS).map(|_| Watcher::new(server, &prefixes, revision));
        let watchers: Vec<_> = watchers.collect::<Result<_, _>>()?;
        let last = Last::default();
        let (writes, arrivals) = std::thread::scope(|scope| {
            let threads = watchers.into_iter().map(|watcher| {
                let last = &last;
                scope.spawn(move || watcher.follow(last))
            });
            let threads: Vec<_> = threads.collect();
            let began = Instant::now();
            let pace = Pace::PerSecond(UPDATES_PER_SECOND);
            let goes_on = &mut |_| began.elapsed() < self.time;
            let writes = self.pods.write(0..COUNT as usize, pace, &mut pod, goes_on);
            last.tell_of(&writes);
            let arrivals = threads
                .into_iter()
                .map(|thread| thread.join().expect("no panic"));
            let arrivals = arrivals.collect::<Result<Vec<_>, _>>()?;
            Ok::<_, String>((writes?, arrivals))
        })?;
        let delays = from_commit_to_last(&writes, &arrivals)?;
        Ok(vec![quantile_ms(delays.into_iter(), 0.99)])
    }
}

fn pod(number: usize, version: u64) -> Vec<u8> {
    OBJECTS.pod(number as u64, version).1
}
