//! The recovery scan: one read-only pass over the segments, oldest first, that rebuilds the
//! writer's state.
//!
//! This module classifies each frame as valid, end of data, torn write or corruption.

use bytes::Bytes;
use quorate_proto::raftpb::{Entry, HardState};
use quorate_proto::walpb;

use super::chain::find_chain;
use super::error::{Damage, WalError};
use super::frame::{self, ParsedFrame, ZEROS};
use super::log::{EntryIndex, Misplaced, Position};
use super::record::{self, Mismatch, RecordBody};
use super::segment::Segment;
use crate::primitives::disk;
use crate::primitives::types::{Index, Term};

/// The number of frames in a segment header: one for the CRC record and one for the metadata
/// record. Both frames are synced before the segment gets its final name, so they cannot be torn.
const HEADER_FRAMES: u64 = 2;

/// The scan skips at most this many damaged places, because each costs a search of its segment.
const SKIPS_MAX: usize = 16;

/// The state accumulated from the records scanned so far.
#[derive(Debug, Default)]
pub(super) struct Scan {
    /// The running CRC, or `None` before the first CRC record.
    pub(super) checksum: Option<u32>,
    /// The first metadata record; all others must equal it.
    pub(super) metadata: Option<Bytes>,
    /// The last hard state.
    pub(super) hard_state: HardState,
    /// All snapshot records, in order.
    pub(super) snapshots: Vec<walpb::Snapshot>,
    /// The index that maps each Raft entry scanned so far to its term and WAL position.
    pub(super) log: EntryIndex,
    /// The snapshot records that have not taken effect yet. A snapshot record takes effect once the
    /// commit index in a hard state record reaches the snapshot's index. The scan then discards the
    /// Raft entries that precede the snapshot.
    pub(super) pending: Vec<PendingSnapshot>,
    /// The offset of the last CRC record in the last segment. Such a record always exists, because
    /// every segment starts with one. All data before this offset was synced successfully.
    pub(super) crc_offset: u64,
    /// The log's last index at the last CRC record within a segment, which only Quorate writes.
    pub(super) last_marked: Option<Index>,
    /// The most recently scanned entries. They have consecutive indexes and follow the last
    /// snapshot record. Recovery usually needs only these entries, so keeping them avoids reading
    /// the segments a second time.
    entries: Vec<Entry>,
    /// The position of the last record scanned.
    last_record: Option<Position>,
    /// Whether to skip unreadable frames. Recovery must then check that they were obsolete.
    pub(super) skips_damage: bool,
    /// The last unreadable data that was skipped.
    pub(super) skipped: Option<Skipped>,
}

/// Unreadable data that the scan has skipped, and what the records after it prove.
#[derive(Debug)]
pub(super) struct Skipped {
    pub(super) damage: Damage,
    /// The number of places that were skipped, including this one.
    count: usize,
    /// Whether a hard state follows, which supersedes any that was skipped.
    pub(super) has_hard_state: bool,
    /// No entry at or after this index was skipped, except for entries that were later overwritten.
    pub(super) complete_from: Index,
}

/// A WAL snapshot record that is ahead of the Raft log or conflicts with it. The record takes
/// effect once a later hard state commits the snapshot's index.
///
/// The record is ignored if the entries after it continue the old log instead of the snapshot. Such
/// entries show that the WAL writer crashed before it could commit the snapshot.
#[derive(Debug)]
pub(super) struct PendingSnapshot {
    index: Index,
    term: Term,
    /// The position of the snapshot record.
    position: Position,
    /// A copy of `Scan::log` that allows the scan to undo this snapshot. When the scan finds an
    /// entry that follows the snapshot, it saves the copy and then resets the log to the snapshot.
    /// If the snapshot is never committed, the scan restores the log from the copy.
    log_before: Option<EntryIndex>,
}

/// Describes the end of a segment's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tail {
    /// The total size of the valid frames in bytes.
    pub(super) length: u64,
    /// A description of the torn write after the valid frames, or `None` if the segment ends
    /// cleanly.
    pub(super) torn: Option<String>,
}

