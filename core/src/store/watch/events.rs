//! Converts MVCC rows (versions of keys) to watch events. Each server thread has one cache of
//! recent events, and all watchers on that thread share the cache.

use std::collections::VecDeque;

use prost::Message as _;
use quorate_proto::mvccpb;
use quorate_proto::mvccpb::event::EventType;

use crate::primitives::error::RequestError;
use crate::store::mvcc::{Reach, StoredRow, View};

/// Decodes an MVCC row into a put or delete event. Fails on a damaged value.
pub(super) fn to_event(
    view: &View,
    row: StoredRow,
    with_prev_kv: bool,
    reach: Reach,
) -> Result<mvccpb::Event, RequestError> {
    #[cfg(test)]
    super::steps::count(|steps| steps.decoded += 1);
    let row = view.load(row)?;
    let mut kv =
        mvccpb::KeyValue::decode(row.key_value).expect("the store holds valid KeyValue messages");
    let mut kind = EventType::Put;
    if row.tombstone {
        kv = mvccpb::KeyValue {
            key: kv.key,
            mod_revision: row.main,
            ..mvccpb::KeyValue::default()
        };
        kind = EventType::Delete;
    }
    let is_create = !row.tombstone && kv.create_revision == kv.mod_revision;
    let prev_kv = match with_prev_kv && !is_create {
        true => view.get_replaced((row.main, row.sub), reach)?,
        false => None,
    };
    Ok(mvccpb::Event {
        r#type: kind as i32,
        kv: Some(kv),
        prev_kv,
    })
}

/// Reads up to `rows_max` rows, starting at the (main, sub) revision `from`.
pub(super) fn read(view: &View, from: (i64, i64), rows_max: usize) -> Vec<StoredRow> {
    let rows = view.stored_history(from, rows_max);
    #[cfg(test)]
    super::steps::count(|steps| steps.rows += rows.len());
    rows
}

/// Like [`read`], but stops after revision `last`, and also returns the position at which to
/// continue. Its sub-revision is 0 unless the rows end in the middle of a revision.
pub(super) fn read_until(
    view: &View,
    from: (i64, i64),
    last: i64,
    rows_max: usize,
) -> (Vec<StoredRow>, (i64, i64)) {
    // One row of lookahead shows whether the last revision is complete.
    let mut rows = read(view, from, rows_max + 1);
    rows.truncate(rows.partition_point(|row| row.main <= last));
    let mut next = (last + 1, 0);
    if let [.., previous, lookahead] = &rows[..]
        && rows.len() > rows_max
    {
        next = if lookahead.main == previous.main {
            (lookahead.main, lookahead.sub)
        } else {
            (previous.main + 1, 0)
        };
        rows.pop();
    }
    (rows, next)
}

/// A decoded event that matches at least one live (synced) watcher.
#[derive(Debug)]
pub(super) struct CachedEvent {
    pub(super) event: mvccpb::Event,
    /// The previous key-value pair. Loaded only if a matching watcher requested `prev_kv`.
    pub(super) previous: Option<mvccpb::KeyValue>,
    bytes: usize,
}

/// A size-bounded FIFO cache of recent events, so that each event is decoded once for all watchers.
#[derive(Debug, Default)]
pub(super) struct EventCache {
    events: VecDeque<CachedEvent>,
    /// The sequence number of the oldest cached event.
    first: u64,
    bytes: usize,
}

impl EventCache {
    /// Returns the sequence number that the next added event gets.
    pub(super) fn next_number(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    /// Adds an event, and returns its size. Evicts older events while the cache exceeds `bytes_max`.
    pub(super) fn push(
        &mut self,
        event: mvccpb::Event,
        previous: Option<mvccpb::KeyValue>,
        bytes_max: usize,
    ) -> usize {
        let kv_bytes = |kv: &Option<mvccpb::KeyValue>| {
            kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len())
        };
        let bytes = size_of::<CachedEvent>() + kv_bytes(&event.kv) + kv_bytes(&previous);
        self.events.push_back(CachedEvent {
            event,
            previous,
            bytes,
        });
        self.bytes += bytes;
        while self.bytes > bytes_max
            && self.events.len() > 1
            && let Some(oldest) = self.events.pop_front()
        {
            self.bytes -= oldest.bytes;
            self.first += 1;
        }
        bytes
    }

    /// Returns the event with sequence number `number`, unless it has been evicted.
    pub(super) fn get(&self, number: u64) -> Option<&CachedEvent> {
        self.events
            .get(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }

    /// Evicts all events.
    pub(super) fn clear(&mut self) {
        self.first += self.events.len() as u64;
        self.bytes = 0;
        self.events.clear();
    }

    pub(super) fn check(&self) {
        let bytes: usize = self.events.iter().map(|it| it.bytes).sum();
        assert_eq!(self.bytes, bytes, "cached_event_bytes_are_counted");
    }
}
