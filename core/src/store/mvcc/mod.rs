//! The multi-version (MVCC) key-value store.
//!
//! The store owns keys, values, revisions and compaction. It performs no file I/O, and treats
//! leases as plain IDs on keys. One [`Store`] writes while any number of [`View`]s read, under a
//! reader-writer lock that is held for a few hundred rows at a time. A reader fixes its
//! revision when it starts and ignores newer rows, so transactions become visible atomically.
//!
//! A *row* is one version of one key. Its *record* is the `mvccpb.KeyValue` that etcd would store,
//! encoded once and reused for range responses, watch events, checkpoints and `HashKV`. Three
//! structures hold the rows:
//!
//! - The *arena* stores each row's record, its revision and a link to the key's previous row.
//! - The *index* maps each key to its newest row. `versions` finds the older ones.
//! - The *history* lists all rows in revision order.
//!
//! The values in memory are a cache. An evicted value is *file-backed*: its record refers to a copy
//! in a memory-mapped checkpoint or WAL segment (see `offload`), which readers access outside the
//! lock. A file-backed value is *cold* if it is not in the page cache either.
//!
//! Unit tests shrink the size constants of all these structures, so that they cross every boundary.

mod abbreviated_keys;
mod arena;
mod backing_file;
mod budget;
mod check;
mod checksum;
mod compact;
mod compare;
mod counts;
mod cursor;
mod damage;
mod hash;
mod hasher;
mod history;
mod index;
mod listing;
mod offload;
pub mod prefixes;
mod range;
mod record;
mod repair;
mod restore;
mod scan;
mod selection;
mod state;
mod store;
mod stored_record;
mod streaming;
#[cfg(test)]
mod tests;
pub mod transaction;
mod usage;
pub mod version_scan;
mod versions;
mod view;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use crate::primitives::types::Revision;

pub(crate) use backing_file::BackingFile;
pub(crate) use budget::Budget;
pub(crate) use compare::PausedCompare;
pub use counts::Counts;
pub use cursor::RangeCursor;
pub(crate) use damage::DamagedValue;
pub(crate) use index::PREFETCHED_KEYS;
pub use listing::Listing;
pub(crate) use offload::{FileChanges, OffloadHandle, ValueLocator};
pub(crate) use range::PausedRange;
pub use restore::RestoreError;
pub use selection::is_in_order;
pub(crate) use selection::{has_filters, is_default_order};
pub(crate) use store::{PausedDelete, PausedTxn};
pub use store::{Store, WriteTxn};
pub(crate) use streaming::Relocator;
pub use streaming::{Canceled, StreamedListing};
pub use usage::ValueUsage;
pub(crate) use usage::{SizeClass, Tier};
pub use view::{Pin, View};
pub(crate) use view::{Reach, StoredRow};

/// One version of one key, as stored in the `key` bucket of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The main revision, shared by all changes of one transaction.
    pub main: i64,
    /// The sub revision: the position of this change within its transaction.
    pub sub: i64,
    /// Whether the key was deleted by this revision.
    pub tombstone: bool,
    /// The encoded `mvccpb.KeyValue`. For a tombstone, only the key is set.
    pub key_value: Bytes,
}

/// The result of a `HashKV` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The CRC-32C of the key versions that the request covers.
    pub hash: u32,
    /// The store's compact revision when the hash was computed, or -1 if the store was never
    /// compacted.
    pub compact_revision: Revision,
    /// The revision that was hashed.
    pub hash_revision: Revision,
}

/// Returns whether `encoded` is a `KeyValue` that the store can parse.
pub(crate) fn is_key_value(encoded: &[u8]) -> bool {
    record::parse(encoded).is_some()
}

/// Returns a response header with only the revision set.
pub(crate) fn header(revision: i64) -> pb::ResponseHeader {
    pb::ResponseHeader {
        revision,
        ..pb::ResponseHeader::default()
    }
}
