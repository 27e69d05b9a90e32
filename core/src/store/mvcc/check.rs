//! Invariant checks that recompute the store's counters and indexes from its rows. They never read
//! a file-backed value, so they cannot detect or report damage in one. [`State`] documents the
//! compaction's progress markers (`marked`, `floor` and `finished`).

use bytes::Bytes;

use super::arena::Location;
use super::hasher::Hasher;
use super::state::State;
use super::{Store, View};
use crate::primitives::types::LeaseId;

impl Store {
    /// Scans every row, and panics with the name of a violated invariant.
    pub(crate) fn check_derived(&self) {
        let state = self.shared.read();
        assert_eq!(
            state.compacted,
            self.shared.compacted(),
            "compact_revision_is_published"
        );
        assert!(state.marked <= state.floor, "marked_not_beyond_floor");
        assert!(
            state.newest <= state.revision + 1,
            "one_transaction_at_a_time"
        );
        assert_eq!(
            self.is_compacting(),
            state.finished.unwrap_or(-1) < state.compacted,
            "unfinished_compaction_has_a_job"
        );
        assert!(
            state
                .hashes
                .iter()
                .is_sorted_by_key(|it| it.hash.hash_revision),
            "compaction_hashes_ascend"
        );
        state.history.check(&state.arena);
        state.arena.check(state.history.row_count());
        state.check_rows(self.is_compacting());
    }

    /// Returns the existing keys that have a lease, sorted by lease and key.
    pub(crate) fn leased_keys(&self) -> Vec<(LeaseId, Bytes)> {
        let state = self.shared.read();
        let live = state.index.rows().filter(|row| !row.is_tombstone());
        let leased = live.filter_map(|row| {
            let lease = state.arena.metadata(row).lease;
            (lease != 0).then(|| (LeaseId(lease), state.arena.share_key(row)))
        });
        let mut leased: Vec<_> = leased.collect();
        leased.sort_unstable();
        leased
    }

    pub(crate) fn pin_count(&self) -> usize {
        self.shared.pin_count()
    }
}

impl View {
    /// Returns a checksum of all rows, which moving or repairing a value must not change.
    pub fn rows_checksum(&self) -> u32 {
        let (state, mut hasher) = (self.shared.read(), Hasher::new());
        state
            .history
            .rows()
            .for_each(|row| hasher.add(&state.arena, row));
        hasher.sum()
    }
}

impl State {
    fn check_rows(&self, is_compacting: bool) {
        let (mut bytes, mut kept) = (0, 0);
        for row in self.history.rows() {
            let main = self.arena.main(row);
            assert!(main <= self.newest, "row_not_beyond_newest");
            bytes += self.checkpoint_row_bytes(row);
            if self.arena.is_dead(row) {
                assert!(is_compacting, "compaction_removes_dead_rows");
                assert!(main <= self.floor, "dead_row_not_beyond_floor");
            } else {
                kept += 1;
            }
        }
        assert_eq!(self.checkpoint_bytes, bytes, "row_bytes_are_counted");
        let linked: usize = self.index.rows().map(|row| self.check_versions(row)).sum();
        assert_eq!(linked, kept, "index_reaches_every_kept_row");
    }

    /// Checks the versions of a key, starting at its newest row, and returns their number.
    fn check_versions(&self, mut row: Location) -> usize {
        let (arena, key, mut count) = (&self.arena, self.arena.key(row), 0);
        loop {
            count += 1;
            arena.check_location(row);
            let (main, previous) = (arena.main(row), arena.previous(row));
            assert!(!arena.is_dead(row), "dead_row_is_unlinked");
            assert!(
                !row.is_tombstone() || main >= self.marked,
                "compaction_drops_old_tombstones"
            );
            if arena.is_sample(row) && main > self.floor {
                assert!(self.samples.contains(key, row), "sampled_row_is_listed");
            }
            if previous.is_none() {
                return count;
            }
            assert!(main > self.marked, "compaction_drops_old_versions");
            assert_eq!(arena.key(previous), key, "versions_share_their_key");
            assert!(
                arena.revision(previous) < arena.revision(row),
                "versions_descend"
            );
            row = previous;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a store with two versions of a key, after `corrupt` has received the newer one.
    fn check_after(corrupt: impl FnOnce(&mut State, Location)) {
        let mut store = Store::new();
        for value in [b"1", b"2"] {
            store.begin().put(b"key", value, LeaseId(0));
        }
        let row = store.shared.read().get(b"key", 3);
        corrupt(&mut store.shared.write(), row);
        store.check_derived();
    }

    #[test]
    fn intact_store_is_accepted() {
        check_after(|_, _| {});
    }

    #[test]
    #[should_panic(expected = "row_bytes_are_counted")]
    fn wrong_size_is_rejected() {
        check_after(|state, _| state.checkpoint_bytes += 1);
    }

    #[test]
    #[should_panic(expected = "index_reaches_every_kept_row")]
    fn unlinked_version_is_rejected() {
        check_after(|state, row| state.arena.set_previous(row, Location::NONE));
    }

    #[test]
    #[should_panic(expected = "referenced_row_is_allocated")]
    fn dangling_row_is_rejected() {
        check_after(|state, row| state.arena.remove(row));
    }
}
