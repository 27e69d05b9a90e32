//! Bulk-loads a store from the rows of a checkpoint's `key` bucket.
//!
//! Rows are appended in revision order and then sorted once by key to build the index. Most values
//! stay in the file, so that loading needs memory only for the keys.

use std::sync::Arc;

use bytes::Bytes;

use super::Row;
use super::abbreviated_keys;
use super::arena::{Arena, LARGE_RECORD_BYTES, Lane, Location, NewRow};
use super::backing_file::BackingFile;
use super::compact::CompactionJob;
use super::index::{Index, SortableRow};
use super::record;
use super::state::State;
use super::store::Store;
use super::stored_record::StoredRecord;
use crate::bugs::failpoint;
use crate::primitives::sizes::Size;
use crate::primitives::sync::SMALL_SIZES;
use crate::primitives::types::{LeaseId, Revision};

/// The maximum number of radix sort passes. Each pass sorts by the next 16 bytes of the key. Keys
/// that are still tied after the last pass are compared in full.
const RADIX_PASSES_MAX: Size = Size::new("restore radix passes", if SMALL_SIZES { 3 } else { 12 });

/// The radix sort stops splitting a group of key versions once the group has at most this many. A
/// group this small fits in the CPU cache, so it is sorted by comparing full keys instead.
const COMPARED_ROWS_MAX: Size =
    Size::new("restore compared rows", if SMALL_SIZES { 2 } else { 16 });

/// An error in restoring a store from a checkpoint's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError<E> {
    /// The rows could not be read.
    #[error(transparent)]
    Source(E),
    /// A row's value is not a valid `KeyValue` message.
    #[error("revision {main}/{sub} in the key bucket is not a valid KeyValue message")]
    Damaged {
        /// The row's main revision.
        main: i64,
        /// The row's sub revision.
        sub: i64,
    },
    /// A row's revision is not greater than that of the previous row.
    #[error("revision {main}/{sub} in the key bucket is out of order")]
    Disordered {
        /// The row's main revision.
        main: i64,
        /// The row's sub revision.
        sub: i64,
    },
}

/// A restored store, and a (lease ID, key) pair for each existing key that is attached to a lease.
type Restored = (Store, Vec<(LeaseId, Bytes)>);

impl Store {
    /// Builds a store from `rows`, which must be in revision order. Returns the store and a (lease,
    /// key) pair for each key that has a lease.
    ///
    /// `scheduled` and `finished` are the revisions of the last requested compaction and the last
    /// finished compaction. If the requested compaction did not finish, the store resumes it.
    pub fn restore<E>(
        rows: impl Iterator<Item = Result<Row, E>>,
        scheduled: Option<Revision>,
        finished: Option<Revision>,
    ) -> Result<Restored, RestoreError<E>> {
        Self::restore_from(None, rows, scheduled, finished)
    }

    /// Like [`Self::restore`], for rows that are slices of the mapped file `source`.
    pub(crate) fn restore_from<E>(
        source: Option<&Arc<BackingFile>>,
        rows: impl Iterator<Item = Result<Row, E>>,
        scheduled: Option<Revision>,
        finished: Option<Revision>,
    ) -> Result<Restored, RestoreError<E>> {
        failpoint!(let bug = hook storage::LostIndex::after(scheduled.or(finished)));
        failpoint!(let finished = hook storage::LostIndex::forget(bug, finished));
        let mut store = Self::new();
        let mut state = store.shared.write();
        let mut unsorted = UnsortedRows::default();
        let mut leased = Vec::new();
        let mut last = (0, -1);
        // The lowest compact revision at which one of the rows is dead.
        let mut first_dead = i64::MAX;
        for row in rows {
            let row = row.map_err(RestoreError::Source)?;
            let (main, sub) = (row.main, row.sub);
            if (main, sub) <= last || i32::try_from(sub).is_err() {
                return Err(RestoreError::Disordered { main, sub });
            }
            failpoint!(RevisionFromRows if row.tombstone && finished == Some(Revision(main)) => continue);
            last = (main, sub);
            let fields =
                record::parse(&row.key_value).ok_or(RestoreError::Damaged { main, sub })?;
            let source = source.filter(|_| state.arena.prefers_file(fields.value.len()));
            let location = append(&mut state.arena, &row, source);
            state.history.push(last, location);
            let row_bytes = state.checkpoint_row_bytes(location);
            state.checkpoint_bytes += row_bytes;
            if fields.lease != 0 && !row.tombstone {
                leased.push((location, LeaseId(fields.lease)));
            }
            if row.tombstone {
                first_dead = first_dead.min(main.saturating_add(1));
            }
            let key = &row.key_value[fields.key];
            unsorted.push(key, row.main, location);
        }
        let source = source.filter(|_| state.arena.has_out_of_line_values);
        state.file_changes.loaded.extend(source.cloned());
        state.newest = last.0;
        let (rows, prefix_len) = unsorted.finish(&state.arena);
        let newest = link_versions(&mut state, rows, prefix_len, &mut first_dead);
        failpoint!(let newest = hook storage::LostIndex::omit(bug, newest, |it| it.row.is_tombstone() && state.arena.previous(it.row).is_none()));
        state.index = Index::build(&state.arena, &newest, prefix_len);
        let leased_keys = leased_keys(&state.arena, &newest, leased);

        let number = |revision: Option<Revision>| revision.map(|revision| revision.0);
        state.finished = number(finished);
        state.scheduled = number(scheduled);
        state.compacted = number(finished).unwrap_or(-1);
        state.floor = state.compacted;
        state.loaded_clean = state.compacted.min(first_dead.saturating_sub(1));
        // The current revision is normally the revision of the newest row. If that row was a
        // tombstone, compaction may have removed it. The current revision must therefore not be
        // lower than the revision of the last compaction, whether that compaction has finished or
        // is only scheduled.
        let compaction = number(finished.max(scheduled)).unwrap_or(0);
        let from_rows = last.0.max(1);
        state.revision = from_rows.max(compaction);
        failpoint!(RevisionFromRows if compaction > from_rows => state.revision = from_rows);
        let unfinished = number(scheduled).filter(|scheduled| *scheduled > state.compacted);
        let job = unfinished.map(|revision| CompactionJob::new(state.compacted, revision, false));
        state.compacted = unfinished.unwrap_or(state.compacted);
        store.shared.publish(&state);
        drop(state);
        store.compaction = job;
        Ok((store, leased_keys))
    }
}

