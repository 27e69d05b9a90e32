//! `HashKV`: the checksum that members compare to detect corruption.
//!
//! The hash is a CRC-32C. Its input starts with the bucket name. Then, for each included row (one
//! version of a key) in revision order, come the row's bbolt key and its record. These rules select
//! the rows:
//!
//! - A row above the compact revision is included, unless it is newer than the requested revision.
//! - A row at or below the compact revision is included only if a read at the requested revision
//!   sees it. The result therefore does not depend on how far a running compaction has progressed.
//! - A tombstone at exactly the compact revision is never included, because old etcd versions drop
//!   it.
//!
//! If no key exists at a revision, etcd can return two different hashes for that revision: one
//! computed from all stored rows, and one cached by a compaction to that revision. Quorate does the
//! same. Two healthy members can thus disagree, so corruption checks skip such revisions.

use super::HashKv;
use super::hasher::Hasher;
use super::state::State;
use super::view::{PIN_BATCH_ROWS, Pin, View};
use crate::primitives::error::RequestError;
use crate::primitives::types::Revision;

/// Computes `HashKV` at `revision`, or returns the hash cached by a compaction to that revision.
pub(super) fn hash_kv(view: &View, revision: i64) -> Result<HashKv, RequestError> {
    loop {
        if let Some(hash) = cached_hash(&view.shared.read(), revision) {
            return Ok(hash);
        }
        let pin = view.pin();
        let compacted = pin.compact_revision.0;
        if revision > 0 && revision < compacted {
            return Err(RequestError::Compacted);
        }
        if revision > pin.revision.0 {
            return Err(RequestError::FutureRev);
        }
        let at = if revision == 0 {
            pin.revision.0
        } else {
            revision
        };
        // `None` means that a snapshot replaced the store during the scan, so retry.
        if let Some(hash) = hash_pinned(view, &pin, at, compacted) {
            return Ok(HashKv {
                hash: hash?,
                compact_revision: Revision(compacted),
                hash_revision: Revision(at),
            });
        }
    }
}

/// Revision 0 means the current revision, so it must not match a compaction to revision 0. In etcd
/// it does, which freezes the member's hash and can raise a false CORRUPT alarm.
fn cached_hash(state: &State, revision: i64) -> Option<HashKv> {
    let mut hashes = state.hashes.iter().map(|cached| cached.hash);
    hashes.find(|hash| revision != 0 && hash.hash_revision.0 == revision)
}

fn hash_pinned(
    view: &View,
    pin: &Pin,
    revision: i64,
    compacted: i64,
) -> Option<Result<u32, RequestError>> {
    // If no key exists at `revision`, etcd hashes every row that it still stores, including the
    // superseded rows that compaction kept.
    let mut superseded = Vec::new();
    if compacted >= 0 && view.has_keys_at(revision, |state| pin.matches_epoch(state))? {
        superseded = find_superseded(view, pin, revision, compacted)?;
    }
    let mut superseded = superseded.into_iter().peekable();
    let mut hasher = Hasher::new();
    let mut next = Some((0, 0));
    while let Some(from) = next.filter(|(main, _)| *main <= revision) {
        let (rows, after_batch) = pin.read_batch(from, PIN_BATCH_ROWS.get())?;
        next = after_batch;
        // The hasher uses the stored checksums of file-backed values, which would hide damage.
        if let Some(value) = rows.damaged_values().first() {
            pin.find_damaged_value();
            return Some(Err(value.to_error()));
        }
        let rows = rows.rows().take_while(|row| row.main <= revision);
        hasher.add_all(rows.filter(|row| {
            let is_superseded = superseded.next_if_eq(&(row.main, row.sub)).is_some();
            let is_boundary_tombstone = row.main == compacted && row.location.is_tombstone();
            !is_superseded && !is_boundary_tombstone
        }));
    }
    Some(Ok(hasher.sum()))
}

/// Returns the sorted (main, sub) revisions of the live rows that the compaction at `compacted`
/// keeps, but that a read at `revision` does not see. Returns `None` if a Raft snapshot has replaced
/// the store.
fn find_superseded(
    view: &View,
    pin: &Pin,
    revision: i64,
    compacted: i64,
) -> Option<Vec<(i64, i64)>> {
    let mut superseded = Vec::new();
    let mut next = Some((compacted + 1, 0));
    while let Some(from) = next.take() {
        let state = view.shared.read();
        if !pin.matches_epoch(&state) {
            return None;
        }
        let State { history, arena, .. } = &*state;
        let rows = history
            .iter(history.seek(arena, from))
            .take(PIN_BATCH_ROWS.get());
        for row in rows.take_while(|row| arena.main(*row) <= revision) {
            let (main, sub) = arena.revision(row);
            next = Some((main, sub + 1));
            let previous = arena.previous(row);
            if !previous.is_tombstone() && arena.main(previous) <= compacted {
                superseded.push(arena.revision(previous));
            }
        }
    }
    superseded.sort_unstable();
    Some(superseded)
}
