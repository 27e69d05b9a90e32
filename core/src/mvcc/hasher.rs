//! The CRC-32C over rows (versions of keys) that `HashKV` and compaction compute.

use super::arena::{Arena, Location};
use super::checksum;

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

    /// Adds a stored row to the hash.
    pub(super) fn add(&mut self, arena: &Arena, row: Location) {
        let append = |crc| arena.append_checksum(crc, row);
        let len = arena.record_len(row);
        self.add_record(arena.revision(row), row.is_tombstone(), len, append);
    }

    /// Adds a row to the hash: first its bbolt key, then its encoded `KeyValue` of `record_len`
    /// bytes. `append` must extend the given CRC with that `KeyValue`.
    pub(super) fn add_record(
        &mut self,
        (main, sub): (i64, i64),
        is_tombstone: bool,
        record_len: usize,
        append: impl FnOnce(u32) -> u32,
    ) {
        let mut key = [0; 18];
        key[..8].copy_from_slice(&main.to_be_bytes());
        key[8] = b'_';
        key[9..17].copy_from_slice(&sub.to_be_bytes());
        key[17] = b't';
        let key_len = if is_tombstone { 18 } else { 17 };
        self.crc = append(crc32c::crc32c_append(self.crc, &key[..key_len]));
        self.len += key_len + record_len;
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
