//! A state, built again of an image and the log after it, through the code that members apply their log with.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_backup::{Damaged, Moment, Object, Place, PlaceError, Plan, Target, check_digest};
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
const READS: usize = 8;

/// The members of the state are replaced; what learners there were does not matter.
const LEARNERS_MAX: usize = usize::MAX;

/// A state, and how it was come to.
pub(super) struct Rebuilt {
    pub(super) replay: Replay,
    /// When the state was that.
    pub(super) time: Moment,
    /// Where it began.
    pub(super) image: Object,
    /// Entries that were applied to that.
    pub(super) entries: u64,
    /// Reasons why this may not be the state that the operator means.
    pub(super) warnings: Vec<String>,
}

/// Builds the state that is wanted. What has to lie on a disk for it lies in `scratch`, and is removed.
pub(super) async fn rebuild(
    place: &Place,
    mut plan: Plan,
    target: Target,
    scratch: &Path,
) -> Result<Rebuilt, Failure> {
    let recipe = plan.recipe.clone();
    let mut contents = stream::iter(&recipe.segments)
        .map(|object| async move { (object, place.read(&object.path).await) })
        .buffered(READS);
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
    let content = read_image(place, &recipe.image, scratch).await?;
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
        let begun = replay.index();
        for entry in &segment.entries {
            if is_at(&replay, target) {
                break;
            }
            replay
                .apply(entry)
                .map_err(|error| damaged(object, &error))?;
        }
        if replay.index() > begun {
            time = time.max(segment.time_of(replay.index().0).unwrap_or(object.time));
        }
        progress.add(object.bytes);
        next = if plan.is_done() || is_at(&replay, target) {
            None
        } else {
            select(&mut plan).await?
        };
    }
    let warnings = plan.finish(replay.revision().0, time);
    Ok(Rebuilt {
        warnings: warnings.map_err(Failure::general)?,
        entries: replay.index().0 - recipe.image.last(),
        replay,
        time,
        image: recipe.image.clone(),
    })
}

/// Whether this is the state that was asked for by its revision: the first one that has it.
fn is_at(replay: &Replay, target: Target) -> bool {
    matches!(target, Target::Revision(revision) if replay.revision().0 >= revision)
}

/// Reads an image, checks it, and keeps it on a disk.
async fn read_image(place: &Place, object: &Object, scratch: &Path) -> Result<Content, Failure> {
    let file = match place.folder() {
        Some(folder) => {
            check_image(place, object, None).await?;
            File::open(folder.join(&object.path)).map_err(Failure::general)?
        }
        None => {
            let copy = nameless(scratch).map_err(|error| unkept(&error))?;
            check_image(place, object, Some(&copy)).await?;
            copy
        }
    };
    let mapped = Arc::new(Mapped::new(&file).map_err(Failure::general)?);
    let whole = mapped.bytes();
    let image: Bytes = whole.slice(..whole.len() - DIGEST_BYTES);
    Ok(Content::new(image, move || mapped.release()))
}

/// A file that is gone with its last user, however that ends.
fn nameless(directory: &Path) -> std::io::Result<File> {
    let path = directory.join("image.db");
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create_new(true).mode(0o600);
    let file = options.open(&path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}

/// Reads all of an image, and compares it to its digest. `copy` is where it is written, too.
pub(super) async fn check_image(
    place: &Place,
    object: &Object,
    mut copy: Option<&File>,
) -> Result<(), Failure> {
    let mut progress = Progress::begin("reading the full snapshot", Unit::Bytes, object.bytes);
    let content = object.bytes.saturating_sub(DIGEST_BYTES as u64);
    let (mut sum, mut seen, mut digest) = (Sha256::new(), 0_u64, Vec::new());
    let fetched = place.fetch(&object.path, |piece| {
        let left = usize::try_from(content - seen.min(content)).unwrap_or(usize::MAX);
        let (pages, rest) = piece.split_at(left.min(piece.len()));
        sum.update(pages);
        digest.extend_from_slice(rest);
        seen += piece.len() as u64;
        progress.add(piece.len() as u64);
        if let Some(copy) = &mut copy {
            copy.write_all(piece).map_err(Refused::Copy)?;
        }
        Ok::<_, Refused>(())
    });
    fetched.await.map_err(|refused| match refused {
        Refused::Place(error) => Failure::general(error),
        Refused::Copy(error) => unkept(&error),
    })?;
    check_digest(&object.path, &digest, &sum.finalize()).map_err(Failure::general)
}

fn unkept(error: &std::io::Error) -> Failure {
    Failure::general(format!(
        "cannot write a temporary copy of the full snapshot: {error}"
    ))
}

/// Why an image did not arrive.
enum Refused {
    Place(PlaceError),
    Copy(std::io::Error),
}

impl From<PlaceError> for Refused {
    fn from(error: PlaceError) -> Self {
        Self::Place(error)
    }
}

fn damaged(object: &Object, problem: &impl std::fmt::Display) -> Failure {
    Failure::general(Damaged::new(&object.path, problem.to_string()))
}
