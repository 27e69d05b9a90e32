//! Streams a checkpoint as sequential bytes without using the disk, by encoding it twice.
//!
//! A bbolt file starts with its meta pages, which hold the root page ID and the checksum of all
//! other pages. Both are known only at the end, so a first pass computes them. The job pins its
//! rows, so both passes see the same data.
//!
//! ```text
//! pass 1   encodes and discards all pages         -> length, hash, the two meta pages
//! pass 2   emits the meta pages, then the rest    -> about 1 MiB at a time; nothing is retained
//! ```

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;

use super::job::{CheckpointError, Job};
use super::schema::{self, Contents};
use crate::disk::{Content, DiskError, DiskFile};
use crate::types::{Index, Term};

/// A reference-counted [`Job`]. Its rows stay pinned until the last handle is dropped.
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
    /// Runs the first pass: encodes the snapshot to compute its size, hash and meta pages.
    pub fn stream_header(&self) -> Result<StreamHeader, CheckpointError> {
        let sink = StreamSink::new(|_: &[u8]| Ok(()));
        let (sink, written) = self.write_database(sink)?;
        Ok(StreamHeader {
            bytes: written.bytes,
            hash: written.hash,
            meta_pages: sink.meta_pages,
        })
    }

    /// The result of `Maintenance.Hash`: CRC-32C over all buckets, keys and values. As in etcd, it
    /// omits the applied index, the term and the storage version, which change without any write,
    /// for example at a restart.
    pub fn data_hash(&self) -> Result<u32, CheckpointError> {
        let contents = Contents {
            consistent_index: Index(0),
            term: Term(0),
            storage_version: None,
            ..self.contents().clone()
        };
        let discarding = StreamSink::new(|_: &[u8]| Ok(()));
        let (_, written) = schema::write(discarding, &contents, self.rows())?;
        Ok(written.hash)
    }

    /// Runs the second pass: passes the whole snapshot to `emit` in order, chunk by chunk. Stops at
    /// the first error that `emit` returns.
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

/// A write-only [`DiskFile`] that forwards pages to a callback. It retains only the meta pages,
/// which the bbolt writer writes last, at offset 0.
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
