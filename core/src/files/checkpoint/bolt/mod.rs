//! The bbolt file format: a bulk-loading B+tree writer, a zero-copy reader, and a consistency
//! checker that follows `bbolt check`.
//!
//! This module never modifies a page's data in place, has no cache, and does not interpret the
//! buckets.
//!
//! All integers are little-endian, and page `p` starts at byte `p * page_size`:
//!
//! ```text
//! page      id u64 | flags u16 | count u16 | overflow u32 | content
//!           the content continues in `overflow` more pages, which have no header
//! meta      magic u32 | version u32 | page_size u32 | flags u32 | root u64 | sequence u64
//!           | freelist u64 | high water u64 | txid u64 | FNV-1a-64 of these 56 bytes
//!           stored in pages 0 and 1; the copy with the higher txid is current
//! freelist  `count` page IDs u64; if `count` is 0xffff, the first u64 is the real count
//! leaf      `count` times  flags u32 | pos u32 | key length u32 | value length u32
//!           followed by the keys and values
//! branch    `count` times  pos u32 | key length u32 | child page u64
//!           followed by the keys; `pos` is relative to the start of its own element
//! bucket    a leaf item with flag 1 and the value  root page u64 | sequence u64
//!           root page 0 marks an inline bucket, whose leaf page follows in the value
//! ```
//!
//! The writer is deterministic and emits this layout:
//!
//! ```text
//! | meta | meta | freelist, empty | pages of bucket 1 | pages of bucket 2 | ... | root leaf |
//! ```
//!
//! After each meta struct the writer adds a file checksum. bbolt does not use those bytes, and
//! zeroes them when it rewrites the meta page:
//!
//! ```text
//! checksum  magic u64 | CRC-32 of all pages from 2 on u32 | CRC-32 of these 12 bytes u32
//! ```
//!
//! In page 0, a table that locates damage follows the checksum (see `locate`), and the last sector
//! records whether the file is stale (see `stamp`).

mod check;
mod checksum;
mod locate;
mod page;
mod read;
mod stamp;
mod write;

pub use check::Pages;
use checksum::FileChecksum;
#[cfg(test)]
pub(super) use checksum::without_checksum;
pub(crate) use checksum::{HEADER_BYTES, Verifier};
pub use read::{Bucket, Database, Item, Items};
pub(crate) use stamp::restamp;
pub use stamp::{Freshness, freshness, stamp_complete, stamp_in_use};
pub(crate) use write::Packing;
pub use write::{MemoryFile, Writer, Written};

/// The page size of the bbolt files that Quorate writes. etcd uses the same page size on almost all
/// machines.
pub const PAGE_SIZE: usize = 4096;

/// The maximum key length that bbolt accepts in a write. The format can hold longer keys, and bbolt
/// can read them.
pub const KEY_BYTES_MAX: usize = 32_768;

const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_HEADER_BYTES: usize = 16;
const META_BYTES: usize = 64;

const FLAG_BRANCH: u16 = 1;
const FLAG_LEAF: u16 = 2;
const FLAG_META: u16 = 4;
const FLAG_FREELIST: u16 = 0x10;

/// Marks a leaf item as a bucket.
const ITEM_BUCKET: u32 = 1;

/// The bbolt transaction ID in every file that Quorate writes. It is constant so that equal content
/// gives identical files. bbolt stores transaction `n` in meta page `n % 2`, so this even ID
/// belongs in page 0, and bbolt's next transaction goes to page 1.
const TXID: u64 = 2;

/// The lowest page ID that is not a meta page.
const FIRST_PAGE: u64 = 2;

/// The freelist page ID of a file that stores no freelist. etcd omits the freelist to make commits
/// cheaper.
const NO_FREELIST: u64 = u64::MAX;

/// The content of a bbolt meta page.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Meta {
    page_size: u32,
    /// The root bucket's root page.
    root: u64,
    /// The freelist's page, or [`NO_FREELIST`].
    freelist: u64,
    /// The high water mark: the number of pages in use, starting at page 0.
    high_water: u64,
    /// The ID of the transaction that wrote this meta page.
    txid: u64,
}

impl Meta {
    const MAGIC: u32 = 0xed0c_daed;
    const VERSION: u32 = 2;

    fn encode(&self) -> [u8; META_BYTES] {
        let mut bytes = [0; META_BYTES];
        bytes[0..4].copy_from_slice(&Self::MAGIC.to_le_bytes());
        bytes[4..8].copy_from_slice(&Self::VERSION.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.page_size.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.root.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.freelist.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.high_water.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.txid.to_le_bytes());
        let sum = fnv1a(&bytes[..56]);
        bytes[56..64].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// Decodes and validates a meta page. `bytes` starts after the page header.
    fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        if bytes.len() < META_BYTES {
            return Err("too short for a meta page");
        }
        if page::u32_at(bytes, 0) != Self::MAGIC {
            return Err("invalid magic number");
        }
        if page::u32_at(bytes, 4) != Self::VERSION {
            return Err("unsupported format version, expected 2");
        }
        if page::u64_at(bytes, 56) != fnv1a(&bytes[..56]) {
            return Err("the checksum does not match");
        }
        Ok(Self {
            page_size: page::u32_at(bytes, 8),
            root: page::u64_at(bytes, 16),
            freelist: page::u64_at(bytes, 32),
            high_water: page::u64_at(bytes, 40),
            txid: page::u64_at(bytes, 48),
        })
    }
}

/// Recomputes bbolt's FNV-1a checksum in both meta pages, after a test or a fuzzer has modified the
/// pages.
pub(crate) fn fix_meta_checksums(file: &mut [u8]) {
    for start in [PAGE_HEADER_BYTES, PAGE_SIZE + PAGE_HEADER_BYTES] {
        if let Some(meta) = file.get_mut(start..start + META_BYTES) {
            let sum = fnv1a(&meta[..56]);
            meta[56..].copy_from_slice(&sum.to_le_bytes());
        }
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests;
