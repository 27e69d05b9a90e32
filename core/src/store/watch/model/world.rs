//! The state of the model test: a store, its watch server ([`Hub`]), the complete event history,
//! and the watching clients.

use std::collections::BTreeMap;

use quorate_proto::mvccpb;

use super::super::deliver::Pulled;
use super::super::large::LargeRevision;
use super::super::retention::{CHECK_INTERVAL, STALL_CHECKS};
use super::super::*;
use super::{Create, Entry, Step};
use crate::primitives::types::{LeaseId, Revision};
use crate::store::mvcc::Store;
use crate::store::mvcc::{Budget, WriteTxn};

/// An event in the model's history, with the key's previous value.
#[derive(Clone, Debug)]
pub(super) struct ModelEvent {
    pub(super) main: i64,
    pub(super) key: Vec<u8>,
    pub(super) kv: mvccpb::KeyValue,
    pub(super) previous: Option<mvccpb::KeyValue>,
}

/// A client's view of its watch.
#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) request: pb::WatchCreateRequest,
    /// The first revision that the watch must deliver.
    pub(super) first: i64,
    /// The client's position in the model's list of events. The client has either received each
    /// earlier event, or skipped it because it does not match the watch.
    pub(super) history_position: usize,
    pub(super) created: bool,
    pub(super) canceled: bool,
    /// Whether the client has sent a cancel request. After that request, the server drops the
    /// events that it has not delivered yet.
    pub(super) cancel_requested: bool,
    /// The revision of the last event received.
    pub(super) delivered: i64,
    /// The revision of the last progress notification. All later events must have a higher
    /// revision.
    pub(super) progress_revision: i64,
    /// The store's revision when the test last read all pending responses from this watch's stream.
    /// Installing a snapshot resets this field to 0.
    pub(super) drained: i64,
    /// Whether the hub must retain the watch's events: it was up to date, and has not stalled since.
    pub(super) is_protected: bool,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) store: Store,
    pub(super) entries: Vec<Entry>,
    pub(super) history: Vec<ModelEvent>,
    pub(super) hub: Hub,
    pub(super) now: Time,
    pub(super) streams: [StreamId; 2],
    pub(super) clients: BTreeMap<(StreamId, i64), Client>,
    /// The partially reassembled response of each stream that is receiving fragments.
    pub(super) partial: BTreeMap<StreamId, pb::WatchResponse>,
    /// The large revision that each stream reads at its next pull, as if on another thread.
    large: BTreeMap<StreamId, LargeRevision>,
    /// When each stream was last pulled, unless its client is waiting for the server.
    read_at: BTreeMap<StreamId, Time>,
}

