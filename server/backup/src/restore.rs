//! Point-in-time restore as a sans-IO state machine: loads a snapshot and replays the backed-up
//! Raft log on it, using the same apply code as a member.

use std::fmt::Display;

use bytes::Bytes;
use quorate_core::maintenance::offline::Replay;
use quorate_core::primitives::disk::Content;
use quorate_core::store::lease;
use sha2::{Digest as _, Sha256};

use crate::moment::Moment;
use crate::object::Object;
use crate::plan::{Plan, RestoreError};
use crate::recipe::RestorePoint;
use crate::segment::{DIGEST_BYTES, Damaged, Segment, check_digest};

/// The replay needs no limit on learners, because a restore replaces the membership afterward.
const LEARNERS_MAX: usize = usize::MAX;

/// A restore in progress. Pass it each segment that [`Restore::next_segment`] names, and then call
/// [`Restore::finish`].
#[derive(Debug)]
pub struct Restore {
    plan: Plan,
    replay: Replay,
    time: Moment,
    /// The term of the last applied entry, or zero if unknown.
    term: u64,
    /// The number of the plan's segments that have been replayed.
    segments: usize,
}

/// The result of a restore.
#[derive(Debug)]
#[non_exhaustive]
pub struct RestoredState {
    /// The restored state.
    pub replay: Replay,
    /// The point in time that the state corresponds to.
    pub time: Moment,
    /// The snapshot that the replay started from.
    pub snapshot: Object,
    /// The number of Raft entries that were applied on top of the snapshot.
    pub entries: u64,
    /// Reasons why this state may differ from the one that the operator intended.
    pub warnings: Vec<String>,
}

impl Restore {
    /// Loads the plan's snapshot, and replays the plan's first segment if it has one. `snapshot`
    /// must have passed a [`SnapshotVerifier`], and must not include the trailing checksum.
    ///
    /// # Errors
    /// Fails if the snapshot does not match its name, and in the same cases as [`Restore::apply`].
    pub fn begin(
        mut plan: Plan,
        snapshot: Content,
        first_segment: Option<Bytes>,
    ) -> Result<Self, RestoreError> {
        let first = plan.recipe.segments.first().cloned().zip(first_segment);
        let first = first.map(|(object, content)| plan.select(&object, content));
        let first = first.transpose()?;
        // Only segments record the minimum lease TTL, which is needed to replay a lease grant.
        let mut lease = lease::Config::default();
        if let Some(segment) = &first {
            lease.ttl_min = segment.lease_ttl_min.max(1);
        }
        let object = &plan.recipe.snapshot;
        let replay = Replay::begin(Some(snapshot), lease, LEARNERS_MAX);
        let replay = replay.map_err(|error| damaged(object, error))?;
        if replay.revision().0 != object.revision || replay.index().0 != object.last() {
            let problem = "its revision or Raft index does not match its name";
            return Err(damaged(object, problem));
        }
        let mut restore = Self {
            time: object.time,
            term: replay.contents().term.0,
            plan,
            replay,
            segments: 0,
        };
        if let Some(segment) = first {
            restore.replay_segment(&segment)?;
        }
        Ok(restore)
    }

    /// Declares that later segments are slices of a mapped file; see [`Replay::add_file`].
    pub fn add_file(&mut self, path: &str, content: Content) {
        self.replay.add_file(path, content);
    }

    /// Returns the segment to pass to [`Restore::apply`], or `None` if no more are needed. Segments
    /// are requested in the order of the plan's recipe, so the caller can prefetch them.
    pub fn next_segment(&self) -> Option<&Object> {
        let is_done = self.plan.is_done() || self.has_reached_revision();
        let next = self.plan.recipe.segments.get(self.segments);
        next.filter(|_| !is_done)
    }

    /// Replays the next segment, up to the restore point.
    ///
    /// # Errors
    /// Fails if the segment is damaged or continues another Raft log, or if its timestamps cannot
    /// determine which entries precede the requested time.
    ///
    /// # Panics
    /// Panics if the plan has no more segments.
    pub fn apply(&mut self, content: Bytes) -> Result<(), RestoreError> {
        let object = self.plan.recipe.segments[self.segments].clone();
        let segment = self.plan.select(&object, content)?;
        self.replay_segment(&segment)
    }

