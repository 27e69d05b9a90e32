//! An image as a stream of bytes in their order, without a disk in between.
//!
//! An image begins with what is known last: its meta pages say where the root is and what all other pages add up to. So
//! the rows are gone through twice, and both passes see the same rows, since the job pins them.
//!
//! ```text
//! outline   all pages are made and dropped      -> length, hash, the two meta pages
//! stream    the meta pages, then all others     -> about a mebibyte at a time, nothing is kept
//! ```

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;

use super::job::{CheckpointError, Job};
use super::schema::{self, Contents};
use crate::disk::{Content, DiskError, DiskFile};
use crate::types::{Index, Term};

/// A job that several may hold; its rows are pinned until the last one lets go.
#[derive(Clone, Debug)]
pub struct SharedJob(Arc<Job>);

impl SharedJob {
    /// The first handle of a job.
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

/// Two of them are equal if they are the same one.
impl PartialEq for SharedJob {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// What is known of an image before its first byte can be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamHeader {
    /// The image's length.
    pub bytes: u64,
    /// As [`super::CheckpointDone::hash`].
    pub hash: u32,
    /// The meta pages.
    meta_pages: Bytes,
}

impl Job {
    /// The first pass.
    pub fn stream_header(&self) -> Result<StreamHeader, CheckpointError> {
        let sink = StreamSink {
            length: 0,
            meta_pages: Bytes::new(),
            emit: |_: &[u8]| Ok(()),
        };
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
        let discarding = StreamSink {
            length: 0,
            meta_pages: Bytes::new(),
            emit: |_: &[u8]| Ok(()),
        };
        let (_, written) = schema::write(discarding, &contents, self.rows())?;
        Ok(written.hash)
    }

    /// The second pass: all of the image, in order. It ends early with what `take` fails with.
    pub fn stream(
        &self,
        header: &StreamHeader,
        mut emit: impl FnMut(&[u8]) -> Result<(), DiskError>,
    ) -> Result<(), CheckpointError> {
        emit(&header.meta_pages)?;
        let sink = StreamSink {
            length: 0,
            meta_pages: Bytes::new(),
            emit,
        };
        let (sink, written) = self.write_database(sink)?;
        assert_eq!(
            (written.bytes, &sink.meta_pages),
            (header.bytes, &header.meta_pages),
            "both passes see the same rows"
        );
        Ok(())
    }
}

/// A file that keeps nothing but the first write at its beginning, which comes last.
struct StreamSink<T> {
    length: u64,
    meta_pages: Bytes,
    emit: T,
}

impl<T: FnMut(&[u8]) -> Result<(), DiskError>> DiskFile for StreamSink<T> {
    fn length(&self) -> u64 {
        self.length
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        unreachable!("an image is written without a look at what was written")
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
        assert!(is_next, "pages come in order");
        self.length = offset + bytes.len() as u64;
        (self.emit)(bytes)
    }

    fn truncate(&mut self, _: u64) -> Result<(), DiskError> {
        unreachable!("an image only grows while it is written")
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}