/// Appends a row (one version of a key) to the store's `arena`. If the file `source` is given, the
/// row refers to its value in that file, where possible, instead of copying the value to the heap.
fn append(arena: &mut Arena, row: &Row, source: Option<&Arc<BackingFile>>) -> Location {
    let new = NewRow::new(Location::NONE, (row.main, row.sub), row.tombstone);
    let encoded = &row.key_value;
    if let Some(record) = source.and_then(|source| StoredRecord::file_backed(encoded, source)) {
        return arena.append_stored(Lane::New, new, record);
    }
    if encoded.len() >= LARGE_RECORD_BYTES {
        // Copy the record, because a slice would keep the whole checkpoint mapped forever.
        let record = StoredRecord::inline(Bytes::copy_from_slice(encoded));
        return arena.append_stored(Lane::New, new, record);
    }
    arena.append(Lane::New, new, encoded.len(), |out| {
        out.extend_from_slice(encoded)
    })
}

/// Collects rows for sorting by key. The sort uses an abbreviated key: the first 16 bytes after the
/// prefix that all keys share. Those bytes are extracted when a row is added, while its key is
/// still in the CPU cache.
#[derive(Default)]
struct UnsortedRows {
    rows: Vec<SortableRow>,
    /// The common prefix of all keys so far, or `None` before the first key.
    prefix: Option<Vec<u8>>,
    /// The number of leading elements of `rows` that were added before `prefix` last became
    /// shorter. A row's sort key is the 16 key bytes after `prefix`, so the sort keys of these rows
    /// must be recomputed.
    outdated: usize,
}

impl UnsortedRows {
    fn push(&mut self, key: &[u8], main: i64, row: Location) {
        // Leave the empty key out of the common prefix, which it would reduce to nothing.
        // `snapshot restore --bump-revision` writes such a key.
        if !key.is_empty() {
            let prefix = self.prefix.get_or_insert_with(|| key.to_vec());
            if !key.starts_with(prefix) {
                prefix.truncate(abbreviated_keys::common_prefix(prefix, key).len());
                self.outdated = self.rows.len();
            }
        }
        let sortable = SortableRow::new(key, self.prefix_len(), main, row);
        self.rows.push(sortable);
    }

    fn prefix_len(&self) -> usize {
        self.prefix.as_ref().map_or(0, Vec::len)
    }

    /// Returns the rows, still unsorted, and the length of the prefix that all of their keys share.
    ///
    /// A row's sort key is the 16 key bytes after this prefix. Some rows were added while the
    /// common prefix was longer, so this method recomputes their sort keys.
    fn finish(mut self, arena: &Arena) -> (Vec<SortableRow>, usize) {
        let prefix_len = self.prefix_len();
        for sortable in &mut self.rows[..self.outdated] {
            sortable.abbreviate(arena.key(sortable.row), prefix_len);
        }
        (self.rows, prefix_len)
    }
}

