//! The writer: encodes, writes, syncs, and goes from segment to segment.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_proto::raftpb::{ConfState, HardState};

use super::error::WalError;
use super::log::{EntryIndex, Position};
use super::record::{ENTRY_OVERHEAD_BYTES, Encoder, STATE_BYTES_MAX};
use super::segment::{self, Segment};
use super::{Metadata, Options};
use crate::boundary::{SnapshotRecord, Write};
use crate::disk::{Disk, DiskError, DiskErrorKind, DiskFile, remove_if_exists, remove_on_error};
use crate::museum::{self, Bug};
use crate::types::{Index, Term};

/// A segment that the driver prepares ahead.
const SPARE_PREALLOCATED: &str = "0.tmp";

/// A segment that the writer makes itself when none is ready; another name, since the ordered one may be on its way.
const SPARE_FALLBACK: &str = "1.tmp";

/// Whether Quorate or etcd gives this name to a temporary file in the WAL directory. The directory
/// may hold the operator's files too.
pub(super) fn is_temporary(name: &str) -> bool {
    let rewritten = name.strip_suffix(".tmp").and_then(segment::parse_name);
    matches!(name, SPARE_PREALLOCATED | SPARE_FALLBACK) || rewritten.is_some()
}

/// The log of one member, open for appending.
///
/// `D` is a handle to the disk; the log holds its own.
pub struct Wal<D: Disk> {
    pub(super) disk: D,
    pub(super) options: Options,
    /// Never empty, in ascending sequence; the last one is written to.
    pub(super) segments: Vec<Segment<D::File>>,
    /// The next segment, all zeros and durable, under a temporary name.
    pub(super) spare: Spare<D::File>,
    /// Frames that are not yet written, and the chain.
    pub(super) encoder: Encoder,
    /// The metadata record's data, byte for byte as in the first segment.
    pub(super) metadata: Bytes,
    /// The last hard state that was appended.
    pub(super) hard_state: HardState,
    /// The last snapshot record that is durable together with a commit index that reaches it: recovery can begin
    /// there.
    pub(super) snapshot_durable: Index,
    /// The last snapshot record that was appended.
    pub(super) snapshot_appended: Index,
    /// Where the entries lie.
    pub(super) log: EntryIndex,
    /// Bytes of all frames that were given to the disk since the log was opened.
    pub(super) bytes_written: u64,
    /// Bytes of the active segment's head; 0 if it was not looked for.
    pub(super) header_bytes: u64,
    /// Whether the file holds writes that no sync covers yet.
    pub(super) dirty: bool,
    /// Whether a sync has covered frames of this segment since the last seed in it, so that the next batch begins
    /// with a seed.
    pub(super) crc_due: bool,
    /// The failure that ended writing. Nothing is known of the files after it.
    pub(super) failed: Option<WalError>,
}

/// What is known of the next segment.
#[derive(Debug)]
pub(super) enum Spare<F> {
    /// Not asked for.
    None,
    /// [`Wal::needs_segment`] has asked for it.
    Requested,
    /// It could not be prepared, and is not requested again until the next segment.
    Failed,
    /// There.
    Ready(F),
}

/// A file that the log will need: create it with [`Disk::create`] and sync it, off the writer's thread, then hand
/// it to [`Wal::supply_segment`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentRequest {
    /// Its path.
    pub path: String,
    /// Its length.
    pub length: u64,
}

/// Segments that the log has left. To remove one takes some milliseconds, mostly to give back what the system holds of it,
/// and writes need not wait for that.
#[derive(Debug)]
pub struct Purge<F> {
    directory: String,
    segments: VecDeque<Segment<F>>,
}

impl<F> Purge<F> {
    /// How many are still there.
    pub fn remaining(&self) -> usize {
        self.segments.len()
    }

