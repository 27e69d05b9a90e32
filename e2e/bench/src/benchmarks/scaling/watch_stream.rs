//! A connection with one watch stream, which can hold many watchers.

use std::collections::BTreeSet;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;

use super::calls::{check, receive};
use super::fixture::Fixture;
use crate::http2::Connection;

/// An open watch stream. Dropping it closes the connection.
pub(super) struct WatchStream {
    connection: Connection,
    stream: u32,
}

impl WatchStream {
    pub(super) fn new(mut connection: Connection) -> Self {
        let stream = connection.open_stream(&connection.method("Watch/Watch", &[]));
        Self { connection, stream }
    }

    /// Opens a stream with `count` established watchers, which must have no events yet.
    pub(super) fn with_watchers(
        fixture: &Fixture,
        count: usize,
        watcher: impl Fn(usize) -> pb::WatchCreateRequest,
    ) -> Result<Self, String> {
        let mut stream = Self::new(fixture.connect()?);
        stream.create(count, watcher);
        stream.expect_created(count)?;
        Ok(stream)
    }

    /// Queues a request. The next `expect` method sends it.
    pub(super) fn send(&mut self, request: RequestUnion) {
        let request_union = Some(request);
        let request = pb::WatchRequest { request_union };
        self.connection.send(self.stream, &request, false);
    }

    /// Queues requests that create `count` watchers. The server numbers a stream's watchers from 0.
    pub(super) fn create(
        &mut self,
        count: usize,
        watcher: impl Fn(usize) -> pb::WatchCreateRequest,
    ) {
        (0..count).for_each(|index| self.send(RequestUnion::CreateRequest(watcher(index))));
    }

    pub(super) fn expect_created(&mut self, count: usize) -> Result<(), String> {
        self.expect_active(count, |response| response.created.into())
    }

    pub(super) fn expect_events(&mut self, count: usize) -> Result<(), String> {
        self.expect_active(count, |response| response.events.len())
    }

    /// Waits for `count` events, of which `with_prev_kv` must carry the previous value.
    pub(super) fn expect_prev_kvs(
        &mut self,
        count: usize,
        with_prev_kv: usize,
    ) -> Result<(), String> {
        let mut found = 0;
        self.expect_active(count, |response| {
            found += response.events.iter().flat_map(|it| &it.prev_kv).count();
            response.events.len()
        })?;
        check("events with prev_kv", found, with_prev_kv)
    }

    /// Waits until `count` watchers are canceled. etcd can report a compacted watcher twice.
    pub(super) fn expect_canceled(&mut self, count: usize) -> Result<(), String> {
        let mut canceled = BTreeSet::new();
        let weigh =
            |it: pb::WatchResponse| Ok((it.canceled && canceled.insert(it.watch_id)).into());
        receive(&mut self.connection, count, weigh)
    }

    /// Waits for the response to a progress request, which has the watch ID -1.
    pub(super) fn expect_progress(&mut self) -> Result<(), String> {
        self.expect_active(1, |response| (response.watch_id == -1).into())
    }

    /// Like [`receive`], but also fails if a watcher is canceled.
    fn expect_active(
        &mut self,
        total: usize,
        mut weigh: impl FnMut(&pb::WatchResponse) -> usize,
    ) -> Result<(), String> {
        receive(&mut self.connection, total, |it: pb::WatchResponse| {
            if it.canceled {
                return Err(format!("a watcher was canceled: {}", it.cancel_reason));
            }
            Ok(weigh(&it))
        })
    }
}

/// Builds a watcher of the keys that `range` covers. It starts at the range's revision, where 0
/// means the next revision.
pub(super) fn watcher(range: pb::RangeRequest) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: range.key,
        range_end: range.range_end,
        start_revision: range.revision,
        ..Default::default()
    }
}

/// Like [`watcher`], but requests the previous value with each event.
pub(super) fn prev_kv_watcher(range: pb::RangeRequest) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        prev_kv: true,
        ..watcher(range)
    }
}