/// The result of decoding a segment's frames.
struct WalkResult {
    /// The offset at which decoding stopped.
    offset: usize,
    /// The number of valid frames before `offset`.
    frames: u64,
    /// The reason why decoding stopped.
    end: WalkEnd,
}

/// The reason why decoding of a segment stopped.
enum WalkEnd {
    /// Decoding reached the end of the file, or a frame whose length field is zero.
    Clean,
    /// Decoding stopped at an invalid frame that could be the result of a torn write.
    Torn(Mismatch),
    /// An invalid frame that a torn write cannot explain.
    Damaged(Mismatch),
    /// A valid record that contradicts the earlier ones.
    Inconsistent(Mismatch),
}

impl Scan {
    /// Scans one segment. Only the last segment may have a torn tail.
    pub(super) fn add_segment<F>(
        &mut self,
        segment: &Segment<F>,
        content: &mut disk::Content,
        is_last: bool,
    ) -> Result<Tail, WalError> {
        self.crc_offset = 0;
        if let Some(skipped) = &mut self.skipped {
            skipped.complete_from = skipped.complete_from.min(segment.first);
        }
        let mut start = 0;
        loop {
            let walked = self.walk(segment.sequence, content, start);
            let offset = walked.offset;
            let is_unreadable = !matches!(walked.end, WalkEnd::Inconsistent(_));
            let damage = match classify_end(walked, content, is_last) {
                Ok(tail) => return Ok(tail),
                Err(mismatch) => mismatch.damage_at(&segment.path, offset as u64),
            };
            let skips = self.skipped.as_ref().map_or(0, |it| it.count);
            if !self.skips_damage || !is_unreadable || skips == SKIPS_MAX {
                return Err(WalError::Damaged(damage));
            }
            let chain = find_chain(content.bytes(), offset);
            if chain.is_none() && is_last {
                return Err(WalError::Damaged(damage));
            }
            // A single record can hold at most the next entry.
            let is_single = chain.is_some_and(|it| it.after == offset) && offset > 0 && skips == 0;
            let complete_from = match self.log.range() {
                Some((_, last)) if is_single && self.pending.is_empty() => last.next().next(),
                _ => Index(u64::MAX),
            };
            self.skip_gap();
            self.skipped = Some(Skipped {
                damage,
                count: skips + 1,
                has_hard_state: false,
                complete_from,
            });
            let Some(chain) = chain else {
                let length = offset as u64;
                return Ok(Tail { length, torn: None });
            };
            start = chain.start;
            self.checksum = Some(chain.checksum);
        }
    }

    /// Resets the scan after a missing segment, as if all earlier segments had been purged. The
    /// metadata and the hard state are kept, so that the scan can still validate the later
    /// segments. Those segments must belong to the same member, and must not lower the term or the
    /// commit index.
    pub(super) fn skip_gap(&mut self) {
        *self = Self {
            metadata: self.metadata.take(),
            hard_state: self.hard_state,
            crc_offset: self.crc_offset,
            skips_damage: self.skips_damage,
            skipped: self.skipped.take(),
            ..Self::default()
        };
    }

