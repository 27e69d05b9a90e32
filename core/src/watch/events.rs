//! Converts MVCC rows (versions of keys) to watch events. Each server thread has one cache of
//! recent events, and all watchers on that thread share the cache.

use std::collections::VecDeque;

use prost::Message as _;
use quorate_proto::mvccpb;
use quorate_proto::mvccpb::event::EventType;

use crate::mvcc::{Row, StoredRow, View};
use crate::types::Revision;

/// Decodes an MVCC row into a put or delete event.
pub(super) fn to_event(row: StoredRow) -> mvccpb::Event {
    let row = Row::from(row);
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
    mvccpb::Event {
        r#type: kind as i32,
        kv: Some(kv),
        prev_kv: None,
    }
}

/// Returns the `prev_kv` for `event`. Returns `None` if the event created the key, or if the
/// revision just before the event has been compacted.
pub(super) fn previous(view: &View, event: &mvccpb::Event) -> Option<mvccpb::KeyValue> {
    let kv = event.kv.as_ref().expect("an event has a key");
    let is_create = event.r#type == EventType::Put as i32 && kv.create_revision == kv.mod_revision;
    if is_create {
        None
    } else {
        view.get_before(&kv.key, Revision(kv.mod_revision))
    }
}

/// Reads the rows of revisions `first..=last`, stopping after about `rows_max` rows but never
/// within a revision. Returns the rows and the first revision that was not read.
pub(super) fn read_revisions(
    view: &View,
    first: i64,
    last: i64,
    rows_max: usize,
) -> (Vec<StoredRow>, i64) {
    let mut rows = view.stored_history((first, 0), rows_max);
    let mut next = last + 1;
    if rows.len() == rows_max {
        let (main, mut sub) = rows
            .last()
            .map(|row| (row.main, row.sub))
            .expect("rows_max is not zero");
        next = next.min(main + 1);
        // `rows_max` may have cut the read off in the middle of a revision, so read that revision's
        // remaining rows.
        let mut incomplete = main <= last;
        while incomplete {
            let more = view.stored_history((main, sub + 1), rows_max);
            incomplete = more.len() == rows_max && more.iter().all(|row| row.main == main);
            sub = more.last().map_or(sub, |row| row.sub);
            rows.extend(more.into_iter().take_while(|row| row.main == main));
        }
    }
    rows.retain(|row| row.main <= last);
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
    /// Adds an event and returns its sequence number. Evicts older events while the cache exceeds
    /// `bytes_max`.
    pub(super) fn push(
        &mut self,
        event: mvccpb::Event,
        previous: Option<mvccpb::KeyValue>,
        bytes_max: usize,
    ) -> u64 {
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
        self.first + self.events.len() as u64 - 1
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
}
