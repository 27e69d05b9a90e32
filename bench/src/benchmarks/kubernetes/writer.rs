//! A client that creates and updates objects with optimistic concurrency. It tracks each object's
//! mod revision, as kube-apiserver's cache does.

use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use super::requests;
use super::server::{Server, decode, encode};
use crate::http2::{Connection, EventKind, Method};

/// The schedule for sending writes.
#[derive(Clone, Copy)]
pub(super) enum Pace {
    /// Open loop at a fixed rate. Latency counts from the scheduled send time, which avoids
    /// coordinated omission.
    PerSecond(u32),
    /// Closed loop with this many writes in flight.
    InFlight(usize),
}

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

struct Object {
    key: Bytes,
    /// The object's mod revision, or 0 before it is created.
    revision: i64,
    version: u64,
    is_in_flight: bool,
}

/// Writes a fixed set of objects over one connection.
pub(super) struct Writer {
    connection: Connection,
    txn: Method,
    objects: Vec<Object>,
    next: usize,
}

impl Writer {
    /// Connects a writer for the objects with these keys, which must not exist yet.
    pub(super) fn new(server: &Server, keys: impl Iterator<Item = String>) -> Result<Self, String> {
        let connection = server.connect()?;
        let objects = keys.map(|key| Object {
            key: key.into(),
            revision: 0,
            version: 0,
            is_in_flight: false,
        });
        Ok(Self {
            txn: connection.method(requests::TXN, &[]),
            connection,
            objects: objects.collect(),
            next: 0,
        })
    }

    /// Creates all objects.
    pub(super) fn create(
        &mut self,
        value: &mut dyn FnMut(usize, u64) -> Vec<u8>,
    ) -> Result<(), String> {
        let count = self.objects.len();
        let all = 0..count;
        let written = self.write(all, Pace::InFlight(64), value, &mut |sent| sent < count);
        written.map(drop)
    }

    /// Writes the objects in `indexes` round-robin while `keep_going` returns `true`, then waits
    /// for the remaining responses.
    ///
    /// `keep_going` receives the number of writes sent. `value` builds a value from an object's
    /// index and version.
    pub(super) fn write(
        &mut self,
        indexes: Range<usize>,
        pace: Pace,
        value: &mut dyn FnMut(usize, u64) -> Vec<u8>,
        keep_going: &mut dyn FnMut(usize) -> bool,
    ) -> Result<Vec<Write>, String> {
        let started = Instant::now();
        let mut open = HashMap::new();
        let mut events = Vec::new();
        let mut writes = Vec::new();
        let mut sent = 0;
        loop {
            let now = Instant::now();
            let mut is_done = false;
            let due = loop {
                let due = match pace {
                    Pace::PerSecond(rate) => started + Duration::from_secs(sent as u64) / rate,
                    Pace::InFlight(count) if open.len() < count => now,
                    Pace::InFlight(_) => break None,
                };
                is_done = !keep_going(sent);
                if is_done {
                    break None;
                }
                if due > now {
                    break Some(due);
                }
                if !indexes.contains(&self.next) {
                    self.next = indexes.start;
                }
                if self.objects[self.next].is_in_flight {
                    break None;
                }
                open.insert(self.send(value), (self.next, due));
                self.next += 1;
                sent += 1;
            };
            if is_done && open.is_empty() {
                return Ok(writes);
            }
            let polled = self.connection.exchange(due, &mut events);
            polled.map_err(|error| format!("write failed: {error}"))?;
            let acked = Instant::now();
            for event in events.drain(..) {
                let EventKind::Message(message) = event.kind else {
                    if open.contains_key(&event.stream) {
                        return Err("a write was rejected".into());
                    }
                    continue;
                };
                let found = open.remove(&event.stream);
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
    fn send(&mut self, value: &mut dyn FnMut(usize, u64) -> Vec<u8>) -> u32 {
        let object = &mut self.objects[self.next];
        object.is_in_flight = true;
        let value = value(self.next, object.version);
        let request = match object.revision {
            0 => requests::create(&object.key, value, 0),
            revision => requests::update(&object.key, value, revision),
        };
        self.connection.call(&self.txn, |out| encode(&request, out))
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