    /// Adds a segment's records from offset `start` on to the scan state, up to the first invalid
    /// frame or the end of the data.
    fn walk(&mut self, sequence: u64, content: &mut disk::Content, start: usize) -> WalkResult {
        let bytes = &content.bytes().clone();
        let (mut offset, mut frames) = (start, if start == 0 { 0 } else { HEADER_FRAMES });
        let end = loop {
            let (record, next) = match frame::read(bytes, offset) {
                ParsedFrame::End => break WalkEnd::Clean,
                ParsedFrame::Truncated => {
                    break WalkEnd::Torn(Mismatch::new("a complete frame", "the end of the file"));
                }
                ParsedFrame::Malformed(word) => {
                    let word = format!("{:016x}", word.swap_bytes());
                    let mismatch = Mismatch::new("a valid frame length", word);
                    // Treat the frame as a torn write if only zeros follow its length prefix.
                    // `is_truncated_before` needs the offset at which the record ends, but the
                    // length is invalid. Pass the earliest possible end instead: a record has at
                    // least one byte, hence the `+ 1`.
                    let is_truncated =
                        frame::is_truncated_before(bytes, offset + frame::LENGTH_BYTES + 1);
                    break if is_truncated {
                        WalkEnd::Torn(mismatch)
                    } else {
                        WalkEnd::Damaged(mismatch)
                    };
                }
                ParsedFrame::Frame { record, next } => (record, next),
            };
            content.on_read(next - offset);
            let (body, end) = (record.start..next, record.end);
            match record::decode(bytes.slice(record), self.checksum) {
                Ok((content, checksum)) => {
                    // The first CRC record initializes the running CRC.
                    let crc_before = self.checksum.unwrap_or(checksum);
                    let position = Position {
                        sequence,
                        offset: offset as u64,
                        checksum: crc_before,
                    };
                    if let Err(mismatch) = self.add_record(frames, content, position) {
                        break WalkEnd::Inconsistent(mismatch);
                    }
                    self.checksum = Some(checksum);
                    frames += 1;
                    offset = next;
                }
                Err(mismatch)
                    if frame::has_zero_sector(bytes, body)
                        || frame::is_truncated_before(bytes, end) =>
                {
                    break WalkEnd::Torn(mismatch);
                }
                Err(mismatch) => break WalkEnd::Damaged(mismatch),
            }
        };
        WalkResult {
            offset,
            frames,
            end,
        }
    }

    fn add_record(
        &mut self,
        frames: u64,
        content: RecordBody,
        position: Position,
    ) -> Result<(), Mismatch> {
        match (frames, &content) {
            (0, RecordBody::Crc(_)) | (1, RecordBody::Metadata(_)) | (HEADER_FRAMES.., _) => {}
            (0, _) => {
                return Err(Mismatch::new(
                    "a CRC record at the start of the segment",
                    "a different record type",
                ));
            }
            _ => {
                return Err(Mismatch::new(
                    "a metadata record in the segment header",
                    "a different record type",
                ));
            }
        }
        self.last_record = Some(position);
        match (&mut self.skipped, &content) {
            (Some(skipped), RecordBody::State(_)) => skipped.has_hard_state = true,
            (Some(skipped), RecordBody::Entry(entry)) => {
                skipped.complete_from = skipped.complete_from.min(Index(entry.index));
            }
            _ => {}
        }
        match content {
            RecordBody::Crc(_) => {
                self.crc_offset = position.offset;
                if frames > 0 {
                    self.last_marked = Some(self.log.last());
                }
            }
            RecordBody::Metadata(metadata) => match &self.metadata {
                Some(first) if *first != metadata => {
                    return Err(Mismatch::new(
                        "the same metadata as in the first segment",
                        "metadata of another member",
                    ));
                }
                _ => self.metadata = Some(metadata),
            },
            RecordBody::Entry(entry) => {
                self.add_entry(Index(entry.index), Term(entry.term), position)?;
                self.cache_entry(entry);
            }
            RecordBody::State(state) => self.add_state(state)?,
            RecordBody::Snapshot(snapshot) => self.add_snapshot(snapshot, position),
        }
        Ok(())
    }

    /// Caches `entry` for replay. The new entry overwrites the tail of the log, so cached entries
    /// at its index or above are discarded first.
    fn cache_entry(&mut self, entry: Entry) {
        let first = self.entries.first().map_or(entry.index, |it| it.index);
        let offset = entry.index.checked_sub(first);
        let offset = offset.filter(|offset| *offset <= self.entries.len() as u64);
        self.entries.truncate(offset.unwrap_or(0) as usize);
        self.entries.push(entry);
    }

