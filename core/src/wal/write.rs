//! The WAL writer: buffered appends, fsync, segment rollover and purging.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_proto::raftpb::{ConfState, HardState};

use super::error::{Damage, WalError};
use super::log::{EntryIndex, Position};
use super::record::{ENTRY_OVERHEAD_BYTES, Encoder, STATE_BYTES_MAX};
use super::segment::{self, Segment};
use super::{Metadata, Options};
use crate::boundary::{SnapshotRecord, Write};
use crate::disk::{Disk, DiskError, DiskErrorKind, DiskFile, remove_if_exists, remove_on_error};
use crate::museum::failpoint;
use crate::repair::FileDamage;
use crate::types::{Index, Term};

/// The temporary file name of the next segment, which the WAL's caller preallocates in the
/// background.
const SPARE_PREALLOCATED: &str = "0.tmp";

/// The temporary file name of a segment that the writer allocates itself when no preallocated
/// segment is ready. It differs from [`SPARE_PREALLOCATED`], because a background task may still be
/// creating that file.
const SPARE_FALLBACK: &str = "1.tmp";

/// Whether Quorate or etcd uses `name` for a temporary file in the WAL directory. The name must
/// match exactly, because the directory may also hold the operator's own files.
pub(super) fn is_temporary(name: &str) -> bool {
    let rewritten = name.strip_suffix(".tmp").and_then(segment::parse_name);
    matches!(name, SPARE_PREALLOCATED | SPARE_FALLBACK) || rewritten.is_some()
}

/// A member's write-ahead log, open for appending.
///
/// `D` is a disk handle, which the WAL owns.
pub struct Wal<D: Disk> {
    pub(super) disk: D,
    pub(super) options: Options,
    /// The segments in ascending sequence order. Never empty; the last one is the active segment.
    pub(super) segments: Vec<Segment<D::File>>,
    /// The preallocated next segment: zero-filled, synced, and under a temporary name.
    pub(super) spare: Spare<D::File>,
    /// The buffer of unwritten frames, and the running CRC.
    pub(super) encoder: Encoder,
    /// The payload of the WAL's metadata record, which holds the member and cluster IDs. The bytes
    /// are exactly those in the first segment.
    pub(super) metadata: Bytes,
    /// The last hard state that was appended.
    pub(super) hard_state: HardState,
    /// The Raft index of the last snapshot record that recovery can start from. Recovery can use a
    /// record once it is durable and the durable commit index has reached the record's index.
    pub(super) snapshot_durable: Index,
    /// The Raft index of the last snapshot record that was appended, whether or not it is durable.
    pub(super) snapshot_appended: Index,
    /// Maps each Raft entry to its position in the WAL segments.
    pub(super) log: EntryIndex,
    /// The number of bytes written to the segment files since the WAL was opened, whether or not
    /// they have been synced.
    pub(super) bytes_written: u64,
    /// The size of the active segment's header in bytes, or 0 if unknown (after recovery).
    pub(super) header_bytes: u64,
    /// Whether the active segment has unsynced writes.
    pub(super) dirty: bool,
    /// Whether the next append must start with a CRC record, because the segment has been synced
    /// since the previous CRC record. Recovery takes such a record as proof that all earlier data
    /// was synced.
    pub(super) crc_due: bool,
    /// The error that stopped the writer. After an error, the state of the files is unknown.
    pub(super) failed: Option<WalError>,
}

/// The preallocation state of the next segment.
#[derive(Debug)]
pub(super) enum Spare<F> {
    /// Preallocation has not been requested.
    None,
    /// [`Wal::needs_segment`] has asked its caller to preallocate the file, and the caller has not
    /// supplied the file yet.
    Requested,
    /// Preallocation failed. The WAL does not request it again until it has switched to a new
    /// segment.
    Failed,
    /// The preallocated file is ready to use.
    Ready(F),
}

/// A request to preallocate the next WAL segment. The caller must create the file with
/// [`Disk::create`] and sync it, on a thread other than the WAL writer's. The caller then passes
/// the file to [`Wal::supply_segment`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentRequest {
    /// The path of the file to create.
    pub path: String,
    /// The size of the file in bytes.
    pub length: u64,
}

