//! Watches that the Lock and Election services create inside the server. They are registered with
//! the event loop in the same way as clients' watches.

use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use quorate_core::store::watch::StreamId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::event::EventType;

use crate::event_loop::EventLoop;

/// A watch stream with a single watch. Dropping it cancels the watch and closes the stream.
pub(super) struct InternalWatch {
    event_loop: EventLoop,
    id: StreamId,
}

impl InternalWatch {
    /// Watches one key, starting at `start_revision`.
    pub(super) fn key(event_loop: &EventLoop, key: Bytes, start_revision: i64) -> Self {
        Self::range(event_loop, key, Bytes::new(), start_revision)
    }

    /// Watches a key range, starting at `start_revision`.
    pub(super) fn range(
        event_loop: &EventLoop,
        key: Bytes,
        range_end: Bytes,
        start_revision: i64,
    ) -> Self {
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..Default::default()
        };
        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let id = event_loop.watches(|watches| {
            let id = watches.open();
            watches.handle(id, request);
            id
        });
        Self {
            event_loop: event_loop.clone(),
            id,
        }
    }

    /// Returns the next response that has events. Returns `None` if the watch was canceled because
    /// a compaction removed revisions that the watch still needed.
    pub(super) async fn next_events(&mut self) -> Option<pb::WatchResponse> {
        loop {
            let mut response = self.next().await;
            if response.canceled {
                return None;
            }
            if !response.events.is_empty() {
                let revision = response.header.as_ref().map_or(0, |header| header.revision);
                let filled = self.event_loop.state().header_without_revision();
                response.header = Some(pb::ResponseHeader { revision, ..filled });
                return Some(response);
            }
        }
    }

    /// Waits until a watched key is deleted, or until compaction cancels the watch, in which case a
    /// deletion may have been missed.
    pub(super) async fn wait_for_delete(mut self) {
        while let Some(response) = self.next_events().await {
            let mut events = response.events.iter();
            if events.any(|event| event.r#type() == EventType::Delete) {
                return;
            }
        }
    }

    async fn next(&mut self) -> pb::WatchResponse {
        poll_fn(|context| {
            let next = self
                .event_loop
                .watches(|watches| watches.next(self.id, context.waker()));
            next.map_or(Poll::Pending, |it| Poll::Ready(it.response))
        })
        .await
    }
}

impl Drop for InternalWatch {
    fn drop(&mut self) {
        self.event_loop.watches(|watches| watches.close(self.id));
    }
}
