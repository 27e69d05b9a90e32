//! Performs the IO of a [`Restore`]: downloads and maps the snapshot, and prefetches log segments.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::LocalBoxStream;
use futures_util::{StreamExt as _, stream};
use quorate_backup::{
    BackupTarget, BackupTargetError, Object, Plan, Restore, RestoredState, SnapshotVerifier,
};
use quorate_core::primitives::disk::Content;
use quorate_server::disk::Mapped;

use crate::digest::DIGEST_BYTES;
use crate::failure::Failure;
use crate::progress::{Progress, Unit};

/// The number of Raft log segments that are fetched from the backup target concurrently.
const CONCURRENT_READS: usize = 8;

/// A Raft log that is larger than this is replayed from a [`Spool`].
const IN_MEMORY_BYTES_MAX: u64 = 64 << 20;

/// Rebuilds the state that `plan` selects. A remote snapshot and a large Raft log are copied to
/// temporary files in the directory `scratch`.
pub(super) async fn rebuild(
    storage: &BackupTarget,
    plan: Plan,
    scratch: &Path,
) -> Result<RestoredState, Failure> {
    let recipe = plan.recipe.clone();
    let mut segments = SegmentReader::new(storage, &recipe.segments, scratch)?;
    let first = segments.next().await?;
    let snapshot = load_snapshot(storage, &recipe.snapshot, scratch).await?;
    let mut restore = Restore::begin(plan, snapshot, first).map_err(Failure::general)?;
    let total = recipe.segments.iter().skip(1).map(|it| it.bytes).sum();
    let mut progress = Progress::begin("replaying the Raft log", Unit::Bytes, total);
    if let Some(content) = segments.file() {
        restore.add_file(SegmentReader::FILE_NAME, content);
    }
    while let Some(object) = restore.next_segment() {
        progress.add(object.bytes);
        let content = segments.next().await?.expect("every segment is fetched");
        restore.apply(content).map_err(Failure::general)?;
    }
    restore.finish().map_err(Failure::general)
}

/// Reads log segments in order, with prefetching. Those of a large Raft log go through a [`Spool`].
pub(super) struct SegmentReader<'a> {
    contents: LocalBoxStream<'a, Result<Bytes, BackupTargetError>>,
    spool: Option<Spool>,
}

impl<'a> SegmentReader<'a> {
    /// The name of [`Self::file`] in error messages.
    pub(super) const FILE_NAME: &'static str = "the temporary copy of the Raft log";

    pub(super) fn new(
        storage: &'a BackupTarget,
        segments: &'a [Object],
        scratch: &Path,
    ) -> Result<Self, Failure> {
        let total = segments.iter().map(|it| it.bytes).sum();
        let spool = (total > IN_MEMORY_BYTES_MAX).then(|| Spool::new(scratch, total));
        let reads = stream::iter(segments).map(|object| storage.read(&object.path));
        Ok(Self {
            contents: reads.buffered(CONCURRENT_READS).boxed_local(),
            spool: spool.transpose().map_err(|error| copy_error(&error))?,
        })
    }

    /// Returns the mapped file of which the segments are slices, if there is one.
    pub(super) fn file(&self) -> Option<Content> {
        self.spool.as_ref().map(|spool| spool.map.clone().into())
    }

    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let content = self.contents.next().await.transpose();
        match (content.map_err(Failure::general)?, &mut self.spool) {
            (Some(content), Some(spool)) => {
                let copy = spool.append(content).map_err(|error| copy_error(&error))?;
                Ok(Some(copy))
            }
            (content, _) => Ok(content),
        }
    }
}

/// A mapped temporary file for log segments, so that their values need no heap memory.
struct Spool {
    file: File,
    map: Bytes,
    used: usize,
}

impl Spool {
    fn new(directory: &Path, bytes: u64) -> std::io::Result<Self> {
        let file = tempfile::tempfile_in(directory)?;
        file.set_len(bytes)?;
        let map = Mapped::new(&file)?.bytes();
        Ok(Self { file, map, used: 0 })
    }

    /// Returns a mapped copy of `segment`, or `segment` itself if it is larger than was listed.
    fn append(&mut self, segment: Bytes) -> std::io::Result<Bytes> {
        let range = self.used..self.used + segment.len();
        if range.end > self.map.len() {
            return Ok(segment);
        }
        self.file.write_all_at(&segment, range.start as u64)?;
        self.used = range.end;
        Ok(self.map.slice(range))
    }
}

/// Verifies a snapshot and maps it into memory. A remote snapshot is first downloaded to `scratch`.
pub(super) async fn load_snapshot(
    storage: &BackupTarget,
    object: &Object,
    scratch: &Path,
) -> Result<Content, Failure> {
    let file = match storage.directory() {
        Some(directory) => {
            verify_snapshot(storage, object, None).await?;
            File::open(directory.join(&object.path)).map_err(Failure::general)?
        }
        None => {
            let copy = tempfile::tempfile_in(scratch).map_err(|error| copy_error(&error))?;
            verify_snapshot(storage, object, Some(&copy)).await?;
            copy
        }
    };
    let mapped = Arc::new(Mapped::new(&file).map_err(Failure::general)?);
    let contents = mapped.bytes();
    let database: Bytes = contents.slice(..contents.len() - DIGEST_BYTES);
    Ok(Content::new(database, move || mapped.release()))
}

/// Streams a snapshot and verifies its SHA-256 digest. Also writes it to `copy`, if given.
pub(super) async fn verify_snapshot(
    storage: &BackupTarget,
    object: &Object,
    mut copy: Option<&File>,
) -> Result<(), Failure> {
    let mut progress = Progress::begin("reading the full snapshot", Unit::Bytes, object.bytes);
    let mut verifier = SnapshotVerifier::new(object);
    let fetched = storage.fetch(&object.path, |chunk| {
        verifier.update(chunk);
        progress.add(chunk.len() as u64);
        if let Some(copy) = &mut copy {
            copy.write_all(chunk).map_err(FetchError::Copy)?;
        }
        Ok::<_, FetchError>(())
    });
    fetched.await.map_err(|failure| match failure {
        FetchError::Storage(error) => Failure::general(error),
        FetchError::Copy(error) => copy_error(&error),
    })?;
    verifier.finish().map_err(Failure::general)
}

fn copy_error(error: &std::io::Error) -> Failure {
    Failure::general(format!(
        "cannot write a temporary copy of the backup: {error}"
    ))
}

/// An error in reading a snapshot from the backup target or in writing its local copy.
enum FetchError {
    Storage(BackupTargetError),
    Copy(std::io::Error),
}

impl From<BackupTargetError> for FetchError {
    fn from(error: BackupTargetError) -> Self {
        Self::Storage(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spooled_segments_are_slices_of_one_file() {
        let directory = tempfile::tempdir().unwrap();
        let mut spool = Spool::new(directory.path(), 6).unwrap();
        let segments = ["one", "two", "too many"];
        let copies = segments.map(|it| spool.append(it.into()).unwrap());
        assert_eq!(copies, segments);
        assert_eq!(
            copies.map(|it| spool.map.element_offset(&it[0])),
            [Some(0), Some(3), None]
        );
    }
}
