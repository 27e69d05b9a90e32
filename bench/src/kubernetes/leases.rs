//! Events of a cluster that were all made together, and end together, while nodes go on saying that they are alive.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::event::EventType;

use super::heartbeats::heartbeat;
use super::report::{Figure, Target};
use super::requests;
use super::server::{Server, decode, encode};
use super::watcher::Watcher;
use super::writer::{Pace, Write, Writer};
use super::{Bench, EVENTS, OBJECTS, Scale};
use crate::http2::{Connection, What};

const NODES: u64 = 5_000;
const HEARTBEATS_PER_SECOND: u32 = 500;
/// Events, each with a lease of its own.
const COUNT: usize = 10_000;
/// Long enough for making them all, also in a cluster on a busy machine.
const SECONDS_TO_LIVE: i64 = 10;
/// How long it may take until all have ended.
const PATIENCE: Duration = Duration::from_secs(60);
const IN_FLIGHT: usize = 64;

pub(super) struct Leases {
    nodes: Writer,
    /// Events that were made so far: none is made twice.
    made: u64,
}

impl Bench for Leases {
    const NAME: &'static str = "leases";
    const FIGURES: &'static [Figure] = &[
        Figure {
            what: "max write latency while 10,000 leases expire",
            unit: "ms",
            target: Target::AtMost(20.0),
        },
        Figure {
            what: "time from the first expiry to the last",
            unit: "s",
            target: Target::None,
        },
    ];

    fn prepare(server: &Server, _: Scale) -> Result<Self, String> {
        let keys = (0..NODES).map(|node| OBJECTS.heartbeat(node, 0).0);
        let mut nodes = Writer::new(server, keys)?;
        nodes.create(&mut heartbeat)?;
        Ok(Self { nodes, made: 0 })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let first = self.made;
        self.made += COUNT as u64;
        let revision = server.revision()?;
        make_events(server, first)?;
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let watching = scope.spawn(|| {
                let ends = wait_for_ends(server, revision);
                is_over.store(true, Ordering::Relaxed);
                ends
            });
            let writes = self.nodes.write(
                0..NODES as usize,
                Pace::PerSecond(HEARTBEATS_PER_SECOND),
                &mut heartbeat,
                &mut |_| !is_over.load(Ordering::Relaxed),
            )?;
            let [began, ended] = watching.join().expect("no panic")?;
            let meanwhile = writes
                .iter()
                .filter(|write| write.answered >= began && write.due <= ended);
            let longest = meanwhile.map(Write::took).max().unwrap_or_default();
            Ok(vec![
                longest.as_secs_f64() * 1000.0,
                (ended - began).as_secs_f64(),
            ])
        })
    }
}

/// Grants the leases, then makes an event with each.
fn make_events(server: &Server, first: u64) -> Result<(), String> {
    let mut connection = server.connect()?;
    let grant = pb::LeaseGrantRequest {
        ttl: SECONDS_TO_LIVE,
        ..Default::default()
    };
    let granted: Vec<pb::LeaseGrantResponse> =
        call_each(&mut connection, requests::LEASE_GRANT, |_| grant)?;
    let made: Vec<pb::TxnResponse> = call_each(&mut connection, requests::TXN, |number| {
        let (key, value) = OBJECTS.event(first + number as u64);
        requests::create(&key.into(), value, granted[number].id)
    })?;
    match made.iter().all(|answer| answer.succeeded) {
        true => Ok(()),
        false => Err(server.fail(&"a Kubernetes Event object already exists")),
    }
}

/// Makes as many calls as there are events; some are under way at a time.
fn call_each<Request: Message, Answer: Message + Default>(
    connection: &mut Connection,
    path: &str,
    request: impl Fn(usize) -> Request,
) -> Result<Vec<Answer>, String> {
    let method = connection.method(path, &[]);
    let mut open = HashSet::new();
    let (mut sent, mut answers, mut events) = (0, Vec::new(), Vec::new());
    while answers.len() < COUNT {
        while sent < COUNT && open.len() < IN_FLIGHT {
            open.insert(connection.call(&method, |out| encode(&request(sent), out)));
            sent += 1;
        }
        let turned = connection.turn(None, &mut events);
        turned.map_err(|error| format!("{path}: {error}"))?;
        for event in events.drain(..) {
            match event.what {
                What::Message(message) => {
                    open.remove(&event.stream);
                    answers.push(decode(message)?);
                }
                What::End if open.contains(&event.stream) => {
                    return Err(format!("{path}: the request was rejected"));
                }
                What::End => {}
            }
        }
    }
    Ok(answers)
}

/// Waits until all events that were made after a revision are gone; returns when the first and the last one went.
fn wait_for_ends(server: &Server, revision: i64) -> Result<[Instant; 2], String> {
    let mut watcher = Watcher::new(server, &[EVENTS.to_owned()], revision)?;
    let began = Instant::now();
    let (mut first, mut gone) = (None, 0);
    loop {
        for (_, response, at) in watcher.turn(Some(Instant::now() + Duration::from_millis(50)))? {
            let ends = response.events.iter();
            let ends = ends.filter(|event| event.r#type() == EventType::Delete);
            gone += ends.count();
            if gone > 0 {
                let first = *first.get_or_insert(at);
                if gone >= COUNT {
                    return Ok([first, at]);
                }
            }
        }
        if began.elapsed() > PATIENCE {
            let left = COUNT - gone;
            return Err(server.fail(&format!("{left} leases have not expired after a minute")));
        }
    }
}
