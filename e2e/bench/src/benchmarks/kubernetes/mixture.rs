//! Mixed workload: the Kubernetes traffic profile of etcd's robustness tests, at maximum
//! throughput.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::report::{Metric, Target};
use super::{Benchmark, OBJECTS, Scale, requests};
use crate::http2::{Connection, EventKind, Method, decode};
use crate::server::Server;
use crate::stats::quantile_ms;
use RequestKind::{Create, Delete, Get, GetRevision, List, StaleGet, StaleList, Update, Watch};

const CLIENTS: usize = 20;
/// The average number of keys that each client owns. Each list request also uses this number as its
/// `limit`.
const OBJECTS_PER_CLIENT: usize = 10;

/// A type of request. Latencies are recorded per type. A client follows each `List` with a `Watch`,
/// and cancels that watch as soon as the server confirms its creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum RequestKind {
    Get,
    StaleGet,
    GetRevision,
    StaleList,
    List,
    Watch,
    Update,
    Create,
    Delete,
}

const READS: [(RequestKind, u32); 5] = [
    (Get, 5),
    (StaleGet, 2),
    (GetRevision, 8),
    (StaleList, 5),
    (List, 80),
];
const WRITES: [(RequestKind, u32); 3] = [(Update, 90), (Create, 5), (Delete, 5)];

pub(super) struct Mixture {
    time: Duration,
    /// The number of benchmark rounds run so far. Each round uses its own key prefixes.
    rounds: usize,
}