    /// Returns the restored state.
    ///
    /// # Errors
    /// Fails if the state lacks acknowledged writes, or if that cannot be ruled out.
    pub fn finish(self) -> Result<RestoredState, RestoreError> {
        let snapshot = self.plan.recipe.snapshot.clone();
        Ok(RestoredState {
            warnings: self.plan.finish(self.replay.revision().0, self.time)?,
            entries: self.replay.index().0 - snapshot.last(),
            replay: self.replay,
            time: self.time,
            snapshot,
        })
    }

    fn replay_segment(&mut self, segment: &Segment) -> Result<(), RestoreError> {
        let object = &self.plan.recipe.segments[self.segments];
        self.segments += 1;
        let mut previous_term = self.plan.previous_term;
        for entry in &segment.entries {
            if self.has_reached_revision() {
                break;
            }
            // Raft's log matching rule. Clones can share a timeline if a head was lost or damaged.
            let is_known = previous_term != 0 && self.term != 0;
            if entry.term < self.term || is_known && previous_term != self.term {
                let (index, revision) = (self.replay.index().0, self.replay.revision().0);
                return Err(RestoreError::Diverged { index, revision });
            }
            self.term = entry.term;
            previous_term = entry.term;
            let applied = self.replay.apply(entry);
            applied.map_err(|error| damaged(object, error))?;
            let time = segment.time_of(entry.index).unwrap_or(object.time);
            self.time = self.time.max(time);
        }
        Ok(())
    }

    fn has_reached_revision(&self) -> bool {
        let revision = self.replay.revision().0;
        matches!(self.plan.point(), RestorePoint::Revision(wanted) if revision >= wanted)
    }
}

/// Verifies the SHA-256 checksum at the end of a snapshot while the snapshot is being read.
///
/// An encrypted snapshot is not hashed: its checksum was verified as it was encrypted, and the
/// backup target authenticates it while decrypting.
#[derive(Debug)]
pub struct SnapshotVerifier<'a> {
    path: &'a str,
    checksum: Option<TrailingChecksum>,
}

impl<'a> SnapshotVerifier<'a> {
    /// Starts verifying `snapshot`.
    pub fn new(snapshot: &'a Object) -> Self {
        let is_unencrypted = snapshot.key_id().is_none();
        Self {
            path: &snapshot.path,
            checksum: is_unencrypted.then(|| TrailingChecksum::new(snapshot.bytes)),
        }
    }

    /// Adds the next bytes of the snapshot.
    pub fn update(&mut self, chunk: &[u8]) {
        if let Some(checksum) = &mut self.checksum {
            checksum.update(chunk);
        }
    }

    /// Compares the checksums, after the whole snapshot has been added.
    ///
    /// # Errors
    /// Fails if the snapshot is corrupt or truncated.
    pub fn finish(self) -> Result<(), Damaged> {
        self.checksum.map_or(Ok(()), |it| it.verify(self.path))
    }
}

/// Hashes a stream of known length that ends with the SHA-256 of its preceding bytes.
#[derive(Debug)]
pub(crate) struct TrailingChecksum {
    /// The number of bytes that are still to come before the checksum.
    remaining: u64,
    hasher: Sha256,
    digest: Vec<u8>,
}

impl TrailingChecksum {
    pub(crate) fn new(bytes: u64) -> Self {
        Self {
            remaining: bytes.saturating_sub(DIGEST_BYTES as u64),
            hasher: Sha256::new(),
            digest: Vec::new(),
        }
    }

    pub(crate) fn update(&mut self, chunk: &[u8]) {
        let length = self.remaining.min(chunk.len() as u64);
        let (pages, digest) = chunk.split_at(length as usize);
        self.remaining -= length;
        self.hasher.update(pages);
        self.digest.extend_from_slice(digest);
    }

    pub(crate) fn verify(self, path: &str) -> Result<(), Damaged> {
        check_digest(path, &self.digest, &self.hasher.finalize())
    }
}

fn damaged(object: &Object, problem: impl Display) -> RestoreError {
    Damaged::new(&object.path, problem.to_string()).into()
}
