//! The CRC-32C over rows (versions of keys) that `HashKV` and compaction compute.

use super::arena::batch::BatchRow;
use super::arena::{Arena, Location};
use super::checksum;
use crate::primitives::sizes::Size;
use crate::primitives::sync::SMALL_SIZES;

/// The size of the largest record that [`Hasher::add_all`] copies.
const CONCATENATED_BYTES_MAX: Size = Size::new(
    "hasher concatenated bytes",
    if SMALL_SIZES { 32 } else { 1 << 10 },
);

/// An incremental CRC-32C of rows. It covers the same bytes that a checkpoint stores for each row
/// in its `key` bucket. The default value covers no bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Hasher {
    crc: u32,
    /// The number of bytes hashed, which [`Self::append`] needs.
    len: usize,
}

impl Hasher {
    /// Starts a hash with the name of the bbolt bucket in which etcd stores key versions.
    pub(super) fn new() -> Self {
        const BUCKET: &[u8] = b"key";
        Self {
            crc: crc32c::crc32c(BUCKET),
            len: BUCKET.len(),
        }
    }

    /// Continues a CRC-32C of other data. The result must not be passed to [`Self::append`].
    pub(super) fn continuing(crc: u32) -> Self {
        Self { crc, len: 0 }
    }

    /// Adds a stored row to the hash: first its bbolt key, then its encoded `KeyValue`.
    pub(super) fn add(&mut self, arena: &Arena, row: Location) {
        let (key, key_len) = bolt_key(arena.revision(row), row.is_tombstone());
        self.add_bytes(&key[..key_len]);
        self.crc = arena.append_checksum(self.crc, row);
        self.len += arena.record_len(row);
    }

    /// Adds rows like [`Self::add`]. Small rows are concatenated first, because a CRC is several
    /// times faster over one long input than over many short ones.
    pub(super) fn add_all<'a>(&mut self, rows: impl Iterator<Item = BatchRow<'a>>) {
        let mut pending = Vec::new();
        for row in rows {
            let (key, key_len) = bolt_key((row.main, row.sub), row.location.is_tombstone());
            pending.extend_from_slice(&key[..key_len]);
            if row.file.is_none() && row.stored.len() <= CONCATENATED_BYTES_MAX.get() {
                pending.extend_from_slice(row.stored);
                continue;
            }
            self.add_bytes(&pending);
            pending.clear();
            let record = row.record();
            self.crc = record.append_checksum(self.crc);
            self.len += record.record_len();
        }
        self.add_bytes(&pending);
    }

    fn add_bytes(&mut self, bytes: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.len += bytes.len();
    }

    /// Adds all rows that `other` covers, without reading them.
    pub(super) fn append(&mut self, other: Self) {
        self.crc = checksum::combine(self.crc, other.crc, other.len);
        self.len += other.len;
    }

    /// Returns the hash of the rows added so far.
    pub(super) fn sum(self) -> u32 {
        self.crc
    }
}

/// Returns a buffer that starts with a row's key in the `key` bucket, and the length of that key.
fn bolt_key((main, sub): (i64, i64), is_tombstone: bool) -> ([u8; 18], usize) {
    let mut key = [b't'; 18];
    key[..8].copy_from_slice(&main.to_be_bytes());
    key[8] = b'_';
    key[9..17].copy_from_slice(&sub.to_be_bytes());
    (key, 17 + usize::from(is_tombstone))
}
