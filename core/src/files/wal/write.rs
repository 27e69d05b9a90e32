//! The WAL writer: buffered appends, fsync, segment rollover and purging.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_proto::raftpb::{ConfState, HardState};

use super::allocation::{SPARE_FALLBACK, Spare, SyncCount, activate, next_segment_bytes};
use super::append::{SnapshotRecord, Write};
use super::error::{Damage, WalError};
use super::log::{EntryIndex, Position};
use super::record::{ENTRY_OVERHEAD_BYTES, Encoder, WRITE_OVERHEAD_BYTES};
use super::segment::{self, Segment};
use super::{Metadata, Options};
use crate::bugs::failpoint;
use crate::primitives::disk::{Disk, DiskError, DiskFile, remove_if_exists, remove_on_error};
use crate::primitives::repair::{DamagedData, FileDamage};
use crate::primitives::types::{Index, Term};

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
    /// Where the log ended before Quorate's last write, as recovery found it. `None` if only etcd
    /// has appended to these segments.
    pub(crate) last_marked: Option<Index>,
    /// The number of bytes written to the segment files since the WAL was opened, whether or not
    /// they have been synced.
    pub(super) bytes_written: u64,
    pub(super) sync_count: SyncCount,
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
            let file = disk.create(&temporary, next_segment_bytes(disk, &options))?;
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
            sync_count: SyncCount::default(),
            header_bytes: length,
            snapshot_durable: Index(0),
            snapshot_appended: Index(0),
            log,
            last_marked: None,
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
        let bytes = encoded_bytes_max(write);
        self.wait_for(|wal| wal.make_room(bytes))?;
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
        // On a copy-on-write file system, even a write within the file needs space.
        self.wait_for(Self::try_flush)
    }

    /// Flushes and fsyncs. On success, all earlier appends are durable.
    pub fn sync(&mut self) -> Result<(), WalError> {
        self.flush()?;
        let result = self.try_sync();
        self.record_failure(result)
    }

    /// Makes the earlier appends durable, and the term and vote of `state`.
    pub(crate) fn sync_term(&mut self, state: Option<HardState>) -> Result<(), WalError> {
        let HardState { term, commit, .. } = self.hard_state;
        let newer = state.filter(|it| it.term > term);
        self.append(&Write {
            hard_state: newer.map(|it| HardState { commit, ..it }),
            ..Write::default()
        })?;
        self.sync()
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
            self.wait_for(Self::roll_over)?;
        }
        let (path, next_first) = (&self.segments[next - 1].path, self.segments[next].first);
        Ok(WalError::Damaged(damage).to_file_damage(path, next_first))
    }

    /// Returns the segments whose files have been deleted, as damage that a checkpoint repairs. If
    /// the active segment is among them, it is closed as soon as there is space for a new one.
    pub(crate) fn find_missing_segments(&mut self) -> Result<Vec<FileDamage>, WalError> {
        let Ok(names) = self.disk.list(&self.options.directory) else {
            return Ok(Vec::new());
        };
        let is_missing = |segment: &Segment<D::File>| {
            let (_, name) = segment.path.rsplit_once('/').unwrap_or_default();
            names.binary_search_by(|it| it.as_str().cmp(name)).is_err()
        };
        let missing: Vec<_> = self.segments.iter().map(is_missing).collect();
        if missing.last() == Some(&true) {
            self.disk.make_directory(&self.options.directory)?;
            if let Some(parent) = self.options.parent() {
                self.disk.sync_directory(parent)?;
            }
            self.close_segment()?;
        }
        let closed = self.segments.windows(2).zip(missing);
        let damage = |pair: &[Segment<D::File>]| {
            FileDamage::missing(&pair[0].path, DamagedData::Segment(pair[1].first))
        };
        Ok(closed.filter(|it| it.1).map(|it| damage(it.0)).collect())
    }

    /// Returns whether recovery would need a checkpoint.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.snapshot_durable > Index(0)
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

    /// Returns the number of bytes flushed since the WAL was opened, for metrics.
    pub(crate) fn bytes_written(&self) -> u64 {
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
        assert!(
            self.log
                .term(snapshot.index)
                .is_none_or(|it| it == snapshot.term),
            "a snapshot record discards the entries that conflict with it"
        );
        assert!(
            self.log.last() >= snapshot.index,
            "the WAL continues after its snapshot record"
        );
    }

    /// Stops the writer permanently, because an operation that the WAL depends on failed with
    /// `error`.
    pub(crate) fn fail(&mut self, error: &WalError) {
        self.failed.get_or_insert_with(|| error.clone());
    }

    pub(crate) fn check_failed(&self) -> Result<(), WalError> {
        self.failed.clone().map_or(Ok(()), Err)
    }

    pub(super) fn record_failure<T>(&mut self, result: Result<T, WalError>) -> Result<T, WalError> {
        if let Err(error) = &result {
            self.failed = Some(error.clone());
        }
        result
    }

    pub(super) fn active(&self) -> &Segment<D::File> {
        self.segments.last().expect("a WAL has a segment")
    }

    /// Returns the offset of the next frame in the active segment.
    pub(super) fn position(&self) -> u64 {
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
        if self.dirty {
            let segment = self.segments.last_mut().expect("a WAL has a segment");
            let synced = segment.file.sync();
            failpoint!(FailedSyncRepeated if synced.is_err() => let synced = segment.file.sync());
            synced?;
            self.dirty = false;
            self.crc_due = true;
            self.sync_count.syncs += 1;
        }
        if self.hard_state.commit >= self.snapshot_appended.0 {
            self.snapshot_durable = self.snapshot_appended;
        }
        Ok(())
    }

    /// Checks a WAL whose writes are all synced, and returns its entries and hard state.
    pub(crate) fn check_synced(&self, is_preallocating: bool) -> (&EntryIndex, HardState) {
        assert!(
            !self.dirty && self.encoder.frames().is_empty(),
            "idle_wal_is_synced"
        );
        assert_eq!(
            matches!(self.spare, Spare::Requested),
            is_preallocating,
            "awaited_segment_is_in_flight"
        );
        assert!(
            self.segments.is_sorted_by(|a, b| a.sequence < b.sequence),
            "segments_ascend"
        );
        let (commit, snapshot) = (Index(self.hard_state.commit), self.snapshot_durable);
        assert_eq!(
            snapshot, self.snapshot_appended,
            "synced_snapshot_record_is_usable"
        );
        assert!(snapshot <= commit, "snapshot_record_is_committed");
        assert!(
            commit <= self.last_index(),
            "wal_holds_the_committed_entries"
        );
        assert!(
            self.first_index().is_none_or(|it| it <= snapshot.next()),
            "wal_continues_its_snapshot_record"
        );
        self.log.check(|position| {
            let at = self
                .segments
                .binary_search_by_key(&position.sequence, |it| it.sequence);
            at.is_ok_and(|at| position.offset < self.segments[at].length)
        });
        (&self.log, self.hard_state)
    }
}

/// Returns an upper bound on the encoded size of `write`.
pub(crate) fn encoded_bytes_max(write: &Write) -> u64 {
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
    // A snapshot record needs another 11 bytes per member ID.
    (entries + WRITE_OVERHEAD_BYTES + 11 * members) as u64
}
