//! WAL crash recovery: validates all segments, selects the snapshot to start from, and truncates a
//! torn tail.
//!
//! Recovery modifies no file until the whole WAL has been validated.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb;
use quorate_proto::raftpb::{Entry, HardState};

use super::allocation::{Spare, SyncCount, is_temporary, next_segment_bytes};
use super::append::SnapshotRecord;
use super::error::{Damage, WalError};
use super::frame::{self, ZEROS};
use super::record::{Encoder, Mismatch};
use super::scan::{Scan, Tail};
use super::segment::{self, Segment};
use super::write::Wal;
use super::{Metadata, Options};
use crate::primitives::disk::{Disk, DiskErrorKind, DiskFile, remove_on_error, write_synced};
use crate::primitives::types::{ClusterId, Index, MemberId, Term};

/// The state recovered from a WAL.
pub struct Recovered<D: Disk> {
    /// The IDs of the member and cluster that own the WAL.
    pub metadata: Metadata,
    /// The WAL's snapshot records, in the order in which they were written. Records with an index
    /// above the commit index are omitted. The list is never empty. Replay starts after the last
    /// record in the list.
    pub snapshots: Vec<SnapshotRecord>,
    /// The last hard state, or an empty one if none was written.
    pub hard_state: HardState,
    /// The consecutive Raft entries after the last record in `snapshots`. Their payloads are
    /// zero-copy slices of the WAL segments. Some or all of these entries might already be applied
    /// in the `db` file, because that file can be newer than the snapshot record.
    pub entries: Vec<Entry>,
    /// The terms of the WAL's entries that precede `entries`. These older entries end at the index
    /// of the last record in `snapshots`. Use [`Wal::read_entries`] to read them.
    ///
    /// Each pair `(first index, term)` describes a run of consecutive entries with the same term.
    /// The runs are in ascending order and have no gaps.
    pub older: Vec<(Index, Term)>,
    /// The WAL, open for appending.
    pub wal: Wal<D>,
    /// The torn tail that was truncated, if any.
    pub repair: Option<Repair>,
}

impl<D: Disk> Recovered<D> {
    /// Makes replay start at the last snapshot record up to `index`, if the WAL still has every
    /// entry after that record.
    pub(crate) fn rewind_to(&mut self, index: Index) -> Result<(), WalError> {
        let Some(at) = self.snapshots.iter().rposition(|it| it.index <= index) else {
            return Ok(());
        };
        let (wal, begin) = (&mut self.wal, self.snapshots[at].index);
        // A restore writes a record in term 1, for data that no entry holds.
        let skips_restore = self.snapshots[at + 1..].iter().any(|it| it.term <= Term(1));
        if skips_restore || wal.log.term(begin.next()).is_none() {
            return Ok(());
        }
        self.entries = wal.read_entries(begin.next(), Index(u64::MAX), u64::MAX)?;
        self.older = wal.log.terms_up_to(begin);
        self.snapshots.truncate(at + 1);
        wal.snapshot_durable = begin;
        wal.snapshot_appended = begin;
        Ok(())
    }
}

/// A description of the partial write at the end of the WAL (a torn tail) that recovery truncated.
/// The truncated data was never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The path of the repaired file, which is the last WAL segment.
    pub path: String,
    /// The offset at which the segment's data ends after the repair.
    pub offset: u64,
    /// The number of bytes zeroed from `offset` on.
    pub bytes: u64,
    /// A description of the invalid data.
    pub reason: String,
    /// The path of a backup copy of the segment, which was made before the repair. `None` if the
    /// disk was too full to make the copy.
    pub copy: Option<String>,
}

/// Whether the WAL directory contains at least one segment.
pub fn exists<D: Disk>(disk: &D, options: &Options) -> Result<bool, WalError> {
    let names = disk.list(&options.directory)?;
    Ok(names.iter().any(|name| segment::parse_name(name).is_some()))
}

/// Opens the WAL: validates every segment, selects the snapshot to start from, and truncates a torn
/// tail. All returned data is durable, even if the process that wrote the data never synced it.
///
/// If the WAL has corruption that a power loss cannot explain, returns an error without modifying
/// any file.
pub fn recover<D: Disk>(disk: D, options: Options) -> Result<Recovered<D>, WalError> {
    recover_with(disk, options, false).map(|(recovered, _)| recovered)
}

