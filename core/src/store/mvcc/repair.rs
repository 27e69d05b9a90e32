//! Verifies single values, and copies them between the stores of two members to repair damage.

use std::sync::RwLockReadGuard;

use super::arena::Location;
use super::budget::Budget;
use super::damage::{DamageList, DamagedValue};
use super::scan::{Locked, Scan};
use super::state::{KeyRange, Shared, State};
use super::store::Store;
use super::stored_record::Access;
use super::view::{PIN_BATCH_ROWS, View};
use crate::primitives::error::RequestError;
use crate::primitives::repair::{ValueCopy, ValueId};

impl View {
    /// Returns `true` only if no current value in the range is file-backed. This takes no scan.
    pub(crate) fn is_in_memory(&self, key: &[u8], range_end: &[u8]) -> bool {
        let state = self.shared.read();
        let row = || state.get(key, state.revision);
        !state.arena.has_out_of_line_values
            || range_end.is_empty() && (row().is_tombstone() || !state.arena.is_file_backed(row()))
    }

    /// Reads the current values in the range that are file-backed, and fails if one is damaged.
    pub(crate) fn verify_values(&self, key: &[u8], range_end: &[u8]) -> Result<(), RequestError> {
        let (shared, keys) = (&self.shared, KeyRange::new(key, range_end));
        let (mut scan, mut records) = (None, Vec::new());
        while !scan.as_ref().is_some_and(Scan::is_done) {
            let state = shared.read();
            let scan = scan.get_or_insert_with(|| Scan::new(state.revision));
            let (store, budget) = (
                Locked {
                    shared,
                    state: &state,
                },
                &mut { Budget::UNLIMITED },
            );
            if scan
                .collect(store, keys, usize::MAX, &mut records, budget)
                .is_err()
            {
                // A snapshot has replaced the store, and was verified when it was loaded.
                return Ok(());
            }
            drop(state);
            for record in records.drain(..) {
                let verified = record
                    .load(Access::Random)
                    .and_then(|()| record.file_value().map_or(Ok(()), |it| it.verify()));
                shared.damage.check(verified)?;
            }
        }
        Ok(())
    }

    /// Reads the value `id` for a member whose own copy is damaged.
    pub fn copy_value(&self, id: ValueId) -> ValueCopy {
        let damage = &self.shared.damage;
        let found = find(&self.shared, id).map(|(state, row)| state.arena.share(row));
        match found.map(|record| damage.check(record.into_encoded())) {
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
