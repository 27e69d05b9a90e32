//! The write-ahead log (WAL), in etcd's format, on top of the
//! [`Disk`](crate::primitives::disk::Disk) trait.
//!
//! This module owns the files in `member/wal`: their names, frames, records and checksums, crash
//! recovery, and the order of writes, syncs and renames. The caller decides what to write and when
//! to sync. All I/O goes through the `Disk` trait, and entry payloads are opaque.
//!
//! Each file, called a segment, holds a sequence of records followed by zeros:
//!
//! ```text
//! file in member/wal                      records
//! 0000000000000000-0000000000000000.wal   CRC, metadata, snapshot at index 0, entry, ...
//! 0000000000000001-0000000000000a51.wal   CRC, metadata, hard state, entry, ...
//! 0.tmp                                   none: this is the preallocated next segment
//! ```
//!
//! **Writing.** [`Wal::append`] encodes records into a buffer. [`Wal::flush`] appends the buffer to
//! the segment with one write, and [`Wal::sync`] flushes and then fsyncs. An I/O error is
//! permanent: every later call returns it. If a write might not fit, the writer syncs the segment
//! and rolls over. The new segment's header and name are durable before it receives an entry.
//!
//! **Torn writes.** A power loss may drop any subset of the sectors written since the last sync.
//! Segments start out zero-filled, so a dropped sector reads as zeros. The first invalid frame in
//! the last segment then has either a zero length prefix or an all-zero sector. Such a torn tail
//! was never acknowledged, and recovery truncates it. Any other invalid data is corruption, and
//! recovery fails.
//!
//! **Lost synced sectors.** A *synced* sector that later reads as zeros also looks like a torn
//! write, and etcd silently drops everything after it. To tell the two cases apart, Quorate makes
//! the first record after each sync a CRC record, which every reader of the format accepts at any
//! position. A valid CRC record after the invalid frame proves that the frame had been synced, so
//! it is corruption and not a torn tail.
//!
//! **Covered damage.** A member can start despite corruption if the records after it include a hard
//! state, a snapshot record and every entry after that snapshot. The corrupt data is then obsolete.
//!
//! **Failed fsync.** The writer stops after a failed fsync. The page cache, however, still serves
//! the unwritten data and marks it clean, so a restarted process could read it, acknowledge it, and
//! lose it in a power failure. Recovery therefore rewrites and syncs everything from the last CRC
//! record on before it returns.

mod allocation;
pub(crate) mod append;
mod chain;
mod closed;
mod error;
mod frame;
pub(crate) mod log;
mod read;
mod record;
mod recover;
pub mod salvage;
mod scan;
pub mod segment;
mod skip;
#[cfg(test)]
mod tests;
mod verify;
mod write;

pub use allocation::SegmentRequest;
pub(crate) use allocation::{is_temporary, segment_bytes};
pub(crate) use closed::{ClosedSegment, closed_segments, entries_in};
pub use error::{Damage, WalError};
pub(crate) use frame::LENGTH_BYTES as FRAME_ALIGNMENT;
pub(crate) use record::{ENTRY_OVERHEAD_BYTES, WRITE_OVERHEAD_BYTES};
pub(crate) use recover::recover_skipping_covered_damage;
pub use recover::{Recovered, Repair, exists, recover};
pub(crate) use salvage::{IntactEntries, owner_of};
pub(crate) use segment::{is_live_segment, is_segment_file};
pub use skip::skip_entry;
pub(crate) use verify::SegmentVerifier;
pub(crate) use write::encoded_bytes_max;
pub use write::{Purge, Wal};

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb;

use crate::primitives::types::{ClusterId, MemberId};

/// The location and segment size of a WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The WAL directory. Its parent must exist.
    pub directory: String,
    /// The preallocated size of a segment in bytes, unless the volume is nearly full. The default
    /// matches etcd; simulations use smaller segments.
    pub segment_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            directory: "member/wal".to_owned(),
            segment_bytes: 64_000_000,
        }
    }
}

impl Options {
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }

    /// Returns the parent of the WAL directory. The parent must be synced when the WAL is created.
    ///
    /// Returns `None` if the WAL directory is an absolute path. The parent then belongs to the
    /// administrator, and this process might lack permission to read it. For an absolute path, the
    /// `Disk` implementation syncs the parent itself, but only after creating a directory there.
    fn parent(&self) -> Option<&str> {
        let parent = self
            .directory
            .rsplit_once('/')
            .map_or("", |(parent, _)| parent);
        (!self.directory.starts_with('/')).then_some(parent)
    }
}

/// The identity of the member that owns a WAL. It is repeated in every segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The member ID.
    pub member: MemberId,
    /// The cluster ID.
    pub cluster: ClusterId,
}

impl Metadata {
    fn encode(self) -> Bytes {
        let metadata = etcdserverpb::Metadata {
            node_id: self.member.0,
            cluster_id: self.cluster.0,
        };
        metadata.encode_to_vec().into()
    }
}
