//! The mixture of calls with which etcd's robustness tests stand for Kubernetes, as fast as they are answered.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::report::{Figure, Target};
use super::server::{Server, decode, encode};
use super::{Bench, OBJECTS, Scale, requests};
use crate::http2::{Connection, Method, What};
use crate::quantile::quantile_ms;

const CLIENTS: usize = 20;
/// Objects of a client on average; a list asks for as many at once.
const OBJECTS_EACH: usize = 10;

/// What is measured by itself. A list is followed by a watch, which ends as soon as it has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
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

const READS: [(Kind, u32); 5] = [
    (Kind::Get, 5),
    (Kind::StaleGet, 2),
    (Kind::GetRevision, 8),
    (Kind::StaleList, 5),
    (Kind::List, 80),
];
const WRITES: [(Kind, u32); 3] = [(Kind::Update, 90), (Kind::Create, 5), (Kind::Delete, 5)];

pub(super) struct Mixture {
    time: Duration,
    /// Objects of earlier rounds are left alone.
    rounds: usize,
}

impl Bench for Mixture {
    const NAME: &'static str = "mixture";
    const FIGURES: &'static [Figure] = &[
        Figure {
            what: "throughput with 20 clients",
            unit: "1/s",
            target: Target::AtLeastOfEtcd(2.0),
        },
        p99("p99 get latency"),
        p99("p99 list latency"),
        p99("p99 watch creation latency"),
        p99("p99 write latency"),
    ];

    fn prepare(_: &Server, scale: Scale) -> Result<Self, String> {
        Ok(Self {
            time: scale.time,
            rounds: 0,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        self.rounds += 1;
        let mut load = Load::new(server, self.rounds)?;
        load.run(self.time).map_err(|error| server.fail(&error))?;
        let of = |kinds: &[Kind]| {
            let times = load.seen.iter().filter(|(kind, _)| kinds.contains(kind));
            quantile_ms(times.map(|(_, took)| *took), 0.99)
        };
        Ok(vec![
            load.seen.len() as f64 / self.time.as_secs_f64(),
            of(&[Kind::Get, Kind::StaleGet, Kind::GetRevision]),
            of(&[Kind::List, Kind::StaleList]),
            of(&[Kind::Watch]),
            of(&[Kind::Update, Kind::Create, Kind::Delete]),
        ])
    }
}

const fn p99(what: &'static str) -> Figure {
    Figure {
        what,
        unit: "ms",
        target: Target::None,
    }
}

/// Each client has a call of each sort under way, a read and a write.
struct Load {
    connection: Connection,
    range: Method,
    txn: Method,
    watch: Method,
    clients: Vec<Client>,
    open: HashMap<u32, Call>,
    random: SmallRng,
    seen: Vec<(Kind, Duration)>,
}

struct Client {
    prefix: String,
    made: usize,
    /// Keys and the revisions at which they were changed last.
    objects: Vec<(Bytes, i64)>,
    /// The newest revision that it knows.
    revision: i64,
}

struct Call {
    client: usize,
    kind: Kind,
    key: Bytes,
    began: Instant,
}

impl Load {
    fn new(server: &Server, round: usize) -> Result<Self, String> {
        let connection = server.connect()?;
        let revision = server.revision()?;
        let clients = (0..CLIENTS).map(|number| Client {
            prefix: format!("/registry/type-{round}-{number}/default/"),
            made: 0,
            objects: Vec::new(),
            revision,
        });
        Ok(Self {
            range: connection.method(requests::RANGE, &[]),
            txn: connection.method(requests::TXN, &[]),
            watch: connection.method(requests::WATCH, &[requests::REQUIRE_LEADER]),
            connection,
            clients: clients.collect(),
            open: HashMap::new(),
            random: SmallRng::seed_from_u64(1),
            seen: Vec::new(),
        })
    }

    fn run(&mut self, time: Duration) -> Result<(), String> {
        for client in 0..CLIENTS {
            self.write(client);
            self.read(client);
        }
        let until = Instant::now() + time;
        let mut events = Vec::new();
        while !self.open.is_empty() {
            let turned = self.connection.turn(None, &mut events);
            turned.map_err(|error| error.to_string())?;
            let now = Instant::now();
            for event in events.drain(..) {
                // The end of a call comes after its answer, and events of a watch may come after it was given up.
                let Some(call) = self.open.remove(&event.stream) else {
                    continue;
                };
                let What::Message(message) = event.what else {
                    return Err(format!("{:?}: the request was rejected", call.kind));
                };
                self.seen.push((call.kind, now - call.began));
                self.on_answer(&call, message)?;
                if call.kind == Kind::Watch {
                    self.connection.cancel(event.stream);
                }
                if now >= until {
                    continue;
                }
                match call.kind {
                    Kind::Update | Kind::Create | Kind::Delete => self.write(call.client),
                    Kind::List => self.send(call.client, Kind::Watch),
                    _ => self.read(call.client),
                }
            }
        }
        Ok(())
    }

    fn read(&mut self, client: usize) {
        let kind = match self.clients[client].objects.is_empty() {
            true => Kind::List,
            false => pick(&mut self.random, &READS),
        };
        self.send(client, kind);
    }

    fn write(&mut self, client: usize) {
        let kind = match self.clients[client].objects.len() {
            count if count < OBJECTS_EACH / 2 => Kind::Create,
            count if count > OBJECTS_EACH * 3 / 2 => Kind::Delete,
            _ => pick(&mut self.random, &WRITES),
        };
        self.send(client, kind);
    }

    fn send(&mut self, number: usize, kind: Kind) {
        let client = &mut self.clients[number];
        let place = self.random.random_range(0..client.objects.len().max(1));
        let known = client.objects.get(place).cloned();
        let (mut key, revision) = known.unwrap_or((Bytes::new(), 0));
        if kind == Kind::Create {
            client.made += 1;
            key = format!("{}{}", client.prefix, client.made).into();
        }
        let prefix = &client.prefix;
        let list = |at| requests::list(prefix, prefix.clone().into(), OBJECTS_EACH as i64, at);
        let value = |key: &Bytes| OBJECTS.heartbeat(key.len() as u64, revision as u64).1;
        let range = match kind {
            Kind::Get => Some(requests::get(&key, 0)),
            Kind::StaleGet => Some(requests::get(&key, client.revision)),
            Kind::GetRevision => Some(requests::get(&Bytes::from_static(b"/registry/pods"), 0)),
            Kind::List => Some(list(0)),
            Kind::StaleList => Some(list(client.revision)),
            _ => None,
        };
        let txn = match kind {
            Kind::Update => Some(requests::update(&key, value(&key), revision)),
            Kind::Create => Some(requests::create(&key, value(&key), 0)),
            Kind::Delete => Some(requests::delete(&key, revision)),
            _ => None,
        };
        let connection = &mut self.connection;
        let stream = if let Some(range) = range {
            connection.call(&self.range, |out| encode(&range, out))
        } else if let Some(txn) = txn {
            connection.call(&self.txn, |out| encode(&txn, out))
        } else {
            let stream = connection.begin(&self.watch);
            let watch = requests::watch(prefix, client.revision);
            connection.send(stream, |out| encode(&watch, out), false);
            stream
        };
        let call = Call {
            client: number,
            kind,
            key,
            began: Instant::now(),
        };
        self.open.insert(stream, call);
    }

    fn on_answer(&mut self, call: &Call, message: Bytes) -> Result<(), String> {
        let client = &mut self.clients[call.client];
        if matches!(call.kind, Kind::Update | Kind::Create | Kind::Delete) {
            let answer: pb::TxnResponse = decode(message)?;
            if !answer.succeeded {
                return Err(format!(
                    "{:?}: another client modified the object",
                    call.kind
                ));
            }
            client.revision = answer.header.unwrap_or_default().revision;
            client.objects.retain(|(key, _)| *key != call.key);
            if call.kind != Kind::Delete {
                client.objects.push((call.key.clone(), client.revision));
            }
        } else if call.kind != Kind::Watch {
            let answer: pb::RangeResponse = decode(message)?;
            let revision = answer.header.unwrap_or_default().revision;
            client.revision = client.revision.max(revision);
        }
        Ok(())
    }
}

/// One of the kinds, by weight.
fn pick(random: &mut SmallRng, kinds: &[(Kind, u32)]) -> Kind {
    let all = kinds.iter().map(|(_, weight)| weight).sum();
    let mut left: u32 = random.random_range(0..all);
    for (kind, weight) in kinds {
        if left < *weight {
            return *kind;
        }
        left -= weight;
    }
    unreachable!("less than all weights is left")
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