/// Like [`recover`], but skips corruption in data that a snapshot record has made obsolete. Also
/// returns the last such corruption, which stays in the WAL until its segment is purged.
pub(crate) fn recover_skipping_covered_damage<D: Disk>(
    disk: D,
    options: Options,
) -> Result<(Recovered<D>, Option<Damage>), WalError> {
    recover_with(disk, options, true)
}

fn recover_with<D: Disk>(
    mut disk: D,
    options: Options,
    skips_damage: bool,
) -> Result<(Recovered<D>, Option<Damage>), WalError> {
    let mut segments = open_segments(&mut disk, &options)?;
    let (mut scan, tail) = scan_segments(&mut segments, skips_damage)?;
    let gap = segments
        .windows(2)
        .rposition(|pair| is_gap(&pair[0], &pair[1]));
    let oldest = &segments[gap.map_or(0, |before| before + 1)];
    let first = oldest.first;
    let missing = match gap {
        Some(before) => Some(missing_segment(&segments[before], oldest)),
        None => missing_first_segment(&scan, oldest),
    };
    let last = segments.last_mut().expect("a WAL has at least one segment");
    // A missing segment is not necessarily an error, because the remaining segments can be enough
    // for recovery. If they are not, report the missing segment as the cause.
    let snapshots = choose_snapshots(&mut scan, first)
        .map_err(|mismatch| missing.unwrap_or_else(|| mismatch.at(&last.path, last.length)));
    let skipped = check_skipped(&mut scan, snapshots.as_deref().unwrap_or_default())?;
    let snapshots = snapshots?;
    let begin = snapshots.last().expect("a snapshot was chosen").index;
    let cached = scan.take_entries_after(begin);
    let metadata = scan.metadata.expect("every segment has metadata");
    let identity = etcdserverpb::Metadata::decode(metadata.clone())
        .map_err(|error| Mismatch::new("metadata", error.to_string()).at(&last.path, 0))?;

    // Remove temporary files first, because `repair_tail` needs free space for a copy of the
    // segment.
    for name in disk.list(&options.directory)? {
        if is_temporary(&name) {
            disk.remove(&options.path(&name))?;
        }
    }
    let repair = repair_tail(&mut disk, &options, last, tail)?;
    make_durable(&mut disk, &options, last, scan.crc_offset)?;
    let checksum = scan.checksum.expect("every segment has a CRC record");
    let mut wal = Wal {
        disk,
        options,
        segments,
        spare: Spare::None,
        encoder: Encoder::new(checksum),
        metadata: Bytes::copy_from_slice(&metadata),
        hard_state: scan.hard_state,
        snapshot_durable: begin,
        snapshot_appended: begin,
        log: scan.log,
        last_marked: scan.last_marked,
        bytes_written: 0,
        sync_count: SyncCount::default(),
        header_bytes: 0,
        dirty: false,
        crc_due: true,
        failed: None,
    };
    let recovered = Recovered {
        metadata: Metadata {
            member: MemberId(identity.node_id),
            cluster: ClusterId(identity.cluster_id),
        },
        snapshots,
        hard_state: wal.hard_state,
        entries: match cached {
            Some(entries) => entries,
            None => wal.read_entries(begin.next(), Index(u64::MAX), u64::MAX)?,
        },
        older: wal.log.terms_up_to(begin),
        wal,
        repair,
    };
    Ok((recovered, skipped))
}

/// Returns the corruption that the scan skipped, if any. Fails with it unless the records after it
/// hold all that the member needs: its identity, its hard state, and the log after a snapshot.
fn check_skipped(
    scan: &mut Scan,
    snapshots: &[SnapshotRecord],
) -> Result<Option<Damage>, WalError> {
    let Some(skipped) = scan.skipped.take() else {
        return Ok(None);
    };
    let is_covered = snapshots
        .last()
        .is_some_and(|it| skipped.complete_from <= it.index.next());
    if is_covered && skipped.has_hard_state && scan.metadata.is_some() {
        Ok(Some(skipped.damage))
    } else {
        Err(WalError::Damaged(skipped.damage))
    }
}

