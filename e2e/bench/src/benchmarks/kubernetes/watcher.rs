//! Emulates an API server's watches: one stream per resource type, all on one connection.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb as pb;

use super::requests;
use super::writer::Write;
use crate::benchmarks::threads::{concurrently, in_parallel};
use crate::http2::{Connection, EventKind, decode};
use crate::server::Server;

/// The timeout for a watcher to receive its remaining events after the writes have finished.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which an idle watcher checks whether it can stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The revision of an event and the time that it arrived.
pub(super) type Arrival = (i64, Instant);

/// Runs `write` while each watcher records the watch events that it receives. Returns the writes
/// that `write` made, and one list of events per watcher. Each list holds the revision and arrival
/// time of the watcher's events, up to the revision of the last write.
pub(super) fn watch_writes(
    watchers: Vec<Watcher>,
    write: impl FnOnce() -> Result<Vec<Write>, String>,
) -> Result<(Vec<Write>, Vec<Vec<Arrival>>), String> {
    let last = OnceLock::new();
    let watch = || in_parallel(watchers, |watcher| watcher.collect_arrivals(&last));
    let (arrivals, writes) = concurrently(watch, || {
        let writes = write();
        // Tell the watchers the last revision to wait for. If `write` failed, that revision is 0,
        // so they stop immediately.
        let revisions = writes.iter().flatten().map(|write| write.revision);
        last.get_or_init(|| revisions.max().unwrap_or(0));
        writes
    });
    Ok((writes?, arrivals?))
}

/// A connection with established watches.
pub(super) struct Watcher {
    connection: Connection,
    /// Maps each HTTP/2 stream ID to the index of its watch, which is the position of the watched
    /// prefix in the list passed to [`Watcher::new`].
    watches: HashMap<u32, usize>,
    /// Responses that arrived while [`Watcher::new`] was still waiting for other watches to be
    /// created. The next `poll` returns them.
    buffered: Vec<WatchUpdate>,
}

/// A received watch response, as (index of the watched prefix, response, arrival time).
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
            connection.send(stream, &request, false);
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
        let mut events = Vec::new();
        self.connection.exchange(until, &mut events)?;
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
            self.connection.send(*stream, &requests::progress(), false);
        }
    }

    /// Records the events of the first watch (number 0), until an event reaches the revision in
    /// `last`. Another thread sets `last` once the writes have finished. An event on any other
    /// watch is an error, because the other watches cover keys that are never written.
    fn collect_arrivals(mut self, last: &OnceLock<i64>) -> Result<Vec<Arrival>, String> {
        let mut arrivals = Vec::new();
        let mut newest = 0;
        let mut set_at = None;
        while last.get().is_none_or(|last| newest < *last) {
            if last.get().is_some()
                && set_at.get_or_insert_with(Instant::now).elapsed() > DRAIN_TIMEOUT
            {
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
