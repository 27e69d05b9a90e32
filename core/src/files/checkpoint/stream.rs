//! Streams a checkpoint as sequential bytes without using the disk, by encoding it twice.
//!
//! A bbolt file starts with its two meta pages, which hold the root page ID and the checksum of all
//! other pages. These values are known only after everything else has been encoded, so:
//!
//! - The first pass encodes and discards all pages, to compute the length, the hash and the meta
//!   pages.
//! - The second pass emits the meta pages, then encodes the other pages again and emits them about
//!   1 MiB at a time, without retaining them.
//!
//! Both passes see the same data, because the [`Job`] keeps compaction from removing its MVCC rows.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;

use super::job::{CheckpointError, Job, damaged_value};
use super::schema::{self, Contents};
use crate::primitives::disk::{Content, DiskError, DiskFile};
use crate::primitives::types::{Index, Term};

/// A reference-counted handle to a [`Job`]. A `Job` is a consistent view of the member's state,
/// from which a checkpoint is written. Compaction cannot remove the key versions in that view until
/// the last handle is dropped.
#[derive(Clone, Debug)]
pub struct SharedJob(Arc<Job>);

impl SharedJob {
    /// Wraps `job` in a shared handle.
    pub fn new(job: Job) -> Self {
        Self(Arc::new(job))
    }
}

impl Deref for SharedJob {
    type Target = Job;

    fn deref(&self) -> &Job {
        &self.0
    }
}

/// Handles are equal if they point to the same job.
impl PartialEq for SharedJob {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// The data that must be computed before the first byte of a snapshot can be streamed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamHeader {
    /// The size of the snapshot in bytes.
    pub bytes: u64,
    /// The CRC-32C of all buckets, keys and values, as in [`super::CheckpointDone::hash`].
    pub hash: u32,
    /// The two bbolt meta pages, which start the file.
    meta_pages: Bytes,
}

impl Job {
    /// Computes the snapshot's size, hash and bbolt meta pages, by encoding the whole snapshot and
    /// discarding the output. Call this before [`Job::stream`], which needs the result.
    /// `on_encoded` gets the size of each discarded chunk.
    pub fn stream_header(
        &self,
        mut on_encoded: impl FnMut(u64),
    ) -> Result<StreamHeader, CheckpointError> {
        let sink = StreamSink::new(|bytes: &[u8]| {
            on_encoded(bytes.len() as u64);
            Ok(())
        });
        let (sink, written) = self.write_database(sink)?;
        Ok(StreamHeader {
            bytes: written.bytes,
            hash: written.hash,
            meta_pages: sink.meta_pages,
        })
    }

    /// Computes the result of the `Maintenance.Hash` RPC: a CRC-32C over all buckets, keys and
    /// values. As in etcd, the hash omits the applied index, the term and the storage version,
    /// which can change without a client write, for example at a restart.
    pub fn data_hash(&self) -> Result<u32, CheckpointError> {
        if let Some(damage) = self.pin.find_damaged_value() {
            return Err(damaged_value(damage));
        }
        let contents = Contents {
            consistent_index: Index(0),
            term: Term(0),
            storage_version: None,
            ..self.contents().clone()
        };
        let hash = schema::hash(&contents, |crc| self.pin.append_checksum(crc));
        hash.ok_or(CheckpointError::Superseded)
    }

    /// Encodes the snapshot and passes all of it to `emit` in order, chunk by chunk. `header` must
    /// come from [`Job::stream_header`]. Stops at the first error that `emit` returns.
    pub fn stream(
        &self,
        header: &StreamHeader,
        mut emit: impl FnMut(&[u8]) -> Result<(), DiskError>,
    ) -> Result<(), CheckpointError> {
        emit(&header.meta_pages)?;
        let sink = StreamSink::new(emit);
        let (sink, written) = self.write_database(sink)?;
        assert_eq!(
            (written.bytes, &sink.meta_pages),
            (header.bytes, &header.meta_pages),
            "both passes see the same rows"
        );
        Ok(())
    }
}

/// A write-only [`DiskFile`] that forwards bbolt pages to the `emit` callback. The two meta pages
/// belong at the start of the file, but are written last. They are therefore stored in `meta_pages`
/// instead of being forwarded.
struct StreamSink<T> {
    length: u64,
    meta_pages: Bytes,
    emit: T,
}

impl<T> StreamSink<T> {
    fn new(emit: T) -> Self {
        Self {
            length: 0,
            meta_pages: Bytes::new(),
            emit,
        }
    }
}

impl<T: FnMut(&[u8]) -> Result<(), DiskError>> DiskFile for StreamSink<T> {
    fn length(&self) -> u64 {
        self.length
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        unreachable!("the bbolt writer never reads its output")
    }

    fn content(&self) -> Result<Content, DiskError> {
        self.read().map(Content::from)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        if offset == 0 {
            self.meta_pages = Bytes::copy_from_slice(bytes);
            return Ok(());
        }
        let is_next = self.length == 0 || offset == self.length;
        assert!(is_next, "pages are written sequentially");
        self.length = offset + bytes.len() as u64;
        (self.emit)(bytes)
    }

    fn truncate(&mut self, _: u64) -> Result<(), DiskError> {
        unreachable!("the bbolt writer never truncates its output")
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}