/// Scans all segments, oldest first.
fn scan_segments<F: DiskFile>(
    segments: &mut [Segment<F>],
    skips_damage: bool,
) -> Result<(Scan, Tail), WalError> {
    let mut scan = Scan::default();
    scan.skips_damage = skips_damage;
    let mut tail = Tail::default();
    let count = segments.len();
    for at in 0..count {
        if at > 0 && is_gap(&segments[at - 1], &segments[at]) {
            scan.skip_gap();
        }
        let segment = &mut segments[at];
        let mut content = segment.file.content()?;
        let is_last = at + 1 == count;
        tail = scan.add_segment(segment, &mut content, is_last)?;
        segment.length = tail.length;
        content.release();
        // Keep a handle to the segment's memory map. The collected entries point into the map, so
        // replaying them loads its pages into memory again. `Wal::release_read` uses the handle to
        // release those pages.
        segment.cached = Some((content, tail.length as usize));
    }
    let last = segments.last_mut().expect("a WAL has at least one segment");
    drop_unfinished_snapshot(&mut scan, last, &mut tail)?;
    Ok((scan, tail))
}

fn open_segments<D: Disk>(
    disk: &mut D,
    options: &Options,
) -> Result<Vec<Segment<D::File>>, WalError> {
    let mut names: Vec<_> = disk
        .list(&options.directory)?
        .iter()
        .filter_map(|name| segment::parse_name(name))
        .collect();
    names.sort_unstable();
    if names.is_empty() {
        return Err(WalError::Absent(options.directory.clone()));
    }
    let mut segments: Vec<Segment<D::File>> = Vec::new();
    for (sequence, first) in names {
        let path = options.path(&segment::name(sequence, first));
        if let Some(before) = segments.last().filter(|before| before.sequence == sequence) {
            let expected = format!("a sequence number different from that of {}", before.path);
            return Err(Mismatch::new(expected, "a duplicate").at(&path, 0));
        }
        let file = disk.open(&path)?;
        segments.push(Segment::new(sequence, first, path, file, 0));
    }
    Ok(segments)
}

fn is_gap<F>(before: &Segment<F>, after: &Segment<F>) -> bool {
    after.sequence != before.sequence + 1
}

fn missing_segment<F>(before: &Segment<F>, after: &Segment<F>) -> WalError {
    let expected = format!("segment {:016x} after {}", before.sequence + 1, before.path);
    Mismatch::new(expected, "a gap in the sequence numbers").at(&after.path, 0)
}

/// Checks that no required WAL segment is missing before `oldest`, the oldest segment on disk.
/// Returns `None` if `oldest` is segment 0, or if a snapshot record covers all Raft entries that
/// precede `oldest`. Otherwise the preceding segment is required, and an error is returned.
fn missing_first_segment<F>(scan: &Scan, oldest: &Segment<F>) -> Option<WalError> {
    let before = oldest.sequence.checked_sub(1)?;
    let mut records = scan.snapshots.iter();
    let is_covered = records.any(|record| Index(record.index).next() >= oldest.first);
    let expected = format!("the preceding segment {before:016x}, which no checkpoint covers");
    (!is_covered).then(|| Mismatch::new(expected, "no such file").at(&oldest.path, 0))
}

/// Handles a crash that happened after a snapshot record was written, but before the hard state
/// that commits the snapshot was written. Marks the WAL as torn from the snapshot record onward, so
/// that recovery truncates that part.
fn drop_unfinished_snapshot<F>(
    scan: &mut Scan,
    last: &mut Segment<F>,
    tail: &mut Tail,
) -> Result<(), WalError> {
    let Some(position) = scan.roll_back_unfinished_snapshot() else {
        return Ok(());
    };
    if position.sequence != last.sequence {
        let mismatch = Mismatch::new("a hard state that commits the snapshot", "none");
        return Err(mismatch.at(&last.path, last.length));
    }
    last.length = position.offset;
    tail.length = position.offset;
    tail.torn = Some("a snapshot record without the hard state that commits it".to_owned());
    Ok(())
}

