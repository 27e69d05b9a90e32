//! A state, built again of an image and the log after it, through the code that members apply their log with.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_backup::{
    BackupTarget, BackupTargetError, Damaged, Moment, Object, Plan, RestorePoint, check_digest,
};
use quorate_core::disk::Content;
use quorate_core::lease;
use quorate_core::offline::Replay;
use quorate_server::disk::Mapped;
use sha2::{Digest as _, Sha256};

use crate::failure::Failure;
use crate::progress::{Progress, Unit};

/// An image ends with its SHA-256.
const DIGEST_BYTES: usize = 32;

/// Segments that are asked for at the same time.
const CONCURRENT_READS: usize = 8;

/// The members of the state are replaced; what learners there were does not matter.
const LEARNERS_MAX: usize = usize::MAX;

/// A state, and how it was come to.
pub(super) struct RebuiltState {
    pub(super) replay: Replay,
    /// When the state was that.
    pub(super) time: Moment,
    /// Where it began.
    pub(super) snapshot: Object,
    /// Entries that were applied to that.
    pub(super) entries: u64,
    /// Reasons why this may not be the state that the operator means.
    pub(super) warnings: Vec<String>,
}

/// Builds the state that is wanted. What has to lie on a disk for it lies in `scratch`, and is removed.
pub(super) async fn rebuild(
    storage: &BackupTarget,
    mut plan: Plan,
    target: RestorePoint,
    scratch: &Path,
) -> Result<RebuiltState, Failure> {
    let recipe = plan.recipe.clone();
    let mut contents = stream::iter(&recipe.segments)
        .map(|object| async move { (object, storage.read(&object.path).await) })
        .buffered(CONCURRENT_READS);
    let mut select = async |plan: &mut Plan| {
        let Some((object, content)) = contents.next().await else {
            return Ok(None);
        };
        let segment = plan.select(object, content.map_err(Failure::general)?);
        Ok::<_, Failure>(Some((object, segment.map_err(Failure::general)?)))
    };
    let mut next = select(&mut plan).await?;
    // Without a log nothing is granted.
    let mut lease = lease::Config::default();
    if let Some((_, segment)) = &next {
        lease.ttl_min = segment.lease_ttl_min.max(1);
    }
    let content = load_snapshot(storage, &recipe.image, scratch).await?;
    let replay = Replay::begin(Some(content), lease, LEARNERS_MAX);
    let mut replay = replay.map_err(|error| damaged(&recipe.image, &error))?;
    if replay.revision().0 != recipe.image.revision || replay.index().0 != recipe.image.last() {
        return Err(damaged(
            &recipe.image,
            &"its revision or Raft index does not match its name",
        ));
    }
    let mut time = recipe.image.time;
    let total = recipe.segments.iter().map(|object| object.bytes).sum();
    let mut progress = Progress::begin("replaying the Raft log", Unit::Bytes, total);
    while let Some((object, segment)) = next {
        let start_index = replay.index();
        for entry in &segment.entries {
            if has_reached(&replay, target) {
                break;
            }
            replay
                .apply(entry)
                .map_err(|error| damaged(object, &error))?;
        }
        if replay.index() > start_index {
            time = time.max(segment.time_of(replay.index().0).unwrap_or(object.time));
        }
        progress.add(object.bytes);
        next = if plan.is_done() || has_reached(&replay, target) {
            None
        } else {
            select(&mut plan).await?
        };
    }
    let warnings = plan.finish(replay.revision().0, time);
    Ok(RebuiltState {
        warnings: warnings.map_err(Failure::general)?,
        entries: replay.index().0 - recipe.image.last(),
        replay,
        time,
        snapshot: recipe.image.clone(),
    })
}

/// Whether this is the state that was asked for by its revision: the first one that has it.
fn has_reached(replay: &Replay, target: RestorePoint) -> bool {
    matches!(target, RestorePoint::Revision(revision) if replay.revision().0 >= revision)
}

/// Reads an image, checks it, and keeps it on a disk.
async fn load_snapshot(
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
            let copy = create_unlinked_file(scratch).map_err(|error| copy_error(&error))?;
            verify_snapshot(storage, object, Some(&copy)).await?;
            copy
        }
    };
    let mapped = Arc::new(Mapped::new(&file).map_err(Failure::general)?);
    let contents = mapped.bytes();
    let database: Bytes = contents.slice(..contents.len() - DIGEST_BYTES);
    Ok(Content::new(database, move || mapped.release()))
}

/// A file that is gone with its last user, however that ends.
fn create_unlinked_file(directory: &Path) -> std::io::Result<File> {
    let path = directory.join("image.db");
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create_new(true).mode(0o600);
    let file = options.open(&path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}

/// Reads all of an image, and compares it to its digest. `copy` is where it is written, too.
pub(super) async fn verify_snapshot(
    storage: &BackupTarget,
    object: &Object,
    mut copy: Option<&File>,
) -> Result<(), Failure> {
    let mut progress = Progress::begin("reading the full snapshot", Unit::Bytes, object.bytes);
    let content = object.bytes.saturating_sub(DIGEST_BYTES as u64);
    let (mut hasher, mut received, mut digest) = (Sha256::new(), 0_u64, Vec::new());
    let fetched = storage.fetch(&object.path, |chunk| {
        let remaining = usize::try_from(content - received.min(content)).unwrap_or(usize::MAX);
        let (pages, rest) = chunk.split_at(remaining.min(chunk.len()));
        hasher.update(pages);
        digest.extend_from_slice(rest);
        received += chunk.len() as u64;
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
    check_digest(&object.path, &digest, &hasher.finalize()).map_err(Failure::general)
}

fn copy_error(error: &std::io::Error) -> Failure {
    Failure::general(format!(
        "cannot write a temporary copy of the full snapshot: {error}"
    ))
}

/// Why an image did not arrive.
enum FetchError {
    Storage(BackupTargetError),
    Copy(std::io::Error),
}

impl From<BackupTargetError> for FetchError {
    fn from(error: BackupTargetError) -> Self {
        Self::Storage(error)
    }
}

fn damaged(object: &Object, problem: &impl std::fmt::Display) -> Failure {
    Failure::general(Damaged::new(&object.path, problem.to_string()))
}
