//! Mass lease expiry workload: many Kubernetes Event objects expire together while nodes send
//! heartbeats.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::event::EventType;

use super::heartbeats::heartbeat;
use super::report::{Metric, Target};
use super::requests;
use super::server::{Server, decode, encode};
use super::watcher::Watcher;
use super::writer::{Pace, Write, Writer};
use super::{Benchmark, EVENTS, OBJECTS, Scale};
use crate::http2::{Connection, EventKind};

const NODES: u64 = 5_000;
const HEARTBEATS_PER_SECOND: u32 = 500;
/// The number of Event objects per round. Each has its own lease.
const EVENT_COUNT: usize = 10_000;
/// The lease TTL. It is long enough to create all Event objects, even in a cluster on a busy
/// machine.
const TTL_SECONDS: i64 = 10;
/// The timeout for all leases to expire.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(60);
const IN_FLIGHT: usize = 64;

pub(super) struct Leases {
    nodes: Writer,
    /// The number of Event objects created so far, which keeps keys unique across rounds.
    events_created: u64,
}

impl Benchmark for Leases {
    const NAME: &'static str = "leases";
    const METRICS: &'static [Metric] = &[
        Metric {
            label: "max write latency while 10,000 leases expire",
            unit: "ms",
            target: Target::AtMost(20.0),
        },
        Metric {
            label: "time from the first expiry to the last",
            unit: "s",
            target: Target::None,
        },
    ];

    fn prepare(server: &Server, _: Scale) -> Result<Self, String> {
        let keys = (0..NODES).map(|node| OBJECTS.heartbeat(node, 0).0);
        let mut nodes = Writer::new(server, keys)?;
        nodes.create(&mut heartbeat)?;
        Ok(Self {
            nodes,
            events_created: 0,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let first = self.events_created;
        self.events_created += EVENT_COUNT as u64;
        let revision = server.revision()?;
        create_events(server, first)?;
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let watching = scope.spawn(|| {
                let expiry = wait_for_expiry(server, revision);
                is_done.store(true, Ordering::Relaxed);
                expiry
            });
            let writes = self.nodes.write(
                0..NODES as usize,
                Pace::PerSecond(HEARTBEATS_PER_SECOND),
                &mut heartbeat,
                &mut |_| !is_done.load(Ordering::Relaxed),
            )?;
            let [started, ended] = watching
                .join()
                .expect("the watcher thread does not panic")?;
            let during = writes
                .iter()
                .filter(|write| write.acked >= started && write.due <= ended);
            let longest = during.map(Write::latency).max().unwrap_or_default();
            Ok(vec![
                longest.as_secs_f64() * 1000.0,
                (ended - started).as_secs_f64(),
            ])
        })
    }
}

/// Grants the leases, then creates one Event object per lease, numbered from `first`.
fn create_events(server: &Server, first: u64) -> Result<(), String> {
    let mut connection = server.connect()?;
    let grant = pb::LeaseGrantRequest {
        ttl: TTL_SECONDS,
        ..Default::default()
    };
    let granted: Vec<pb::LeaseGrantResponse> =
        call_each(&mut connection, requests::LEASE_GRANT, |_| grant)?;
    let created: Vec<pb::TxnResponse> = call_each(&mut connection, requests::TXN, |number| {
        let (key, value) = OBJECTS.event(first + number as u64);
        requests::create(&key.into(), value, granted[number].id)
    })?;
    match created.iter().all(|response| response.succeeded) {
        true => Ok(()),
        false => Err(server.fail(&"a Kubernetes Event object already exists")),
    }
}

/// Sends one request per Event object, with at most [`IN_FLIGHT`] outstanding. Returns the
/// responses in arrival order.
fn call_each<Request: Message, Response: Message + Default>(
    connection: &mut Connection,
    path: &str,
    request: impl Fn(usize) -> Request,
) -> Result<Vec<Response>, String> {
    let method = connection.method(path, &[]);
    let mut open = HashSet::new();
    let (mut sent, mut responses, mut events) = (0, Vec::new(), Vec::new());
    while responses.len() < EVENT_COUNT {
        while sent < EVENT_COUNT && open.len() < IN_FLIGHT {
            open.insert(connection.call(&method, |out| encode(&request(sent), out)));
            sent += 1;
        }
        let polled = connection.exchange(None, &mut events);
        polled.map_err(|error| format!("{path}: {error}"))?;
        for event in events.drain(..) {
            match event.kind {
                EventKind::Message(message) => {
                    open.remove(&event.stream);
                    responses.push(decode(message)?);
                }
                EventKind::End if open.contains(&event.stream) => {
                    return Err(format!("{path}: the request was rejected"));
                }
                EventKind::End => {}
            }
        }
    }
    Ok(responses)
}

/// Waits until all Event objects created after `revision` are deleted. Returns the times of the
/// first and last deletion.
fn wait_for_expiry(server: &Server, revision: i64) -> Result<[Instant; 2], String> {
    let mut watcher = Watcher::new(server, &[EVENTS.to_owned()], revision)?;
    let started = Instant::now();
    let (mut first, mut deleted) = (None, 0);
    loop {
        for (_, response, at) in watcher.poll(Some(Instant::now() + Duration::from_millis(50)))? {
            let deletes = response.events.iter();
            let deletes = deletes.filter(|event| event.r#type() == EventType::Delete);
            deleted += deletes.count();
            if deleted > 0 {
                let first = *first.get_or_insert(at);
                if deleted >= EVENT_COUNT {
                    return Ok([first, at]);
                }
            }
        }
        if started.elapsed() > EXPIRY_TIMEOUT {
            let left = EVENT_COUNT - deleted;
            return Err(server.fail(&format!("{left} leases have not expired after a minute")));
        }
    }
}