/// Returns the WAL's snapshot records whose index is at or below the commit index. Fails if Raft
/// entries are missing after the last of these records.
///
/// `oldest` is the Raft index at which the oldest usable WAL segment starts, according to the
/// segment's file name.
fn choose_snapshots(scan: &mut Scan, oldest: Index) -> Result<Vec<SnapshotRecord>, Mismatch> {
    let commit = scan.hard_state.commit;
    let snapshots: Vec<SnapshotRecord> = scan
        .snapshots
        .iter()
        .filter(|snapshot| snapshot.index <= commit)
        .map(|snapshot| SnapshotRecord {
            index: Index(snapshot.index),
            term: Term(snapshot.term),
            conf_state: snapshot.conf_state.clone().unwrap_or_default(),
        })
        .collect();
    let Some(begin) = snapshots.last() else {
        let expected = format!("a snapshot record at or below the commit index {commit}");
        return Err(Mismatch::new(expected, "none"));
    };
    match scan.log.range() {
        // There is a gap between the snapshot and the start of the oldest segment. The entries in
        // the gap were in a segment that is now missing, and they might have been acknowledged.
        None if oldest > begin.index.next() => {
            return Err(Mismatch::new(
                format!("entry {} after the snapshot", begin.index.next().0),
                format!("no segment for the entries before {}", oldest.0),
            ));
        }
        None => scan.log.begin_after(begin.index, begin.term),
        Some((first, _)) if first > begin.index.next() => {
            return Err(Mismatch::new(
                format!("entry {} after the snapshot", begin.index.next().0),
                format!("entry {}", first.0),
            ));
        }
        Some(_) => {}
    }
    let last = scan.log.last();
    if commit > last.0 {
        return Err(Mismatch::new(
            format!("entries up to the commit index {commit}"),
            format!("entries up to {}", last.0),
        ));
    }
    Ok(snapshots)
}

/// If the last segment ends in a torn write, saves a copy of the segment and then zeroes the torn
/// bytes.
fn repair_tail<D: Disk>(
    disk: &mut D,
    options: &Options,
    segment: &mut Segment<D::File>,
    tail: Tail,
) -> Result<Option<Repair>, WalError> {
    let Some(reason) = tail.torn else {
        return Ok(None);
    };
    let bytes = segment.file.read()?;
    let end = frame::content_end(&bytes) as u64;
    let copy = save_broken_copy(disk, options, &segment.path, &bytes[..end as usize])?;
    zero(&mut segment.file, tail.length, end)?;
    let (path, offset) = (segment.path.clone(), tail.length);
    Ok(Some(Repair {
        path,
        offset,
        bytes: end.saturating_sub(offset),
        reason,
        copy,
    }))
}

/// Makes the last segment durable, and extends it to the full segment size if space is ample.
///
/// An fsync alone is not enough. After a failed fsync, the kernel can mark pages as clean although
/// they never reached the disk. A later fsync skips such pages. This function therefore first
/// rewrites all data that might be unsynced, which is everything from the last CRC record (at
/// `crc_offset`) onward.
fn make_durable<D: Disk>(
    disk: &mut D,
    options: &Options,
    segment: &mut Segment<D::File>,
    crc_offset: u64,
) -> Result<(), WalError> {
    let content = segment.content()?;
    let maybe_unsynced = content.slice(content.len().min(crc_offset as usize)..);
    segment.file.write_at(crc_offset, &maybe_unsynced)?;
    let is_ample = next_segment_bytes(disk, options) == options.segment_bytes;
    if is_ample && segment.file.length() < options.segment_bytes {
        segment.file.truncate(options.segment_bytes)?;
    }
    segment.file.sync()?;
    disk.sync_directory(&options.directory)?;
    Ok(())
}

/// Saves a copy of a torn segment as `<path>.broken`, as etcd does. Returns `None` if the disk is
/// full, which must not prevent the member from starting.
fn save_broken_copy<D: Disk>(
    disk: &mut D,
    options: &Options,
    path: &str,
    bytes: &[u8],
) -> Result<Option<String>, WalError> {
    let copy = format!("{path}.broken");
    let copied = remove_on_error(disk, &copy, |disk| {
        write_synced(disk, &copy, bytes)?;
        disk.sync_directory(&options.directory)
    });
    match copied {
        Ok(()) => Ok(Some(copy)),
        Err(error) if error.kind == DiskErrorKind::Full => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn zero<F: DiskFile>(file: &mut F, from: u64, to: u64) -> Result<(), WalError> {
    let mut offset = from;
    while offset < to {
        let bytes = (to - offset).min(ZEROS.len() as u64);
        file.write_at(offset, &ZEROS[..bytes as usize])?;
        offset += bytes;
    }
    Ok(())
}