/// Segments that have been detached from the WAL and await deletion. Deleting a segment takes
/// milliseconds, mostly to free its page cache, so deletion is a separate step that need not delay
/// WAL writes.
#[derive(Debug)]
pub struct Purge<F> {
    directory: String,
    segments: VecDeque<Segment<F>>,
}

impl<F> Purge<F> {
    /// Returns the number of segments that have not been deleted yet.
    pub fn remaining(&self) -> usize {
        self.segments.len()
    }

    /// Deletes the oldest segment. Also syncs the directory, so that deletions become durable in
    /// order and a crash cannot leave a gap between the remaining segments.
    pub fn step(&mut self, disk: &mut impl Disk) -> Result<(), DiskError> {
        let Some(segment) = self.segments.pop_front() else {
            return Ok(());
        };
        // An operator who needed disk space may have deleted the segment file already.
        remove_if_exists(disk, &segment.path)?;
        disk.sync_directory(&self.directory)
    }
}

impl<D: Disk> Wal<D> {
    /// Creates the WAL of a new member, atomically: the first segment is written under a temporary
    /// name and then renamed. The directory itself is never replaced or emptied, because it may be
    /// a mount point or hold other files.
    ///
    /// # Panics
    ///
    /// If a WAL [`exists`](super::exists) there.
    pub fn create(mut disk: D, options: Options, metadata: Metadata) -> Result<Self, WalError> {
        assert!(
            !super::exists(&disk, &options)?,
            "{} already contains a WAL",
            options.directory
        );
        disk.make_directory(&options.directory)?;
        if let Some(parent) = options.parent() {
            disk.sync_directory(parent)?;
        }
        let metadata = metadata.encode();
        let mut encoder = Encoder::new(0);
        encoder.crc_record();
        encoder.metadata(&metadata);
        let origin = SnapshotRecord {
            index: Index(0),
            term: Term(0),
            conf_state: ConfState::default(),
        };
        encoder.snapshot(&origin);
        let path = options.path(&segment::name(0, Index(0)));
        let temporary = options.path(SPARE_FALLBACK);
        let file = remove_on_error(&mut disk, &temporary, |disk| {
            let file = disk.create(&temporary, options.segment_bytes)?;
            activate(disk, file, encoder.frames(), &temporary, &path)
        })?;
        disk.sync_directory(&options.directory)?;

        let mut log = EntryIndex::default();
        log.begin_after(Index(0), Term(0));
        let length = encoder.frames().len() as u64;
        encoder.clear();
        let segment = Segment::new(0, Index(0), path, file, length);
        Ok(Self {
            disk,
            options,
            segments: vec![segment],
            spare: Spare::None,
            encoder,
            metadata,
            hard_state: HardState::default(),
            bytes_written: 0,
            header_bytes: length,
            snapshot_durable: Index(0),
            snapshot_appended: Index(0),
            log,
            dirty: false,
            crc_due: false,
            failed: None,
        })
    }

    /// Buffers a write: first its snapshot record, then its entries, then its hard state. The data
    /// reaches the file on the next [`Wal::flush`] or [`Wal::sync`], so several appends can share
    /// one group commit.
    ///
    /// # Panics
    /// Panics if the entries leave a gap in the log or their terms decrease, which is a bug in the
    /// caller.
    pub fn append(&mut self, write: &Write) -> Result<(), WalError> {
        self.check_failed()?;
        if write.entries.is_empty() && write.hard_state.is_none() && write.snapshot.is_none() {
            return Ok(());
        }
        let full = self.position() + encoded_bytes_max(write) > self.options.segment_bytes;
        if full && self.position() > self.header_bytes {
            let result = self.roll_over();
            self.record_failure(result)?;
        }
        if self.crc_due {
            self.encoder.crc_record();
            self.crc_due = false;
        }
        if let Some(snapshot) = &write.snapshot {
            self.append_snapshot(snapshot, write.hard_state.unwrap_or(self.hard_state));
        }
        let sequence = self.active().sequence;
        for entry in &write.entries {
            let offset = self.position();
            let position = Position {
                sequence,
                offset,
                checksum: self.encoder.checksum(),
            };
            self.encoder.entry(entry);
            if let Err(misplaced) =
                self.log
                    .add_entry(Index(entry.index), Term(entry.term), position)
            {
                panic!(
                    "cannot append entry {} of term {} to the WAL: {misplaced:?}",
                    entry.index, entry.term
                );
            }
        }
        if let Some(state) = write.hard_state.as_ref().filter(|state| !state.is_empty()) {
            self.encoder.hard_state(state);
            self.hard_state = *state;
        }
        Ok(())
    }

