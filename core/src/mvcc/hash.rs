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

use bytes::Bytes;

use super::HashKv;
use super::arena::{Arena, Location};
use super::state::{KeyRange, State};
use super::view::{Pin, View};
use crate::error::RequestError;
use crate::types::Revision;

/// The number of key versions that are read each time the store's lock is taken.
const BATCH_ROWS: usize = if cfg!(test) { 4 } else { 1024 };

/// An incremental CRC-32C of rows (key versions). The hash covers the same bytes that a checkpoint
/// stores for each row in its `key` bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hasher(u32);

impl Hasher {
    /// Starts a hash with the bytes `key`, the name of the bbolt bucket in which etcd stores key
    /// versions.
    pub(super) fn new() -> Self {
        Self(crc32c::crc32c(b"key"))
    }

    /// Adds a stored row (one version of a key) to the hash.
    pub(super) fn add(&mut self, arena: &Arena, row: Location) {
        let append = |crc| arena.append_checksum(crc, row);
        self.add_record(arena.revision(row), row.is_tombstone(), append);
    }

    /// Adds a row to the hash: first its bbolt key, then its encoded `KeyValue`. The callback
    /// `append` receives the CRC so far, and must return that CRC extended with the encoded
    /// `KeyValue`.
    fn add_record(
        &mut self,
        (main, sub): (i64, i64),
        is_tombstone: bool,
        append: impl FnOnce(u32) -> u32,
    ) {
        let mut key = [0; 18];
        key[..8].copy_from_slice(&main.to_be_bytes());
        key[8] = b'_';
        key[9..17].copy_from_slice(&sub.to_be_bytes());
        key[17] = b't';
        let len = if is_tombstone { 18 } else { 17 };
        self.0 = append(crc32c::crc32c_append(self.0, &key[..len]));
    }

    /// Returns the hash of the rows added so far.
    pub(super) fn sum(self) -> u32 {
        self.0
    }
}

/// A bitmap with one bit per row (one version of a key), indexed by the row's location in the
/// store's memory. The bitmap is built for a read at one revision. A bit is set if its row is
/// visible to that read and was written at or before the compact revision.
///
/// Compaction moves rows, so the bitmap is valid only while a [`Pin`] guard blocks compaction.
#[derive(Debug, Default)]
struct VisibleRows {
    chunks: Vec<Vec<u64>>,
    /// Whether any key exists at the revision being read. Unlike the bitmap in `chunks`, this also
    /// covers keys that were written after the compact revision.
    any: bool,
}

impl VisibleRows {
    fn add(&mut self, row: Location) {
        if self.chunks.len() <= row.chunk() {
            self.chunks.resize(row.chunk() + 1, Vec::new());
        }
        let words = &mut self.chunks[row.chunk()];
        if words.len() <= row.slot() / 64 {
            words.resize(row.slot() / 64 + 1, 0);
        }
        words[row.slot() / 64] |= 1 << (row.slot() % 64);
    }

    fn contains(&self, row: Location) -> bool {
        let word = self
            .chunks
            .get(row.chunk())
            .and_then(|words| words.get(row.slot() / 64));
        word.is_some_and(|word| word >> (row.slot() % 64) & 1 == 1)
    }
}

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
                hash,
                compact_revision: Revision(compacted),
                hash_revision: Revision(at),
            });
        }
    }
}

fn cached_hash(state: &State, revision: i64) -> Option<HashKv> {
    let mut hashes = state.hashes.iter().map(|cached| cached.hash);
    hashes.find(|hash| hash.hash_revision.0 == revision)
}

fn hash_pinned(view: &View, pin: &Pin, revision: i64, compacted: i64) -> Option<u32> {
    let mut visible = VisibleRows::default();
    if compacted >= 0 {
        visible = find_visible_rows(view, pin, revision, compacted)?;
        if !visible.any {
            // No key exists at `revision`. In this case, etcd hashes every row (version of a key)
            // that it still stores, including the old rows that compaction kept. Find those old
            // rows: they are the versions that were current at the compact revision.
            visible = find_visible_rows(view, pin, compacted, compacted)?;
        }
    }
    let mut hasher = Hasher::new();
    let mut from = (0, 0);
    loop {
        let rows = pin.read_batch(from, BATCH_ROWS)?;
        if rows.is_empty() {
            return Some(hasher.sum());
        }
        for row in rows.rows() {
            let (main, is_tombstone) = (row.main, row.location.is_tombstone());
            if main > revision {
                return Some(hasher.sum());
            }
            let is_included = main > compacted || visible.contains(row.location);
            if is_included && !(main == compacted && is_tombstone) {
                let append = |crc| row.record.append_checksum(crc);
                hasher.add_record((main, row.sub), is_tombstone, append);
            }
            from = (main, row.sub + 1);
        }
    }
}

/// Returns the key versions that are visible at `revision` and were written at or before revision
/// `compacted`. Returns `None` if a Raft snapshot has replaced the store since the caller created
/// `pin`, the guard that holds back compaction during hashing.
fn find_visible_rows(view: &View, pin: &Pin, revision: i64, compacted: i64) -> Option<VisibleRows> {
    let mut visible = VisibleRows::default();
    let mut resume: Option<Bytes> = None;
    loop {
        let state: &State = &view.shared.read();
        if !pin.matches_epoch(state) {
            return None;
        }
        // Start at the empty key, because `snapshot restore --bump-revision` writes a placeholder
        // row under that key, and the scan must include it.
        resume = state.walk(KeyRange::new(&[], &[0]), resume.as_ref(), revision, |row| {
            visible.any = true;
            if state.arena.main(row) <= compacted {
                visible.add(row);
            }
            true
        });
        if resume.is_none() {
            return Some(visible);
        }
    }
}
