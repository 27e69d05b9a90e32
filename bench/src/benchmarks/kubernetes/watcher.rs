//! Emulates an API server's watches: one stream per resource type, all on one connection.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb as pb;

use super::requests;
use super::server::{Server, decode, encode};
use super::writer::Write;
use crate::http2::{Connection, Event, EventKind};

/// The timeout for the remaining events after the writes have finished.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which an idle watcher checks whether it can stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The revision of an event and the time that it arrived.
pub(super) type Arrival = (i64, Instant);

/// The revision at which watchers stop. It is 0 until the writer has finished.
#[derive(Default)]
pub(super) struct FinalRevision(AtomicI64);

impl FinalRevision {
    /// Sets the final revision to that of the last write. If the writes failed, watchers stop
    /// immediately.
    pub(super) fn set_from(&self, writes: &Result<Vec<Write>, String>) {
        let revisions = writes.iter().flatten().map(|write| write.revision);
        self.0
            .store(revisions.max().unwrap_or(i64::MIN), Ordering::Release);
    }

    fn is_reached(&self, newest: i64) -> bool {
        let last = self.0.load(Ordering::Acquire);
        last != 0 && newest >= last
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire) != 0
    }
}

/// A connection with established watches.
pub(super) struct Watcher {
    connection: Connection,
    /// Maps each stream ID to the index of its watch.
    watches: HashMap<u32, usize>,
    /// Responses that arrived while other watches were still being created.
    buffered: Vec<WatchUpdate>,
}

/// A watch's index, a response to that watch, and its arrival time.
pub(super) type WatchUpdate = (usize, pb::WatchResponse, Instant);

impl Watcher {
    /// Watches each prefix for events after `revision`, and waits until all watches are created.
    pub(super) fn new(server: &Server, prefixes: &[String], revision: i64) -> Result<Self, String> {
        let mut connection = server.connect()?;
        let method = connection.method(requests::WATCH, &[requests::REQUIRE_LEADER]);
        let mut watches = HashMap::new();
        for (number, prefix) in prefixes.iter().enumerate() {
            let stream = connection.open_stream(&method);
            let request = requests::watch(prefix, revision);
            connection.send(stream, |out| encode(&request, out), false);
            watches.insert(stream, number);
        }
        let mut watcher = Self {
            connection,
            watches,
            buffered: Vec::new(),
        };
        let (mut created, mut buffered) = (0, Vec::new());
        while created < prefixes.len() {
            for update in watcher.poll(None)? {
                match update.1.created {
                    true => created += 1,
                    false => buffered.push(update),
                }
            }
        }
        watcher.buffered = buffered;
        Ok(watcher)
    }

    /// Returns the next responses, waiting no later than `until`.
    pub(super) fn poll(&mut self, until: Option<Instant>) -> Result<Vec<WatchUpdate>, String> {
        if !self.buffered.is_empty() {
            return Ok(std::mem::take(&mut self.buffered));
        }
        let mut events: Vec<Event> = Vec::new();
        let polled = self.connection.exchange(until, &mut events);
        polled.map_err(|error| format!("watch failed: {error}"))?;
        let now = Instant::now();
        let mut updates = Vec::new();
        for event in events {
            let Some(number) = self.watches.get(&event.stream) else {
                continue;
            };
            let EventKind::Message(message) = event.kind else {
                return Err("a watch stream closed unexpectedly".into());
            };
            let response: pb::WatchResponse = decode(message)?;
            if response.canceled {
                return Err(format!("a watch was canceled: {}", response.cancel_reason));
            }
            updates.push((*number, response, now));
        }
        Ok(updates)
    }

    /// Requests a progress notification on every watch stream.
    pub(super) fn request_progress(&mut self) {
        for stream in self.watches.keys() {
            self.connection
                .send(*stream, |out| encode(&requests::progress(), out), false);
        }
    }

    /// Records the events of the first watch up to the final revision. An event on any other watch
    /// is an error.
    pub(super) fn collect_arrivals(mut self, last: &FinalRevision) -> Result<Vec<Arrival>, String> {
        let mut arrivals = Vec::new();
        let mut newest = 0;
        let mut set_at = None;
        while !last.is_reached(newest) {
            if last.is_set() && set_at.get_or_insert_with(Instant::now).elapsed() > DRAIN_TIMEOUT {
                return Err(format!(
                    "timed out waiting for a watch event after revision {newest}"
                ));
            }
            for (number, response, at) in self.poll(Some(Instant::now() + POLL_INTERVAL))? {
                for event in response.events {
                    newest = event.kv.unwrap_or_default().mod_revision;
                    if number != 0 {
                        return Err("a watch received an event outside its prefix".into());
                    }
                    arrivals.push((newest, at));
                }
            }
        }
        Ok(arrivals)
    }
}