impl World {
    pub(super) fn new() -> Self {
        let mut hub = Hub::new(HubConfig {
            response_bytes_max: 150,
            progress_interval: Duration::from_secs(1),
            seed: 1,
        });
        let streams = [hub.open(Time(0)), hub.open(Time(0))];
        Self {
            store: Store::new(),
            entries: Vec::new(),
            history: Vec::new(),
            hub,
            now: Time(0),
            streams,
            clients: BTreeMap::new(),
            partial: BTreeMap::new(),
            large: BTreeMap::new(),
            read_at: streams.map(|it| (it, Time(0))).into(),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.store.revision().0
    }

    fn apply(store: &mut Store, history: &mut Vec<ModelEvent>, entry: &Entry) {
        match entry {
            Entry::Txn(writes) => {
                let mut txn = store.begin();
                for (number, (key, value)) in writes.iter().enumerate() {
                    let key = vec![b'a' + key];
                    let mut earlier = writes[..number].iter().filter(|it| b'a' + it.0 == key[0]);
                    // Only a put after an open-ended delete writes a key again.
                    if earlier.any(|it| it.1.is_some() || value.is_none()) {
                        continue;
                    }
                    let previous = current(&mut txn, &key);
                    match value {
                        Some(value) => {
                            txn.put(&key, &vec![*value; usize::from(*value) / 4], LeaseId(0));
                        }
                        None => {
                            txn.delete_range(&key, b"", |_, _| {});
                        }
                    }
                    if value.is_some() || previous.is_some() {
                        let main = txn.revision().0;
                        let deleted = mvccpb::KeyValue {
                            key: key.clone().into(),
                            mod_revision: main,
                            ..Default::default()
                        };
                        let kv = current(&mut txn, &key).unwrap_or(deleted);
                        history.push(ModelEvent {
                            main,
                            key,
                            kv,
                            previous,
                        });
                    }
                }
                txn.end();
            }
            Entry::Compact(percent) => {
                let revision = store.revision().0 * i64::from(*percent) / 100;
                // Ignore the error for a revision that is already compacted.
                let _ = store.compact(Revision(revision));
            }
        }
    }

    fn install_snapshot(&mut self, entries: Vec<Entry>) {
        self.entries.extend(entries);
        let mut store = Store::new();
        self.history.clear();
        for entry in &self.entries {
            Self::apply(&mut store, &mut self.history, entry);
            while !store.compact_step(usize::MAX) {}
        }
        self.store.replace(store);
        for client in self.clients.values_mut() {
            (client.drained, client.is_protected) = (0, false);
        }
    }

    fn create(&mut self, create: &Create) {
        let stream = self.streams[usize::from(create.stream)];
        let current = self.revision();
        let option = |bit: u8| create.options & (1 << bit) != 0;
        let is_unused = |id: &i64| !self.clients.contains_key(&(stream, *id));
        let request = pb::WatchCreateRequest {
            watch_id: (0..).find(is_unused).unwrap(),
            key: vec![b'a' + create.key].into(),
            range_end: match create.width {
                0 => vec![],
                length @ 1..6 => vec![b'a' + create.key + length],
                _ => vec![0],
            }
            .into(),
            start_revision: create
                .start
                .map_or(0, |start| (current + i64::from(start)).max(0)),
            prev_kv: option(0),
            fragment: option(1),
            progress_notify: option(2),
            filters: [3, 4]
                .into_iter()
                .filter(|bit| option(*bit))
                .map(|bit| i32::from(bit) - 3)
                .collect(),
        };

        let first = if request.start_revision == 0 {
            current + 1
        } else {
            request.start_revision
        };
        let client = Client {
            request: request.clone(),
            first,
            ..Client::default()
        };
        self.send(stream, RequestUnion::CreateRequest(request));
        // A requested watch ID of 0 lets the server choose the ID. Find the actual ID by looking up
        // the stream's newest watcher.
        let chosen = self.hub.streams[&stream].watches.iter();
        let newest = chosen.max_by_key(|(_, key)| **key).unwrap();
        self.clients.insert((stream, *newest.0), client);
    }

    pub(super) fn send(&mut self, stream: StreamId, request: RequestUnion) {
        let request = pb::WatchRequest {
            request_union: Some(request),
        };
        self.hub
            .handle(self.now, stream, request, &self.store.view());
    }

    /// Pulls one response or fragment from `stream`, and checks the response once it is complete.
    /// Returns false if there was nothing to pull.
    pub(super) fn pull(&mut self, stream: StreamId) -> bool {
        self.pull_within(stream, usize::MAX, true)
    }

    fn pull_within(&mut self, stream: StreamId, batch_bytes: usize, is_admitted: bool) -> bool {
        let admit = &mut |_: deliver::Offer<'_>| is_admitted;
        let budget = deliver::ReplyBudget { batch_bytes, admit };
        let view = self.store.view();
        self.hub.set_client_waiting(stream, false);
        self.read_at.insert(stream, self.now);
        let large = self.large.remove(&stream);
        let reply = large.and_then(|it| self.hub.read_inline(&it, &view));
        let pulled = reply.map(Pulled::Reply);
        let pulled = pulled.or_else(|| self.hub.next_within(stream, &view, budget));
        self.hub.check();
        self.hub.check_derived();
        let response = match pulled {
            None => return false,
            Some(Pulled::Reply(reply)) => reply.response,
            Some(Pulled::Large(large)) => {
                self.large.insert(stream, large);
                return true;
            }
        };
        let response = match self.partial.remove(&stream) {
            None => response,
            Some(mut partial) => {
                assert_eq!(
                    partial.watch_id, response.watch_id,
                    "fragments of one response are consecutive"
                );
                assert_eq!(partial.header, response.header);
                partial.events.extend(response.events);
                partial.fragment = response.fragment;
                partial
            }
        };
        if response.fragment {
            self.partial.insert(stream, response);
        } else {
            self.check_response(stream, response);
        }
        true
    }

    pub(super) fn step(&mut self, step: Step) {
        match step {
            Step::Apply(entry) => {
                Self::apply(&mut self.store, &mut self.history, &entry);
                self.entries.push(entry);
            }
            Step::Burst(entries) => {
                for entry in entries {
                    self.step(Step::Apply(entry));
                }
            }
            Step::Snapshot(entries) => self.install_snapshot(entries),
            Step::RemoveCompacted(rows) => {
                self.store.compact_step(usize::from(rows));
            }
            Step::Create(create) => self.create(&create),
            Step::Cancel(number) => {
                let position = usize::from(number) % self.clients.len().max(1);
                let Some((&(stream, id), client)) = self.clients.iter_mut().nth(position) else {
                    return;
                };
                client.cancel_requested = true;
                // After a cancel request, the server must finish any fragmented response, and then
                // send the cancel response with no further events for this watch.
                self.send(
                    stream,
                    RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: id }),
                );
                while self.pull_until_canceled(stream, id) {}
            }
            Step::RequestProgress(stream) => {
                let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                self.send(self.streams[usize::from(stream)], request);
            }
            Step::Advance => self.hub.advance(self.now, &self.store.view()),
            Step::Deny(stream) => {
                let stream = self.streams[usize::from(stream)];
                self.pull_within(stream, 60, false);
                self.hub.set_client_waiting(stream, true);
                self.read_at.remove(&stream);
            }
            Step::Pull { stream, responses } => {
                let stream = self.streams[usize::from(stream)];
                for _ in 0..responses {
                    self.pull(stream);
                }
            }
            Step::AdvanceClock => self.pass_time(Duration::from_millis(700)),
            Step::Wait(checks) => {
                for _ in 0..checks {
                    self.pass_time(CHECK_INTERVAL);
                    self.step(Step::Advance);
                }
            }
            Step::Reopen(number) => {
                let old = std::mem::replace(
                    &mut self.streams[usize::from(number)],
                    self.hub.open(self.now),
                );
                self.hub.close(old);
                self.clients.retain(|(stream, _), _| *stream != old);
                self.partial.remove(&old);
            }
        }
        self.hub.check();
    }

    fn pass_time(&mut self, duration: Duration) {
        self.now = self.now.after(duration);
        let pause_max = CHECK_INTERVAL * (STALL_CHECKS - 1);
        for ((stream, _), client) in &mut self.clients {
            let read_at = self.read_at.get(stream);
            client.is_protected &= read_at.is_none_or(|at| self.now.since(*at) < pause_max);
        }
    }

    /// Reads one response from `stream`, after the client has asked to cancel watch `id`. Returns
    /// `false` if that response confirms the cancellation.
    fn pull_until_canceled(&mut self, stream: StreamId, id: i64) -> bool {
        let view = self.store.view();
        let is_cancel_response = |response: &pb::WatchResponse| {
            response.watch_id == id && response.canceled && response.compact_revision == 0
        };
        if let Some(large) = self.large.remove(&stream)
            && let Some(first) = self.hub.read_inline(&large, &view)
        {
            self.hub
                .stream_mut(stream)
                .fragments
                .push_front(first.response);
        }
        if self.partial.contains_key(&stream) || !self.hub.streams[&stream].fragments.is_empty() {
            return self.pull(stream);
        }
        let Some(response) = self.hub.next(stream, &view).map(|it| it.response) else {
            return true;
        };
        if is_cancel_response(&response) {
            self.clients.remove(&(stream, id));
            return false;
        }
        let mut response = response;
        while response.fragment {
            let part = self.hub.next(stream, &view).unwrap().response;
            assert_eq!(part.watch_id, response.watch_id);
            response.events.extend(part.events);
            response.fragment = part.fragment;
        }
        assert!(
            response.watch_id != id || response.created || response.compact_revision > 0,
            "events after a cancel"
        );
        self.check_response(stream, response);
        true
    }

    /// Reads watch responses until no stream has any left. Then asserts that no client has missed
    /// an event.
    pub(super) fn drain(&mut self) {
        loop {
            self.hub.advance(self.now, &self.store.view());
            for stream in self.streams {
                while self.pull(stream) {}
            }
            if self.hub.ready().is_empty() && !self.hub.lagging && self.hub.scan.is_idle() {
                break;
            }
        }
        let revision = self.revision();
        for ((_, id), client) in &mut self.clients {
            assert!(client.created, "watch {id} got no created response");
            (client.drained, client.is_protected) = (revision, true);
        }
        for (key, client) in &self.clients {
            assert!(
                client.canceled || self.has_received_all(client, revision),
                "watch {key:?} missed an event: {client:?}"
            );
        }
    }
}

/// Returns the version of `key` that the transaction sees.
fn current(txn: &mut WriteTxn<'_>, key: &[u8]) -> Option<mvccpb::KeyValue> {
    Budget::unlimited(|budget| txn.poll_get(key, true, budget)).unwrap()
}
