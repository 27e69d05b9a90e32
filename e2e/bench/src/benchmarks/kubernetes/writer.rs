//! A client that creates and updates objects with optimistic concurrency. It tracks each object's
//! mod revision, as kube-apiserver's cache does.

use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use super::{OBJECTS, requests};
use crate::http2::{Connection, EventKind, Method, Pace, decode};
use crate::server::Server;

/// The timing and revision of an acknowledged write.
#[derive(Clone, Copy)]
pub(super) struct Write {
    /// The scheduled send time.
    pub(super) due: Instant,
    pub(super) acked: Instant,
    pub(super) revision: i64,
}

impl Write {
    pub(super) fn latency(&self) -> Duration {
        self.acked.saturating_duration_since(self.due)
    }
}

/// Returns the highest latency, in milliseconds, of the writes that overlap the interval `time`.
pub(super) fn max_latency_ms(writes: &[Write], time: &Range<Instant>) -> f64 {
    let overlaps = |write: &&Write| write.acked >= time.start && write.due <= time.end;
    let longest = writes.iter().filter(overlaps).map(Write::latency).max();
    longest.unwrap_or_default().as_secs_f64() * 1000.0
}

/// A function that builds a value from an object's index and version.
type ValueFn = Box<dyn Fn(usize, u64) -> Vec<u8>>;

struct Object {
    key: Bytes,
    /// The object's mod revision, or 0 before it is created.
    revision: i64,
    version: u64,
    is_in_flight: bool,
}

/// Writes a fixed set of Kubernetes objects to the server over one connection.
pub(super) struct Writer {
    connection: Connection,
    txn: Method,
    objects: Vec<Object>,
    next: usize,
    pub(super) value: ValueFn,
}

impl Writer {
    /// Stores the Kubernetes Lease objects of `count` nodes, and returns a writer that updates
    /// them.
    pub(super) fn nodes(server: &Server, count: u64) -> Result<Self, String> {
        let keys = (0..count).map(|node| OBJECTS.heartbeat(node, 0).0);
        let value = |node, version| OBJECTS.heartbeat(node as u64, version).1;
        Self::create(server, keys, Box::new(value))
    }

    /// Stores `count` pods, and returns a writer that updates them. The `value` function builds a
    /// pod's value from its index and version.
    pub(super) fn pods(
        server: &Server,
        count: usize,
        value: fn(usize, u64) -> Vec<u8>,
    ) -> Result<Self, String> {
        let keys = (0..count as u64).map(|pod| OBJECTS.pod(pod, 0).0);
        Self::create(server, keys, Box::new(value))
    }

    fn create(
        server: &Server,
        keys: impl Iterator<Item = String>,
        value: ValueFn,
    ) -> Result<Self, String> {
        let connection = server.connect()?;
        let objects = keys.map(|key| Object {
            key: key.into(),
            revision: 0,
            version: 0,
            is_in_flight: false,
        });
        let mut writer = Self {
            txn: connection.method(requests::TXN, &[]),
            connection,
            objects: objects.collect(),
            next: 0,
            value,
        };
        let count = writer.objects.len();
        writer.write(count, Pace::InFlight(64), |sent| sent < count)?;
        Ok(writer)
    }

    /// Writes the first `count` objects in round-robin order, for as long as `keep_going` returns
    /// `true`. Then waits for the outstanding responses. `keep_going` receives the number of writes
    /// sent so far.
    pub(super) fn write(
        &mut self,
        count: usize,
        pace: Pace,
        keep_going: impl Fn(usize) -> bool,
    ) -> Result<Vec<Write>, String> {
        let started = Instant::now();
        let mut in_flight = HashMap::new();
        let mut events = Vec::new();
        let mut writes = Vec::new();
        let mut sent = 0;
        loop {
            let now = Instant::now();
            let mut is_done = false;
            let due = loop {
                let due = match pace {
                    Pace::PerSecond(rate) => started + Duration::from_secs(sent as u64) / rate,
                    Pace::InFlight(limit) if in_flight.len() < limit => now,
                    Pace::InFlight(_) => break None,
                };
                is_done = !keep_going(sent);
                if is_done {
                    break None;
                }
                if due > now {
                    break Some(due);
                }
                if self.next >= count {
                    self.next = 0;
                }
                if self.objects[self.next].is_in_flight {
                    break None;
                }
                in_flight.insert(self.send(), (self.next, due));
                self.next += 1;
                sent += 1;
            };
            if is_done && in_flight.is_empty() {
                return Ok(writes);
            }
            self.connection.exchange(due, &mut events)?;
            let acked = Instant::now();
            for event in events.drain(..) {
                let EventKind::Message(message) = event.kind else {
                    if in_flight.contains_key(&event.stream) {
                        return Err("a write was rejected".into());
                    }
                    continue;
                };
                let found = in_flight.remove(&event.stream);
                let (number, due) = found.ok_or("received a response that matches no request")?;
                let revision = self.on_response(number, message)?;
                writes.push(Write {
                    due,
                    acked,
                    revision,
                });
            }
        }
    }

    /// Queues the write of the next object, and returns its stream ID.
    fn send(&mut self) -> u32 {
        let object = &mut self.objects[self.next];
        object.is_in_flight = true;
        let value = (self.value)(self.next, object.version);
        let request = match object.revision {
            0 => requests::create(&object.key, value, 0),
            revision => requests::update(&object.key, value, revision),
        };
        self.connection.call(&self.txn, &request)
    }

    fn on_response(&mut self, number: usize, message: Bytes) -> Result<i64, String> {
        let response: pb::TxnResponse = decode(message)?;
        let object = &mut self.objects[number];
        if !response.succeeded {
            let key = String::from_utf8_lossy(&object.key);
            return Err(format!("another client modified {key}"));
        }
        object.is_in_flight = false;
        object.version += 1;
        object.revision = response.header.unwrap_or_default().revision;
        Ok(object.revision)
    }
}
