//! Node heartbeat workload: each Kubernetes node updates its own Lease object every ten seconds.

use std::time::{Duration, Instant};

use super::report::{Metric, Target};
use super::server::Server;
use super::watcher::{FinalRevision, Watcher};
use super::writer::{Pace, Writer};
use super::{Benchmark, NODE_LEASES, OBJECTS, Scale};
use crate::quantile::quantile_ms;

/// The cluster sizes to measure, as (nodes, writes per second).
const NODES: [(usize, u32); 2] = [(5_000, 500), (15_000, 1_500)];
/// The number of API servers. Each watches the Lease objects, and its other watches receive no
/// events.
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
        Metric {
            label: "p99 latency at 500 writes/s",
            unit: "ms",
            target: Target::AtMostOfEtcd(0.2),
        },
        Metric {
            label: "p99 latency at 1,500 writes/s",
            unit: "ms",
            target: Target::AtMostOfEtcd(0.2),
        },
        Metric {
            label: "server CPU at 1,500 writes/s",
            unit: "cores",
            target: Target::AtMost(0.3),
        },
    ];

    fn prepare(server: &Server, scale: Scale) -> Result<Self, String> {
        let (count, _) = NODES[1];
        let keys = (0..count as u64).map(|node| OBJECTS.heartbeat(node, 0).0);
        let mut nodes = Writer::new(server, keys)?;
        nodes.create(&mut heartbeat)?;
        Ok(Self {
            nodes,
            time: scale.round_duration,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let mut figures = Vec::new();
        let mut cores = 0.0;
        for (nodes, rate) in NODES {
            let revision = server.revision()?;
            let last = FinalRevision::default();
            let watchers = (0..API_SERVERS).map(|number| {
                let others = OTHER_PREFIXES.into_iter().cycle().skip(number);
                let count = WATCHES / API_SERVERS + usize::from(number < WATCHES % API_SERVERS);
                let prefixes = std::iter::once(NODE_LEASES).chain(others).take(count);
                let prefixes: Vec<_> = prefixes.map(String::from).collect();
                Watcher::new(server, &prefixes, revision)
            });
            let watchers: Vec<_> = watchers.collect::<Result<_, _>>()?;
            let writes = std::thread::scope(|scope| {
                let threads = watchers.into_iter().map(|watcher| {
                    let last = &last;
                    scope.spawn(move || watcher.collect_arrivals(last))
                });
                let threads: Vec<_> = threads.collect();
                let (started, cpu) = (Instant::now(), server.cpu_seconds());
                let writes =
                    self.nodes
                        .write(0..nodes, Pace::PerSecond(rate), &mut heartbeat, &mut |_| {
                            started.elapsed() < self.time
                        });
                cores = (server.cpu_seconds() - cpu) / started.elapsed().as_secs_f64();
                last.set_from(&writes);
                for thread in threads {
                    thread.join().expect("watcher threads do not panic")?;
                }
                writes
            })?;
            figures.push(quantile_ms(
                writes.iter().map(|write| write.latency()),
                0.99,
            ));
        }
        figures.push(cores);
        Ok(figures)
    }
}

/// Returns a node's Lease object after `version` updates.
pub(super) fn heartbeat(node: usize, version: u64) -> Vec<u8> {
    OBJECTS.heartbeat(node as u64, version).1
}