    /// Removes the oldest one, durably, so that no crash leaves a gap in the sequence.
    pub fn step(&mut self, disk: &mut impl Disk) -> Result<(), DiskError> {
        let Some(segment) = self.segments.pop_front() else {
            return Ok(());
        };
        // An operator who needed the space may have removed it already.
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
        let segment = Segment {
            sequence: 0,
            first: Index(0),
            path,
            file,
            length,
            cached: None,
        };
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

    /// Adds a write: its snapshot record, then its entries, then its hard state. Nothing is durable, nor even
    /// written, before [`Wal::sync`] or [`Wal::flush`]; a batch is several appends and one of these.
    ///
    /// # Panics
    ///
    /// If the entries leave a gap after the log, or their terms go back: that is the caller's bug.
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

    /// Writes what was appended, in one call to the disk. It survives the end of the process, not a power loss.
    pub fn flush(&mut self) -> Result<(), WalError> {
        self.check_failed()?;
        let result = self.try_flush();
        self.record_failure(result)
    }

    /// Writes what was appended and makes everything durable. What was appended before is safe when this returns.
    pub fn sync(&mut self) -> Result<(), WalError> {
        self.check_failed()?;
        let result = self.try_sync();
        self.record_failure(result)
    }

    /// Asks, once per segment, for the next one, when it is time to prepare it. Without an answer the log makes its
    /// own when it must, and the writer waits for that.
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

    /// Takes the file that [`Wal::needs_segment`] asked for: all zeros, allocated and synced.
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

    /// Deletes segments, oldest first, that hold nothing but what lies before `index`, as long as more than `keep`
    /// are left. The log never goes behind the last snapshot record that recovery could begin at, whatever `index`
    /// is. Answers how many segments went.
    pub fn purge_before(&mut self, index: Index, keep: usize) -> Result<usize, WalError> {
        let mut purge = self.detach_before(index, keep)?;
        let count = purge.remaining();
        while purge.remaining() > 0 {
            let removed = purge.step(&mut self.disk);
            self.record_failure(removed.map_err(WalError::from))?;
        }
        Ok(count)
    }

    /// The same, but the files are left to the caller to remove.
    pub fn detach_before(&mut self, index: Index, keep: usize) -> Result<Purge<D::File>, WalError> {
        self.check_failed()?;
        let index = index.min(self.snapshot_durable);
        // Recovery from a snapshot at `index` begins in the last segment whose first index is not above it.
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

    /// The last index in the log, or under it when it is empty.
    pub fn last_index(&self) -> Index {
        self.log.last()
    }

    /// The first index that [`Wal::read_entries`] can answer, if there is an entry at all.
    pub fn first_index(&self) -> Option<Index> {
        self.log.range().map(|(first, _)| first)
    }

    /// About how many bytes of log there are from the entry at `index` on: what recovery would have to replay.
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

    /// How many bytes were written since the log was opened; for metrics.
    pub fn bytes_written(&self) -> u64 {
        self.bytes_written
    }

    /// How many segments there are.
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Adds a snapshot record. One that starts the log anew gets its commit index with it, before any entry, so
    /// that wherever a crash cuts the log, the record holds or is the last thing in it.
    fn append_snapshot(&mut self, snapshot: &SnapshotRecord, state: HardState) {
        self.encoder.snapshot(snapshot);
        self.snapshot_appended = snapshot.index;
        if self.log.is_restarted_by(snapshot.index, snapshot.term) {
            self.log.restart(snapshot.index, snapshot.term);
            self.hard_state = HardState {
                commit: snapshot.index.0.max(self.hard_state.commit),
                ..state
            };
            self.encoder.hard_state(&self.hard_state);
        }
    }

    /// Ends writing because something has failed that goes with it.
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
        self.segments.last().expect("a log has a segment")
    }

    /// Where the next frame goes in the active segment.
    fn position(&self) -> u64 {
        self.active().length + self.encoder.frames().len() as u64
    }

    fn try_flush(&mut self) -> Result<(), WalError> {
        if self.encoder.frames().is_empty() {
            return Ok(());
        }
        let segment = self.segments.last_mut().expect("a log has a segment");
        #[cfg(feature = "museum")]
        segment.rewrite_tail(&self.log)?;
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
            let segment = self.segments.last_mut().expect("a log has a segment");
            let synced = segment.file.sync();
            match synced {
                Err(_) if museum::strikes(Bug::FailedSyncRepeated) => segment.file.sync()?,
                synced => synced?,
            }
            self.dirty = false;
            self.crc_due = true;
        }
        if self.hard_state.commit >= self.snapshot_appended.0 {
            self.snapshot_durable = self.snapshot_appended;
        }
        Ok(())
    }

    /// Leaves the active segment for a new one. Everything in the old one is durable before the new one has a name,
    /// and its head and name are before anything is appended to it.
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
        let file = match self.activate_spare(&path)? {
            Some(file) => file,
            None => self.create_segment(&path)?,
        };
        if !museum::strikes(Bug::SegmentNameUnsynced) {
            self.disk.sync_directory(&self.options.directory)?;
        }
        let length = self.encoder.frames().len() as u64;
        self.encoder.clear();
        self.crc_due = false;
        self.header_bytes = length;
        self.segments.push(Segment {
            sequence,
            first,
            path,
            file,
            length,
            cached: None,
        });
        Ok(())
    }

    /// Turns the preallocated file into the segment `path`, if there is such a file.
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
            // An operator or a cleanup job removed it.
            Err(error) if error.kind == DiskErrorKind::NotFound => Ok(None),
            activated => activated.map(Some),
        }
    }

    /// Allocates the segment `path` while the writer waits.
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

/// Writes a segment's head into an empty temporary file, syncs it, and gives it its final name.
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

/// At most how many bytes of segment a write takes.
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
    // A seed, a hard state and a snapshot record with 11 bytes a member.
    (entries + 3 * STATE_BYTES_MAX + 11 * members) as u64
}