    /// Takes the cached entries if they are exactly the log's entries after `index`. Otherwise
    /// returns `None`, and the caller must read the entries again.
    pub(super) fn take_entries_after(&mut self, index: Index) -> Option<Vec<Entry>> {
        let entries = std::mem::take(&mut self.entries);
        let cached = (Index(entries.first()?.index), Index(entries.last()?.index));
        (cached == (index.next(), self.log.last())).then_some(entries)
    }

    fn add_snapshot(&mut self, snapshot: walpb::Snapshot, position: Position) {
        self.entries.retain(|entry| entry.index > snapshot.index);
        let (index, term) = (Index(snapshot.index), Term(snapshot.term));
        if self.log.is_reset_by(index, term) {
            self.pending.push(PendingSnapshot {
                index,
                term,
                position,
                log_before: None,
            });
            self.commit_pending();
        }
        self.snapshots.push(snapshot);
    }

    fn add_state(&mut self, state: HardState) -> Result<(), Mismatch> {
        let before = self.hard_state;
        if state.term < before.term || state.commit < before.commit {
            return Err(Mismatch::new(
                format!(
                    "a hard state with at least term {} and commit index {}",
                    before.term, before.commit
                ),
                format!("term {} and commit index {}", state.term, state.commit),
            ));
        }
        self.hard_state = state;
        self.commit_pending();
        Ok(())
    }

    /// Finds the last snapshot record in `pending` whose index is committed, and resets the Raft
    /// log to that snapshot. The reset is skipped if the scan already performed it on reading an
    /// entry that follows the snapshot. Removes that record and all earlier records from `pending`.
    fn commit_pending(&mut self) {
        let commit = self.hard_state.commit;
        let Some(at) = self.pending.iter().rposition(|it| it.index.0 <= commit) else {
            return;
        };
        let pending = self.pending.drain(..=at).next_back().expect("not empty");
        if pending.log_before.is_none() {
            self.log.reset(pending.index, pending.term);
        }
    }

    /// Rolls back an uncommitted snapshot record. Such a record remains if the WAL writer crashed
    /// before it wrote the hard state that commits the snapshot. The record is then either the last
    /// one in the WAL, or is followed by entries that reached the disk without that hard state.
    ///
    /// Returns the record's position. The caller must truncate the WAL there, because appending
    /// after the record would be unsafe.
    pub(super) fn roll_back_unfinished_snapshot(&mut self) -> Option<Position> {
        let last = self.last_record;
        let unfinished = |pending: &PendingSnapshot| {
            pending.log_before.is_some() || Some(pending.position) == last
        };
        let at = self.pending.iter().position(unfinished)?;
        let pending = self.pending.drain(at..).next().expect("not empty");
        if let Some(before) = pending.log_before {
            self.log = before;
        }
        self.entries.clear();
        self.checksum = Some(pending.position.checksum);
        self.snapshots
            .retain(|snapshot| snapshot.index != pending.index.0);
        Some(pending.position)
    }

    /// Decides what happens to the uncommitted snapshot records in `pending` when the scan reaches
    /// a Raft entry at `index`.
    ///
    /// If the entry does not connect to the Raft log but directly follows a pending snapshot, the
    /// log is reset to that snapshot. The reset is undone if the snapshot is never committed. In
    /// any other case, the WAL writer had abandoned the pending snapshots, so they are dropped.
    ///
    /// Does nothing if the log has already been reset to a pending snapshot.
    fn resolve_pending(&mut self, index: Index) {
        if self.pending.iter().any(|it| it.log_before.is_some()) {
            return;
        }
        let ahead = index > self.log.last().next();
        let followed = self
            .pending
            .drain(..)
            .rfind(|pending| ahead && pending.index.next() == index);
        if let Some(mut pending) = followed {
            pending.log_before = Some(self.log.clone());
            self.log.reset(pending.index, pending.term);
            self.pending.push(pending);
        }
    }