    /// Writes the buffered records with a single disk write. They then survive a process crash, but
    /// not a power loss.
    pub fn flush(&mut self) -> Result<(), WalError> {
        self.check_failed()?;
        let result = self.try_flush();
        self.record_failure(result)
    }

    /// Flushes and fsyncs. On success, all earlier appends are durable.
    pub fn sync(&mut self) -> Result<(), WalError> {
        self.check_failed()?;
        let result = self.try_sync();
        self.record_failure(result)
    }

    /// Returns a request to preallocate the next segment, once the active segment is a quarter
    /// full. The request is made only once per segment. If the caller has not supplied the file by
    /// the time the active segment is full, the WAL writer allocates the file itself and blocks
    /// while doing so.
    pub fn needs_segment(&mut self) -> Option<SegmentRequest> {
        let due = self.position() >= self.options.segment_bytes / 4;
        if !due || !matches!(self.spare, Spare::None) || self.failed.is_some() {
            return None;
        }
        self.spare = Spare::Requested;
        Some(SegmentRequest {
            path: self.options.path(SPARE_PREALLOCATED),
            length: self.options.segment_bytes,
        })
    }

    /// Accepts the file that [`Wal::needs_segment`] requested. It must be allocated, zero-filled
    /// and synced.
    pub fn supply_segment(&mut self, file: D::File) {
        self.spare = Spare::Ready(file);
    }

