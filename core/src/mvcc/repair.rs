//! Copies single values between the stores of two members, to repair damage.

use std::sync::RwLockReadGuard;

use super::arena::Location;
use super::damage::{DamageList, DamagedValue};
use super::state::{Shared, State};
use super::store::Store;
use super::view::{PIN_BATCH_ROWS, View};
use crate::repair::{ValueCopy, ValueId};

impl View {
    /// Reads the value `id` for a member whose own copy is damaged.
    pub fn copy_value(&self, id: ValueId) -> ValueCopy {
        let damage = &self.shared.damage;
        let found = find(&self.shared, id).map(|(state, row)| state.arena.share(row));
        match found.map(|record| damage.check(record.try_into_encoded())) {
            Some(Ok(record)) => ValueCopy::Found(record),
            None if id.revision < self.shared.compacted() && damage.count() == 0 => ValueCopy::Gone,
            _ => ValueCopy::Unavailable,
        }
    }
}

impl Store {
    pub(crate) fn damage(&self) -> &DamageList {
        &self.shared.damage
    }

    /// Returns whether compaction has yet to remove the value `id`.
    pub(crate) fn has_value(&self, id: ValueId) -> bool {
        find(&self.shared, id).is_some()
    }

    /// Returns whether `value` is the current version of its key.
    pub(crate) fn is_current(&self, value: &DamagedValue) -> bool {
        let state = self.shared.read();
        let row = state.get(&value.key, state.revision);
        !row.is_tombstone() && state.arena.main(row) == value.id.revision
    }

    /// Replaces the file-backed value `id` with `record`, a verified copy.
    pub(crate) fn repair_value(&mut self, id: ValueId, record: &[u8]) {
        // Only the store's writer moves rows, so the location stays valid between the two locks.
        let row = find(&self.shared, id).map(|(_, row)| row);
        if let Some(row) = row {
            self.shared.write().arena.move_to_memory(row, record);
        }
    }
}

/// Finds a row without reading any file. One revision can have millions of rows, so the search
/// releases the lock between batches.
fn find(shared: &Shared, id: ValueId) -> Option<(RwLockReadGuard<'_, State>, Location)> {
    let mut from = (id.revision, 0);
    loop {
        let state = shared.read();
        let State { history, arena, .. } = &*state;
        let rows = history
            .iter(history.seek(arena, from))
            .take(PIN_BATCH_ROWS.get());
        let rows: Vec<_> = rows.filter(|row| arena.main(*row) == id.revision).collect();
        from.1 = arena.revision(*rows.last()?).1 + 1;
        let is_match = |row: &Location| {
            arena.record_len(*row) == id.length && arena.append_checksum(0, *row) == id.checksum
        };
        if let Some(row) = rows.into_iter().find(is_match) {
            return Some((state, row));
        }
    }
}
