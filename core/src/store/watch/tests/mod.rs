//! Unit tests for the behavior of the watch API, and their shared fixture.

mod cost;
mod creation;
mod delivery;
mod progress;
mod retained;
mod slow;

use expect_test::Expect;

use crate::primitives::types::{LeaseId, Revision};
use crate::store::mvcc::Store;

use super::*;

/// A test fixture with a store, its watch server (`hub`) and one watch stream.
struct World {
    store: Store,
    hub: Hub,
    now: Time,
    stream: StreamId,
}

fn config() -> HubConfig {
    HubConfig {
        response_bytes_max: 1000,
        progress_interval: Duration::from_secs(600),
        seed: 7,
    }
}

/// Returns a request to watch the range from `key` to `end`.
fn watch(key: &str, end: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..Default::default()
    }
}

/// Returns a request to watch `key` from `start_revision` on.
fn watch_from(key: &str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        start_revision,
        ..watch(key, "")
    }
}

impl World {
    /// Creates a fixture whose store has `a` = `1` at revision 2 and `b` = `1` at revision 3.
    fn new() -> Self {
        let mut hub = Hub::new(config());
        let stream = hub.open(Time(0));
        let mut world = Self {
            store: Store::new(),
            hub,
            now: Time(0),
            stream,
        };
        world.put("a", "1");
        world.put("b", "1");
        world
    }

    fn put(&mut self, key: &str, value: &str) {
        self.txn(&[(key, Some(value))]);
    }

    fn delete(&mut self, key: &str) {
        self.txn(&[(key, None)]);
    }

    /// Puts `key` `times` times. Each revision is dispatched to the watchers, but no response is
    /// pulled, as with a client that does not read.
    fn put_and_advance(&mut self, key: &str, times: usize) {
        for _ in 0..times {
            self.put(key, "x");
            self.advance();
        }
    }

    fn txn(&mut self, writes: &[(&str, Option<&str>)]) {
        let mut txn = self.store.begin();
        for (key, value) in writes {
            match value {
                Some(value) => _ = txn.put(key.as_bytes(), value.as_bytes(), LeaseId(0)),
                None => _ = txn.delete_range(key.as_bytes(), b"", |_, _| {}),
            }
        }
        txn.end();
    }

    /// Compacts at `revision`, and removes the key versions that the compaction made obsolete.
    /// Versions that the watch server still needs for its watchers are kept.
    fn compact(&mut self, revision: i64) {
        self.store.compact(Revision(revision)).unwrap();
        self.store.compact_step(usize::MAX);
    }

    fn send(&mut self, request: RequestUnion) {
        let request = pb::WatchRequest {
            request_union: Some(request),
        };
        self.hub
            .handle(self.now, self.stream, request, &self.store.view());
    }

    fn create(&mut self, request: pb::WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(request));
    }

    fn cancel(&mut self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest {
            watch_id,
        }));
    }

    fn request_progress(&mut self) {
        self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    }

    fn advance(&mut self) {
        loop {
            self.hub.advance(self.now, &self.store.view());
            self.hub.check();
            if !self.hub.lagging {
                return;
            }
        }
    }

    /// Lets `checks` retention checks pass.
    fn wait(&mut self, checks: u32) {
        for _ in 0..checks {
            self.now = self.now.after(retention::CHECK_INTERVAL);
            self.advance();
        }
    }

    /// Pulls the stream's next response, if any.
    fn pull(&mut self) -> Option<pb::WatchResponse> {
        let view = self.store.view();
        loop {
            let response = self.hub.next(self.stream, &view).map(|it| it.response);
            self.hub.check();
            if response.is_some() {
                return response;
            }
            // `Hub::next` returns `None` both when no response is left and when it has
            // reached its scan limit for one call. In the second case, `Hub::ready` still lists
            // this stream, and the loop retries. It also returns `None` while watchers wait for the
            // shared scan.
            if self.hub.ready().is_empty() {
                if self.hub.scan.is_idle() {
                    return None;
                }
                self.hub.step_scan(&view);
            }
        }
    }

    fn pull_all(&mut self) -> Vec<pb::WatchResponse> {
        std::iter::from_fn(|| self.pull()).collect()
    }

    fn check_pulled(&mut self, expected: Expect) {
        let lines: Vec<_> = self.pull_all().iter().map(format_response).collect();
        expected.assert_eq(&lines.join("\n"));
    }

    fn check(&mut self, expected: Expect) {
        self.advance();
        self.check_pulled(expected);
    }
}

fn format_response(response: &pb::WatchResponse) -> String {
    let revision = response.header.unwrap().revision;
    let mut line = format!("{} rev {revision}", response.watch_id);
    for (flag, name) in [
        (response.created, " created"),
        (response.canceled, " canceled"),
        (response.fragment, " fragment"),
    ] {
        line += if flag { name } else { "" };
    }
    if response.compact_revision != 0 {
        line += &format!(" compacted {}", response.compact_revision);
    }
    if !response.cancel_reason.is_empty() {
        line += &format!(" ({})", response.cancel_reason);
    }
    for event in &response.events {
        let kv = event.kv.as_ref().unwrap();
        let text = |bytes: &[u8]| match String::from_utf8_lossy(bytes) {
            text if text.len() > 9 => format!("{}bytes", text.len()),
            text => text.replace('\0', "NUL"),
        };
        let (key, revision) = (text(&kv.key), kv.mod_revision);
        line += &match event.r#type {
            0 => format!(" | {key}={} @{revision}", text(&kv.value)),
            _ => format!(" | -{key} @{revision}"),
        };
        if let Some(old) = &event.prev_kv {
            line += &format!(" (was {} @{})", text(&old.value), old.mod_revision);
        }
    }
    line
}
