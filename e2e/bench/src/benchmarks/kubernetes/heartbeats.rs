//! Node heartbeat workload: each Kubernetes node updates its own Lease object every ten seconds.

use std::time::{Duration, Instant};

use super::report::{Bound, Metric, Target};
use super::watcher::{Watcher, watch_writes};
use super::writer::{Write, Writer};
use super::{Benchmark, NODE_LEASES, Scale};
use crate::http2::Pace;
use crate::server::Server;
use crate::stats::quantile_ms;

/// The Kubernetes cluster sizes to measure, as (nodes, heartbeat writes per second).
const NODES: [(usize, u32); 2] = [(5_000, 500), (15_000, 1_500)];
/// The number of emulated API servers. Each has one watch on the Lease objects of the Kubernetes
/// nodes. Each also has a few idle watches on `OTHER_PREFIXES`.
const API_SERVERS: usize = 3;
const OTHER_PREFIXES: [&str; 3] = ["/registry/nodes/", "/registry/pods/", "/registry/services/"];
/// The total number of watches across all API servers.
const WATCHES: usize = 11;

pub(super) struct Heartbeats {
    nodes: Writer,
    time: Duration,
}

impl Benchmark for Heartbeats {
    const NAME: &'static str = "heartbeats";
    const METRICS: &'static [Metric] = &[
        Metric::new(
            "p99 latency at 500 writes/s",
            "ms",
            Target::AtMostOfEtcd(0.2),
        ),
        Metric::new(
            "p99 latency at 1,500 writes/s",
            "ms",
            Target::AtMostOfEtcd(0.2),
        ),
        Metric::new("server CPU at 1,500 writes/s", "cores", Target::AtMost(0.3)),
        // On a busy machine, both servers get the same share of the cores, so only the CPU time per
        // write tells them apart.
        Metric::new("server CPU per write at 1,500 writes/s", "ms", Target::None)
            .with_bound(Bound::BelowEtcd),
    ];

    fn prepare(server: &Server, scale: Scale) -> Result<Self, String> {
        Ok(Self {
            nodes: Writer::nodes(server, NODES[1].0 as u64)?,
            time: scale.round_duration,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let mut figures = Vec::new();
        let mut cores = 0.0;
        let mut cpu_ms_per_write = 0.0;
        for (nodes, rate) in NODES {
            let revision = server.revision()?;
            let watchers = (0..API_SERVERS).map(|number| {
                let others = OTHER_PREFIXES.into_iter().cycle().skip(number);
                let count = WATCHES / API_SERVERS + usize::from(number < WATCHES % API_SERVERS);
                let prefixes = std::iter::once(NODE_LEASES).chain(others).take(count);
                let prefixes: Vec<_> = prefixes.map(String::from).collect();
                Watcher::new(server, &prefixes, revision)
            });
            let (writes, _) = watch_writes(watchers.collect::<Result<_, _>>()?, || {
                let (started, cpu) = (Instant::now(), server.cpu_seconds());
                let keep_going = |_| started.elapsed() < self.time;
                let writes = self.nodes.write(nodes, Pace::PerSecond(rate), keep_going)?;
                let cpu_seconds = server.cpu_seconds() - cpu;
                cores = cpu_seconds / started.elapsed().as_secs_f64();
                cpu_ms_per_write = 1e3 * cpu_seconds / writes.len() as f64;
                Ok(writes)
            })?;
            figures.push(quantile_ms(writes.iter().map(Write::latency), 0.99));
        }
        figures.extend([cores, cpu_ms_per_write]);
        Ok(figures)
    }
}
