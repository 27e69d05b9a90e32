//! Hands a large revision to the driver, which can read it on another thread.
//!
//! A response holds whole revisions, and one revision can have millions of events. The watcher
//! keeps its cursor and its turn until the driver reports the result, so the events stay retained.

use super::backlog::Span;
use super::deliver::WatchReply;
use super::watcher::Source;
use super::*;
use crate::primitives::error::RequestError;

/// One watcher's events of a revision that would take too long to read on the hub's thread.
///
/// To send them, call [`Self::read_responses`] and then [`Hub::finish_large`], without pulling the
/// stream in between. If this value is dropped instead, the next pull starts at the same revision.
#[derive(Clone, Debug)]
pub struct LargeRevision {
    stream: StreamId,
    watcher: WatcherKey,
    watch_id: i64,
    rows: Span,
    keys: KeyRange,
    source: Source,
    fragment_bytes_max: Option<usize>,
}

impl LargeRevision {
    /// Returns the response, or its fragments. This may wait for the disk.
    pub fn read_responses(&self, view: &View) -> Result<VecDeque<pb::WatchResponse>, RequestError> {
        let (Span { main, start, end }, source) = (self.rows, self.source);
        let mut response = watch_response(self.watch_id, main);
        let mut from = (main, start);
        while from < (main, end) {
            let (rows, next) = events::read_until(view, from, main, PULL_ROWS_MAX.get());
            from = next;
            for row in rows.into_iter().filter(|it| source.wants(&self.keys, it)) {
                let event = events::to_event(view, row, source.prev_kv, source.reach)?;
                response.events.push(event);
            }
        }
        if !view.has_events_of(main, source.reach) {
            return Err(RequestError::Compacted);
        }
        Ok(match self.fragment_bytes_max {
            // A compaction at this revision removes a row that the same revision has overwritten.
            _ if response.events.is_empty() => VecDeque::new(),
            Some(bytes_max) => stream::fragments(response, bytes_max),
            None => VecDeque::from([response]),
        })
    }
}

impl Hub {
    /// Moves a watch past `large`, whose responses the caller sends next. If reading them has
    /// failed with `error`, the stream's next response cancels the watch instead.
    pub fn finish_large(&mut self, large: &LargeRevision, error: Option<RequestError>) {
        let (id, key, horizon) = (large.stream, large.watcher, self.horizon());
        // The client may have canceled the watch in the meantime.
        let Some(watcher) = self.watchers.get_mut(&key) else {
            return;
        };
        let backlog = watcher.backlog_mut().expect("the watcher is behind");
        if error.is_some() {
            backlog.error = error;
            return;
        }
        backlog.skip(large.rows.main);
        self.scan
            .set_refillable(key, backlog.is_refillable(horizon));
        let has_caught_up = backlog.next() > horizon;
        watcher.queued = false;
        watcher.idle = false;
        let turn = self.stream_mut(id).pop();
        let is_own = matches!(turn, Some(QueueItem::Events(it)) if it == key);
        assert!(is_own, "a watcher keeps its turn during a large revision");
        if has_caught_up {
            self.sync_or_queue(key);
        }
        self.finish_serving(id, key, None);
    }

    /// Describes the events of a watcher within `rows`.
    pub(super) fn large_revision(&self, key: WatcherKey, rows: Span) -> LargeRevision {
        let watcher = &self.watchers[&key];
        LargeRevision {
            stream: watcher.stream,
            watcher: key,
            watch_id: watcher.id,
            rows,
            keys: watcher.keys.clone(),
            source: watcher.source,
            fragment_bytes_max: watcher.fragment.then_some(self.config.response_bytes_max),
        }
    }

    /// Reads `large` on this thread, and returns its first fragment.
    pub(super) fn read_inline(&mut self, large: &LargeRevision, view: &View) -> Option<WatchReply> {
        let responses = large.read_responses(view);
        self.finish_large(large, responses.as_ref().err().cloned());
        let stream = self.stream_mut(large.stream);
        stream.fragments = responses.ok()?;
        stream.fragments.pop_front().map(WatchReply::new)
    }
}
