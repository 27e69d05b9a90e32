//! Point-in-time recovery: loads a full snapshot and replays the backed-up Raft log on it, using
//! the same apply code as a member.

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
use crate::restore::DIGEST_BYTES;

/// The number of Raft log segments that are fetched from the backup target concurrently.
const CONCURRENT_READS: usize = 8;

/// The maximum number of learners while the Raft log is replayed. No limit is needed, because the
/// restore replaces the membership afterward.
const LEARNERS_MAX: usize = usize::MAX;

/// The state restored from a backup, with a description of its origin.
pub(super) struct RebuiltState {
    pub(super) replay: Replay,
    /// The point in time that the state corresponds to.
    pub(super) time: Moment,
    /// The full snapshot that the replay started from.
    pub(super) snapshot: Object,
    /// The number of Raft entries that were applied on top of the snapshot.
    pub(super) entries: u64,
    /// Reasons why this state may differ from the one that the operator intended.
    pub(super) warnings: Vec<String>,
}

/// Rebuilds the cluster's state at the revision or time `target`. If the backup is remote, its
/// snapshot is downloaded to a temporary file in the directory `scratch`.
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
    // Replaying a lease grant needs the cluster's minimum lease TTL. Every Raft log segment in the
    // backup records that TTL. Without a segment, no entries are replayed, so the default is fine.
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

/// Returns whether the replay has reached the revision in `target`. The caller then applies no
/// further Raft entries. Always returns `false` if `target` does not specify a revision.
fn has_reached(replay: &Replay, target: RestorePoint) -> bool {
    matches!(target, RestorePoint::Revision(revision) if replay.revision().0 >= revision)
}

/// Verifies a snapshot and maps it into memory. A remote snapshot is first downloaded to `scratch`.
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

/// Creates a file and unlinks it immediately, so its space is freed even if the process is killed.
fn create_unlinked_file(directory: &Path) -> std::io::Result<File> {
    let path = directory.join("image.db");
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create_new(true).mode(0o600);
    let file = options.open(&path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}

/// Streams a snapshot and verifies its SHA-256 digest. Also writes it to `copy`, if given.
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

fn damaged(object: &Object, problem: &impl std::fmt::Display) -> Failure {
    Failure::general(Damaged::new(&object.path, problem.to_string()))
}