    fn add_entry(&mut self, index: Index, term: Term, position: Position) -> Result<(), Mismatch> {
        self.resolve_pending(index);
        let replaced = self.log.term(index).filter(|&replaced| replaced != term);
        if let Some(replaced) = replaced.filter(|_| index.0 <= self.hard_state.commit) {
            return Err(Mismatch::new(
                format!("committed entry {} to keep term {}", index.0, replaced.0),
                format!("a conflicting entry with term {}", term.0),
            ));
        }
        self.log
            .add_entry(index, term, position)
            .map_err(|misplaced| match misplaced {
                Misplaced::Gap(last) => Mismatch::new(
                    format!("entry {}", last.next().0),
                    format!("entry {} (the entries in between are missing)", index.0),
                ),
                Misplaced::TermGoesBack(before) => Mismatch::new(
                    format!("entry {} with a term of at least {}", index.0, before.0),
                    format!("term {}", term.0),
                ),
            })
    }
}

/// Decides whether the place at which decoding stopped is the end of the data or a torn tail.
/// Otherwise, returns the corruption.
fn classify_end(
    walked: WalkResult,
    content: &mut disk::Content,
    is_last: bool,
) -> Result<Tail, Mismatch> {
    let WalkResult {
        offset,
        frames,
        end,
    } = walked;
    let length = offset as u64;
    let mismatch = match end {
        WalkEnd::Damaged(mismatch) | WalkEnd::Inconsistent(mismatch) => return Err(mismatch),
        _ if frames < HEADER_FRAMES => {
            return Err(Mismatch::new(
                "a complete segment header",
                "the end of the data",
            ));
        }
        WalkEnd::Clean if is_zero_from(content, offset) => return Ok(Tail { length, torn: None }),
        WalkEnd::Clean => Mismatch::new("a frame (more data follows)", "a frame length of zero"),
        WalkEnd::Torn(mismatch) => mismatch,
    };
    if !is_last {
        return Err(mismatch);
    }
    if let Some(crc_offset) = find_crc_record(content.bytes(), offset) {
        let found = format!(
            "{} (the CRC record at offset {crc_offset} proves that this data had been fsynced)",
            mismatch.found
        );
        return Err(Mismatch { found, ..mismatch });
    }
    let torn = Some(format!(
        "expected {}, found {}",
        mismatch.expected, mismatch.found
    ));
    Ok(Tail { length, torn })
}

/// Whether all bytes from `offset` to the end of the file are zero.
fn is_zero_from(content: &mut disk::Content, offset: usize) -> bool {
    let bytes = content.bytes().clone();
    bytes[offset..].chunks(ZEROS.len()).all(|part| {
        content.on_read(part.len());
        *part == ZEROS[..part.len()]
    })
}

/// Searches for a CRC record after the invalid frame at offset `bad`, and returns the record's
/// offset. To count as found, the CRC record must be followed by a record with a matching checksum.
///
/// The WAL writer emits a CRC record only after it has synced all earlier data. So if this search
/// succeeds, the invalid frame was synced and later corrupted. It cannot be a torn write.
fn find_crc_record(bytes: &Bytes, bad: usize) -> Option<usize> {
    let end = frame::content_end(bytes);
    let mut offsets = (bad + frame::LENGTH_BYTES..end).step_by(frame::LENGTH_BYTES);
    // A frame starts with the low byte of its record's length, and a CRC record is 4 to 8 bytes
    // long. Checking that byte first rules out most offsets.
    offsets.find(|&offset| (4..=8).contains(&bytes[offset]) && starts_batch(bytes, offset))
}

/// Whether a CRC record is at `offset`, and a valid record of another type follows it.
fn starts_batch(bytes: &Bytes, offset: usize) -> bool {
    let decode_at = |offset, checksum| match frame::read(bytes, offset) {
        ParsedFrame::Frame { record, next } => {
            Some((record::decode(bytes.slice(record), checksum).ok()?.0, next))
        }
        _ => None,
    };
    let Some((RecordBody::Crc(crc), next)) = decode_at(offset, None) else {
        return false;
    };
    decode_at(next, Some(crc)).is_some_and(|(body, _)| !matches!(body, RecordBody::Crc(_)))
}
