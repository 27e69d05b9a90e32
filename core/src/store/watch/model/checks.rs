//! Checks each watch response against the model's complete history.

use super::super::*;
use super::world::{Client, ModelEvent, World};

impl Client {
    fn on_progress(&mut self, revision: i64) {
        assert!(self.progress_revision <= revision, "progress decreased");
        assert!(self.delivered <= revision, "progress is below an event");
        self.progress_revision = revision;
    }
}

impl World {
    fn matches_watch(client: &Client, expected: &ModelEvent) -> bool {
        let tombstone = expected.kv.create_revision == 0;
        let keys = KeyRange::parse(&client.request.key, &client.request.range_end).unwrap();
        expected.main >= client.first
            && keys.contains(&expected.key)
            && !client.request.filters.contains(&i32::from(tombstone))
    }

    /// Whether the client has received every matching event up to `revision`.
    pub(super) fn has_received_all(&self, client: &Client, revision: i64) -> bool {
        let unseen = self.history[client.history_position..].iter();
        unseen
            .take_while(|expected| expected.main <= revision)
            .all(|expected| !Self::matches_watch(client, expected))
    }

    pub(super) fn check_response(&mut self, stream: StreamId, response: pb::WatchResponse) {
        let revision = response.header.as_ref().unwrap().revision;
        assert!(revision <= self.revision());
        if response.watch_id == NO_WATCH {
            assert!(response.events.is_empty() && !response.created && !response.canceled);
            // This is a progress notification for the whole stream. Check it only against watches
            // that are still active. A compaction can cancel a watch after the client has requested
            // the notification, and such a watch is allowed to miss events.
            let is_active = |((owner, _), client): &(&(StreamId, i64), &Client)| {
                *owner == stream && client.created && !client.canceled && !client.cancel_requested
            };
            for ((_, id), client) in self.clients.iter().filter(is_active) {
                assert!(
                    self.has_received_all(client, revision),
                    "watch {id}: progress {revision} overtook events"
                );
                assert!(
                    revision >= client.request.start_revision,
                    "watch {id}: progress {revision} is below the start revision"
                );
            }
            for ((owner, _), client) in &mut self.clients {
                if *owner == stream && client.created {
                    client.on_progress(revision);
                }
            }
            return;
        }
        let mut client = self.clients.remove(&(stream, response.watch_id)).unwrap();
        if response.created {
            assert!(!client.created && !response.canceled && response.events.is_empty());
            client.created = true;
        } else if response.canceled {
            self.check_cancellation(&client, &response);
            client.canceled = true;
        } else if response.events.is_empty() {
            assert!(
                client.request.progress_notify,
                "only progress_notify watches get periodic progress"
            );
            assert!(
                self.has_received_all(&client, revision)
                    && revision >= client.request.start_revision
            );
            client.on_progress(revision);
        } else {
            self.check_events(&mut client, &response);
            assert!(
                self.has_received_all(&client, revision),
                "all events up to the header revision were delivered"
            );
        }
        self.clients.insert((stream, response.watch_id), client);
    }

    fn check_cancellation(&self, client: &Client, response: &pb::WatchResponse) {
        assert!(client.created && !client.canceled);
        assert_eq!(response.compact_revision, self.store.compact_revision().0);
        assert_eq!(response.header.unwrap().revision, 0);
        assert_eq!(response.cancel_reason, "");
        assert!(
            client.first.max(client.progress_revision + 1) < response.compact_revision,
            "the watch was canceled although its revisions were not compacted"
        );
        assert!(
            !client.is_protected,
            "the server's own delay canceled a watch"
        );
        let since = self
            .history
            .iter()
            .filter(|expected| expected.main > client.drained);
        assert!(
            client.drained == 0 || since.count() > 3,
            "a live watch was canceled although its client kept up"
        );
    }

    fn check_events(&self, client: &mut Client, response: &pb::WatchResponse) {
        assert!(
            client.created && !client.canceled,
            "events are sent only between creation and cancellation"
        );
        for event in &response.events {
            let rest = &self.history[client.history_position..];
            let skipped = rest
                .iter()
                .position(|expected| Self::matches_watch(client, expected))
                .unwrap();
            let expected = &rest[skipped];
            client.history_position += skipped + 1;
            client.delivered = expected.main;
            assert_eq!(event.kv.as_ref(), Some(&expected.kv));
            assert_eq!(event.r#type == 1, expected.kv.create_revision == 0);
            assert!(
                expected.main > client.progress_revision,
                "an event arrived after a progress notification that covered it"
            );
            let compacted = self.store.compact_revision().0;
            match &event.prev_kv {
                Some(_) => {
                    assert!(client.request.prev_kv);
                    assert_eq!(event.prev_kv, expected.previous);
                }
                None => assert!(
                    !client.request.prev_kv
                        || expected.previous.is_none()
                        || expected.main - 1 < compacted && !client.is_protected,
                    "the previous value is missing"
                ),
            }
        }
        let last = &self.history[client.history_position - 1];
        let is_complete = self.has_received_all(client, last.main);
        assert!(is_complete, "a revision was split across responses");
    }
}