/// Links each row to the previous version of its key. Returns each key's newest row, in key order.
/// Lowers `first_dead` to the first revision that supersedes a row.
fn link_versions(
    state: &mut State,
    mut rows: Vec<SortableRow>,
    prefix_len: usize,
    first_dead: &mut i64,
) -> Vec<SortableRow> {
    let State { arena, samples, .. } = state;
    sort(arena, &mut rows, prefix_len, RADIX_PASSES_MAX.get());
    // After sorting, the rows (versions) of each key are adjacent and in revision order. Link each
    // row to its predecessor, and keep only the key's newest row in `rows`.
    rows.dedup_by(|next, last| {
        let is_same = next.abbrev == last.abbrev && arena.key(next.row) == arena.key(last.row);
        if is_same {
            arena.link(next.row, last.row);
            samples.add(arena, next.row);
            *first_dead = next.main.min(*first_dead);
            *last = *next;
        }
        is_same
    });
    rows
}

/// Sorts rows (key versions) by key with a most-significant-digit radix sort. The sort is stable,
/// so each key's rows stay in revision order. Each pass sorts by `abbrev`, which holds the 16 key
/// bytes that start at `offset`.
///
/// Kubernetes keys share prefixes much longer than 16 bytes, so one pass leaves many ties. Breaking
/// the ties by comparing full keys costs two cache misses per comparison. Another radix pass costs
/// only one cache miss per row.
fn sort(arena: &Arena, rows: &mut [SortableRow], offset: usize, passes_left: usize) {
    rows.sort_by_key(|sortable| sortable.abbrev);
    let key = |sortable: &SortableRow| arena.key(sortable.row);
    let next = offset + size_of::<u128>();
    for equal in rows.chunk_by_mut(|one, other| one.abbrev == other.abbrev) {
        if equal.len() <= COMPARED_ROWS_MAX.get()
            || passes_left == 1
            || key(&equal[0]).len() <= next
        {
            equal.sort_by(|one, other| key(one).cmp(key(other)));
            continue;
        }
        let abbrev = equal[0].abbrev;
        for sortable in &mut *equal {
            sortable.abbreviate(key(sortable), next);
        }
        sort(arena, equal, next, passes_left - 1);
        equal
            .iter_mut()
            .for_each(|sortable| sortable.abbrev = abbrev);
    }
}

/// Returns the lease ID and key of each row (key version) in `leased`. Skips a row if its key has a
/// newer version.
fn leased_keys(
    arena: &Arena,
    newest: &[SortableRow],
    mut leased: Vec<(Location, LeaseId)>,
) -> Vec<(LeaseId, Bytes)> {
    if leased.is_empty() {
        return Vec::new();
    }
    leased.sort_unstable();
    let lease_of = |row: &Location| {
        let found = leased.binary_search_by_key(row, |(row, _)| *row).ok()?;
        Some((leased[found].1, Bytes::copy_from_slice(arena.key(*row))))
    };
    let rows = newest.iter().map(|sortable| &sortable.row);
    rows.filter_map(lease_of).collect()
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use quorate_proto::etcdserverpb as pb;

    use super::*;

    /// Generates keys that consist of runs of the byte 0 or the byte 1. Most runs are about 16
    /// bytes long, because each pass of the radix sort compares 16 bytes of a key. The sort pads
    /// short keys with zeros, so the zero bytes test that it can tell real zeros from padding.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let part = (0..2_u8, prop_oneof![Just(16), Just(1), 14..18_usize]);
        vec(part.prop_map(|(byte, len)| vec![byte; len]), 1..6).prop_map(|parts| parts.concat())
    }

    proptest! {
        #[test]
        fn keys_with_long_common_prefixes_are_restored_with_their_history(
            keys in vec(key(), 1..40), puts in vec(any::<prop::sample::Index>(), 1..120),
        ) {
            let mut store = Store::new();
            for put in &puts {
                store.begin().put(put.get::<Vec<u8>>(&keys), b"value", LeaseId(0));
            }
            let rows = store.view().pin().history((0, 0), usize::MAX).unwrap().unwrap();
            prop_assert_eq!(rows.len(), puts.len());
            let rows = rows.into_iter().map(Ok::<_, Infallible>);
            let (restored, _) = Store::restore(rows, None, None).unwrap();
            restored.check();
            for revision in (1..=store.revision().0).rev().step_by(7) {
                let all = pb::RangeRequest {
                    key: Bytes::from_static(b"\0"),
                    range_end: Bytes::from_static(b"\0"),
                    revision,
                    ..Default::default()
                };
                prop_assert_eq!(restored.view().range(&all), store.view().range(&all));
            }
        }
    }
}