impl Benchmark for Mixture {
    const NAME: &'static str = "mixture";
    const METRICS: &'static [Metric] = &[
        Metric::new(
            "throughput with 20 clients",
            "1/s",
            Target::AtLeastOfEtcd(2.0),
        ),
        p99("p99 get latency"),
        p99("p99 list latency"),
        p99("p99 watch creation latency"),
        p99("p99 write latency"),
    ];

    fn prepare(_: &Server, scale: Scale) -> Result<Self, String> {
        Ok(Self {
            time: scale.round_duration,
            rounds: 0,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        self.rounds += 1;
        let mut load = LoadGenerator::new(server, self.rounds)?;
        load.run(self.time)?;
        let p99_of = |kinds: &[RequestKind]| {
            let times = load
                .latencies
                .iter()
                .filter(|(kind, _)| kinds.contains(kind));
            quantile_ms(times.map(|(_, took)| *took), 0.99)
        };
        Ok(vec![
            load.latencies.len() as f64 / self.time.as_secs_f64(),
            p99_of(&[Get, StaleGet, GetRevision]),
            p99_of(&[List, StaleList]),
            p99_of(&[Watch]),
            p99_of(&[Update, Create, Delete]),
        ])
    }
}

const fn p99(label: &'static str) -> Metric {
    Metric::new(label, "ms", Target::None)
}

/// Runs all emulated clients over one connection. Each client keeps one read and one write in
/// flight.
struct LoadGenerator {
    connection: Connection,
    range: Method,
    txn: Method,
    watch: Method,
    clients: Vec<Client>,
    in_flight: HashMap<u32, Call>,
    random: SmallRng,
    latencies: Vec<(RequestKind, Duration)>,
}

struct Client {
    prefix: String,
    objects_created: usize,
    /// The client's keys and their mod revisions.
    objects: Vec<(Bytes, i64)>,
    /// The latest revision that the client has seen.
    revision: i64,
}

struct Call {
    client: usize,
    kind: RequestKind,
    key: Bytes,
    started: Instant,
}

impl LoadGenerator {
    fn new(server: &Server, round: usize) -> Result<Self, String> {
        let connection = server.connect()?;
        let revision = server.revision()?;
        let clients = (0..CLIENTS).map(|number| Client {
            prefix: format!("/registry/type-{round}-{number}/default/"),
            objects_created: 0,
            objects: Vec::new(),
            revision,
        });
        Ok(Self {
            range: connection.method(requests::RANGE, &[]),
            txn: connection.method(requests::TXN, &[]),
            watch: connection.method(requests::WATCH, &[requests::REQUIRE_LEADER]),
            connection,
            clients: clients.collect(),
            in_flight: HashMap::new(),
            random: SmallRng::seed_from_u64(1),
            latencies: Vec::new(),
        })
    }

    fn run(&mut self, time: Duration) -> Result<(), String> {
        for client in 0..CLIENTS {
            self.write(client);
            self.read(client);
        }
        let until = Instant::now() + time;
        let mut events = Vec::new();
        while !self.in_flight.is_empty() {
            self.connection.exchange(None, &mut events)?;
            let now = Instant::now();
            for event in events.drain(..) {
                // A call is removed from `in_flight` when its first response arrives. Ignore
                // anything that arrives on its stream after that, such as the end of the stream, or
                // watch events that the server sent before the watch was canceled.
                let Some(call) = self.in_flight.remove(&event.stream) else {
                    continue;
                };
                let EventKind::Message(message) = event.kind else {
                    return Err(format!("{:?}: the request was rejected", call.kind));
                };
                self.latencies.push((call.kind, now - call.started));
                self.on_response(&call, message)?;
                if call.kind == Watch {
                    self.connection.cancel(event.stream);
                }
                if now >= until {
                    continue;
                }
                match call.kind {
                    Update | Create | Delete => self.write(call.client),
                    List => self.send(call.client, Watch),
                    _ => self.read(call.client),
                }
            }
        }
        Ok(())
    }

    fn read(&mut self, client: usize) {
        let kind = match self.clients[client].objects.is_empty() {
            true => List,
            false => pick(&mut self.random, &READS),
        };
        self.send(client, kind);
    }

    fn write(&mut self, client: usize) {
        let kind = match self.clients[client].objects.len() {
            count if count < OBJECTS_PER_CLIENT / 2 => Create,
            count if count > OBJECTS_PER_CLIENT * 3 / 2 => Delete,
            _ => pick(&mut self.random, &WRITES),
        };
        self.send(client, kind);
    }

    fn send(&mut self, number: usize, kind: RequestKind) {
        let client = &mut self.clients[number];
        let index = self.random.random_range(0..client.objects.len().max(1));
        let known = client.objects.get(index).cloned();
        let (mut key, revision) = known.unwrap_or((Bytes::new(), 0));
        if kind == Create {
            client.objects_created += 1;
            key = format!("{}{}", client.prefix, client.objects_created).into();
        }
        let prefix = &client.prefix;
        let list =
            |at| requests::list(prefix, prefix.clone().into(), OBJECTS_PER_CLIENT as i64, at);
        let value = |key: &Bytes| OBJECTS.heartbeat(key.len() as u64, revision as u64).1;
        let Self {
            connection,
            range,
            txn,
            watch,
            ..
        } = self;
        let stream = match kind {
            Get => connection.call(range, &requests::get(&key, 0)),
            StaleGet => connection.call(range, &requests::get(&key, client.revision)),
            GetRevision => connection.call(range, &requests::get(&"/registry/pods".into(), 0)),
            List => connection.call(range, &list(0)),
            StaleList => connection.call(range, &list(client.revision)),
            Update => connection.call(txn, &requests::update(&key, value(&key), revision)),
            Create => connection.call(txn, &requests::create(&key, value(&key), 0)),
            Delete => connection.call(txn, &requests::delete(&key, revision)),
            Watch => {
                let stream = connection.open_stream(watch);
                connection.send(stream, &requests::watch(prefix, client.revision), false);
                stream
            }
        };
        let call = Call {
            client: number,
            kind,
            key,
            started: Instant::now(),
        };
        self.in_flight.insert(stream, call);
    }

    fn on_response(&mut self, call: &Call, message: Bytes) -> Result<(), String> {
        let client = &mut self.clients[call.client];
        if matches!(call.kind, Update | Create | Delete) {
            let response: pb::TxnResponse = decode(message)?;
            if !response.succeeded {
                return Err(format!(
                    "{:?}: another client modified the object",
                    call.kind
                ));
            }
            client.revision = response.header.unwrap_or_default().revision;
            client.objects.retain(|(key, _)| *key != call.key);
            if call.kind != Delete {
                client.objects.push((call.key.clone(), client.revision));
            }
        } else if call.kind != Watch {
            let response: pb::RangeResponse = decode(message)?;
            let revision = response.header.unwrap_or_default().revision;
            client.revision = client.revision.max(revision);
        }
        Ok(())
    }
}

/// Samples a request type from (type, weight) pairs.
fn pick(random: &mut SmallRng, kinds: &[(RequestKind, u32)]) -> RequestKind {
    let all = kinds.iter().map(|(_, weight)| weight).sum();
    let mut left: u32 = random.random_range(0..all);
    for (kind, weight) in kinds {
        if left < *weight {
            return *kind;
        }
        left -= weight;
    }
    unreachable!("the sample is less than the total weight")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_picked_by_weight() {
        let mut random = SmallRng::seed_from_u64(1);
        let mut counts = HashMap::new();
        for _ in 0..10_000 {
            *counts.entry(pick(&mut random, &READS)).or_insert(0) += 1;
        }
        for (kind, weight) in READS {
            let count = counts[&kind];
            let expected = weight * 100;
            assert!(
                (expected * 3 / 4..expected * 5 / 4).contains(&count),
                "{kind:?}: {count}"
            );
        }
    }
}