    /// Reports that the file that [`Wal::needs_segment`] requested could not be prepared.
    pub(crate) fn on_segment_failed(&mut self) {
        self.spare = Spare::Failed;
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    /// Deletes segments, oldest first, whose entries all precede `index`. Leaves at least `keep`
    /// segments, and returns the number of deleted segments.
    ///
    /// If `index` is above the index of the latest snapshot that recovery can start from, the
    /// snapshot's index is used instead.
    pub fn purge_before(&mut self, index: Index, keep: usize) -> Result<usize, WalError> {
        let mut purge = self.detach_before(index, keep)?;
        let count = purge.remaining();
        while purge.remaining() > 0 {
            let removed = purge.step(&mut self.disk);
            self.record_failure(removed.map_err(WalError::from))?;
        }
        Ok(count)
    }

    /// Like [`Wal::purge_before`], but returns the segments for the caller to delete.
    pub fn detach_before(&mut self, index: Index, keep: usize) -> Result<Purge<D::File>, WalError> {
        self.check_failed()?;
        let index = index.min(self.snapshot_durable);
        // Find the last segment whose first index is at most `index`. Recovery from a snapshot at
        // `index` starts reading in that segment, so only earlier segments can be removed.
        let begin = self
            .segments
            .iter()
            .rposition(|segment| segment.first <= index)
            .unwrap_or(0);
        let count = begin.min(self.segments.len().saturating_sub(keep.max(1)));
        let segments = self.segments.drain(..count).collect();
        self.log.purge_before(self.segments[0].sequence);
        Ok(Purge {
            directory: self.options.directory.clone(),
            segments,
        })
    }

    /// Prepares to drop the segment in which `damage` was found, by closing it if it is the active
    /// one. A later checkpoint can then purge it.
    pub(crate) fn retire_segment(&mut self, damage: Damage) -> Result<FileDamage, WalError> {
        let at = self.segments.iter().position(|it| it.path == damage.path);
        let next = at.expect("damage is found only in open segments") + 1;
        if next == self.segments.len() {
            let result = self.roll_over();
            self.record_failure(result)?;
        }
        let (path, next_first) = (&self.segments[next - 1].path, self.segments[next].first);
        Ok(WalError::Damaged(damage).to_file_damage(path, next_first))
    }

    /// Returns the index of the last entry. If the log has no entries, returns the index of the
    /// snapshot that precedes the log.
    pub fn last_index(&self) -> Index {
        self.log.last()
    }

    /// Returns the first index that [`Wal::read_entries`] can read, or `None` if there are no
    /// entries.
    pub fn first_index(&self) -> Option<Index> {
        self.log.range().map(|(first, _)| first)
    }

    /// Returns the approximate number of WAL bytes from the entry at `index` to the end of the WAL.
    /// A recovery that starts at `index` would replay that many bytes.
    pub fn bytes_from(&self, index: Index) -> u64 {
        let Some(span) = self.log.spans_from(index).first() else {
            return 0;
        };
        let segments = self
            .segments
            .iter()
            .filter(|segment| segment.sequence >= span.position.sequence);
        let bytes: u64 = segments.map(|segment| segment.length).sum();
        bytes + self.encoder.frames().len() as u64 - span.position.offset
    }

    /// Returns the number of bytes flushed since the WAL was opened, for metrics.
    pub fn bytes_written(&self) -> u64 {
        self.bytes_written
    }

    /// Returns the number of segments.
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Appends a snapshot record to the WAL.
    ///
    /// If the snapshot is ahead of the Raft log or conflicts with it, the snapshot replaces the
    /// log. This function then also appends a hard state that commits the snapshot, so that no
    /// entry comes between the two records. After a crash, such a snapshot is therefore either
    /// committed, or its record is the last one in the WAL.
    fn append_snapshot(&mut self, snapshot: &SnapshotRecord, state: HardState) {
        self.encoder.snapshot(snapshot);
        self.snapshot_appended = snapshot.index;
        if self.log.is_reset_by(snapshot.index, snapshot.term) {
            self.log.reset(snapshot.index, snapshot.term);
            self.hard_state = HardState {
                commit: snapshot.index.0.max(self.hard_state.commit),
                ..state
            };
            self.encoder.hard_state(&self.hard_state);
        }
    }

    /// Stops the writer permanently, because an operation that the WAL depends on failed with
    /// `error`.
    pub(crate) fn fail(&mut self, error: &WalError) {
        self.failed.get_or_insert_with(|| error.clone());
    }

    pub(crate) fn check_failed(&self) -> Result<(), WalError> {
        self.failed.clone().map_or(Ok(()), Err)
    }

    fn record_failure<T>(&mut self, result: Result<T, WalError>) -> Result<T, WalError> {
        if let Err(error) = &result {
            self.failed = Some(error.clone());
        }
        result
    }

    fn active(&self) -> &Segment<D::File> {
        self.segments.last().expect("a WAL has a segment")
    }

    /// Returns the offset of the next frame in the active segment.
    fn position(&self) -> u64 {
        self.active().length + self.encoder.frames().len() as u64
    }

    fn try_flush(&mut self) -> Result<(), WalError> {
        if self.encoder.frames().is_empty() {
            return Ok(());
        }
        let segment = self.segments.last_mut().expect("a WAL has a segment");
        failpoint!(hook storage::rewrite_tail(segment, &self.log)?);
        segment
            .file
            .write_at(segment.length, self.encoder.frames())?;
        segment.length += self.encoder.frames().len() as u64;
        self.bytes_written += self.encoder.frames().len() as u64;
        self.encoder.clear();
        self.dirty = true;
        Ok(())
    }

    fn try_sync(&mut self) -> Result<(), WalError> {
        self.try_flush()?;
        if self.dirty {
            let segment = self.segments.last_mut().expect("a WAL has a segment");
            let synced = segment.file.sync();
            failpoint!(FailedSyncRepeated if synced.is_err() => let synced = segment.file.sync());
            synced?;
            self.dirty = false;
            self.crc_due = true;
        }
        if self.hard_state.commit >= self.snapshot_appended.0 {
            self.snapshot_durable = self.snapshot_appended;
        }
        Ok(())
    }

    /// Switches to a new segment. The old segment is synced before the new segment's file gets its
    /// final name. The new segment's header and file name are both durable before anything is
    /// appended to it.
    fn roll_over(&mut self) -> Result<(), WalError> {
        self.try_sync()?;
        self.encoder.crc_record();
        self.encoder.metadata(&self.metadata);
        if !self.hard_state.is_empty() {
            self.encoder.hard_state(&self.hard_state);
        }
        let sequence = self.active().sequence + 1;
        let first = self.log.last().next();
        let path = self.options.path(&segment::name(sequence, first));
        let file = self.add_segment_file(&path)?;
        let length = self.encoder.frames().len() as u64;
        self.encoder.clear();
        self.crc_due = false;
        self.header_bytes = length;
        let segment = Segment::new(sequence, first, path, file, length);
        self.segments.push(segment);
        Ok(())
    }

    /// Durably creates a WAL segment file at `path`. The frames that are currently buffered become
    /// the segment's header.
    fn add_segment_file(&mut self, path: &str) -> Result<D::File, DiskError> {
        let file = match self.activate_spare(path)? {
            Some(file) => file,
            None => self.create_segment(path)?,
        };
        failpoint!(SegmentNameUnsynced => return Ok(file));
        self.disk.sync_directory(&self.options.directory)?;
        Ok(file)
    }

    /// Turns the preallocated file into the WAL segment at `path`. The frames buffered in
    /// `self.encoder` become the segment's header. Returns `None` if no preallocated file is
    /// available.
    fn activate_spare(&mut self, path: &str) -> Result<Option<D::File>, DiskError> {
        if matches!(self.spare, Spare::Requested) {
            return Ok(None);
        }
        let Spare::Ready(file) = std::mem::replace(&mut self.spare, Spare::None) else {
            return Ok(None);
        };
        let (spare, header) = (self.options.path(SPARE_PREALLOCATED), self.encoder.frames());
        let activated = remove_on_error(&mut self.disk, &spare, |disk| {
            activate(disk, file, header, &spare, path)
        });
        match activated {
            // An operator or a cleanup job removed the preallocated file.
            Err(error) if error.kind == DiskErrorKind::NotFound => Ok(None),
            activated => activated.map(Some),
        }
    }

    /// Allocates the segment `path` synchronously, blocking the writer.
    fn create_segment(&mut self, path: &str) -> Result<D::File, DiskError> {
        let (temporary, header) = (self.options.path(SPARE_FALLBACK), self.encoder.frames());
        let mut retries = 0;
        loop {
            let created = remove_on_error(&mut self.disk, &temporary, |disk| {
                let file = disk.create(&temporary, self.options.segment_bytes)?;
                activate(disk, file, header, &temporary, path)
            });
            let is_full = matches!(&created, Err(error) if error.kind == DiskErrorKind::Full);
            if !is_full || !self.disk.wait_for_space(retries) {
                return created;
            }
            retries += 1;
        }
    }
}

/// Writes a segment header into an empty temporary file, syncs the file, and renames it to `path`.
fn activate<D: Disk>(
    disk: &mut D,
    mut file: D::File,
    header: &[u8],
    temporary: &str,
    path: &str,
) -> Result<D::File, DiskError> {
    file.write_at(0, header)?;
    file.sync()?;
    disk.rename(temporary, path)?;
    Ok(file)
}

/// Returns an upper bound on the encoded size of `write`.
fn encoded_bytes_max(write: &Write) -> u64 {
    let entries: usize = write
        .entries
        .iter()
        .map(|entry| entry.data.as_ref().map_or(0, Bytes::len) + ENTRY_OVERHEAD_BYTES)
        .sum();
    let members = write.snapshot.as_ref().map_or(0, |snapshot| {
        let conf = &snapshot.conf_state;
        conf.voters.len()
            + conf.learners.len()
            + conf.voters_outgoing.len()
            + conf.learners_next.len()
    });
    // Add space for three more records: a CRC, a hard state and a snapshot. The snapshot record
    // needs another 11 bytes per member ID.
    (entries + 3 * STATE_BYTES_MAX + 11 * members) as u64
}
