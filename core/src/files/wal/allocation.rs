//! Allocates the WAL's disk space: the size of a segment, the preallocated next segment, and the
//! switch to it.

use super::error::WalError;
use super::record::Encoder;
use super::segment::{self, Segment};
use super::write::Wal;
use crate::bugs::failpoint;
use crate::primitives::disk::{
    Disk, DiskError, DiskErrorKind, DiskFile, remove_if_exists, remove_on_error,
};

/// The temporary file name of the next segment, which the WAL's caller preallocates in the
/// background.
const SPARE_PREALLOCATED: &str = "0.tmp";

/// The temporary file name of a segment that the writer allocates itself when no preallocated
/// segment is ready. It differs from [`SPARE_PREALLOCATED`], because a background task may still be
/// creating that file.
pub(super) const SPARE_FALLBACK: &str = "1.tmp";

/// Zero-filling a segment saves each sync a journal commit, but writes every byte twice. It no
/// longer pays once the average sync is this large.
const LARGE_SYNC_BYTES: u64 = 64 << 10;

/// Whether Quorate or etcd uses `name` for a temporary file in the WAL directory. The name must
/// match exactly, because the directory may also hold the operator's own files.
pub(crate) fn is_temporary(name: &str) -> bool {
    let rewritten = name.strip_suffix(".tmp").and_then(segment::parse_name);
    matches!(name, SPARE_PREALLOCATED | SPARE_FALLBACK) || rewritten.is_some()
}

/// Returns the size of a new segment. On a nearly full volume it is smaller than `segment_max`, so
/// that its unused end does not take the space of a checkpoint.
pub(crate) fn segment_bytes(segment_max: u64, free_bytes: u64) -> u64 {
    let segment_min = (segment_max / 64).max(1 << 10).min(segment_max);
    (free_bytes / 16).clamp(segment_min, segment_max)
}

/// Returns the size of a new segment on `disk`.
pub(super) fn next_segment_bytes(disk: &impl Disk, options: &super::Options) -> u64 {
    let free_bytes = disk.free_bytes(&options.directory);
    segment_bytes(options.segment_bytes, free_bytes.unwrap_or(u64::MAX))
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

/// The syncs of the active segment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SyncCount {
    pub(super) syncs: u64,
    /// The value of `Wal::bytes_written` before the first of them.
    bytes_before: u64,
}

impl<D: Disk> Wal<D> {
    /// Returns a request to preallocate the next segment, once the active segment is a quarter
    /// full. The request is made only once per segment. If the caller has not supplied the file by
    /// the time the active segment is full, the WAL writer allocates the file itself and blocks
    /// while doing so.
    pub fn needs_segment(&mut self) -> Option<SegmentRequest> {
        let due = self.position() >= self.active().file.length() / 4;
        if !due || !matches!(self.spare, Spare::None) || self.failed.is_some() {
            return None;
        }
        self.spare = Spare::Requested;
        Some(SegmentRequest {
            path: self.options.path(SPARE_PREALLOCATED),
            length: next_segment_bytes(&self.disk, &self.options),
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

    /// Deletes the preallocated segment, if it is ready.
    pub(crate) fn drop_spare(&mut self) -> Result<(), DiskError> {
        if !matches!(self.spare, Spare::Ready(_)) {
            return Ok(());
        }
        self.spare = Spare::None;
        remove_if_exists(&mut self.disk, &self.options.path(SPARE_PREALLOCATED))
    }

    pub(crate) fn has_large_syncs(&self) -> bool {
        let SyncCount {
            syncs,
            bytes_before,
        } = self.sync_count;
        self.bytes_written - bytes_before >= syncs.max(1) * LARGE_SYNC_BYTES
    }

    /// Returns the size of the active segment's unused end.
    pub(crate) fn tail_bytes(&self) -> u64 {
        self.active().file.length().saturating_sub(self.position())
    }

    /// Makes the active segment's unused end at least `bytes` long. Returns `false` if the disk is
    /// too full, which leaves the WAL usable.
    pub(crate) fn reserve(&mut self, bytes: u64) -> Result<bool, WalError> {
        self.unless_full(|wal| wal.make_room(bytes))
    }

    /// Closes the active segment. Returns `false` if the disk is too full for a new one.
    pub(super) fn close_segment(&mut self) -> Result<bool, WalError> {
        self.unless_full(Self::roll_over)
    }

    /// Closes the active segment if the volume calls for smaller ones. Its space would otherwise
    /// count against the data until it is full, which a full member cannot bring about.
    pub(crate) fn close_oversized_segment(&mut self) -> Result<(), WalError> {
        let bytes = next_segment_bytes(&self.disk, &self.options);
        if bytes < self.active().file.length().min(self.options.segment_bytes) {
            self.close_segment()?;
        }
        Ok(())
    }

    /// Repeats `allocate` while the disk is full, for as long as [`Disk::wait_for_space`] allows.
    pub(super) fn wait_for(
        &mut self,
        mut allocate: impl FnMut(&mut Self) -> Result<(), WalError>,
    ) -> Result<(), WalError> {
        let mut retries = 0;
        loop {
            match allocate(self) {
                Err(error) if self.can_retry(&error) && self.disk.wait_for_space(retries) => {}
                result => return self.record_failure(result),
            }
            retries += 1;
        }
    }

    fn unless_full(
        &mut self,
        allocate: impl FnOnce(&mut Self) -> Result<(), WalError>,
    ) -> Result<bool, WalError> {
        self.check_failed()?;
        match allocate(self) {
            Err(error) if self.can_retry(&error) => Ok(false),
            result => self.record_failure(result).map(|()| true),
        }
    }

    /// A failed sync is never retried, whatever its cause.
    fn can_retry(&self, error: &WalError) -> bool {
        self.failed.is_none()
            && matches!(error, WalError::Disk(it) if it.kind == DiskErrorKind::Full)
    }

    pub(super) fn make_room(&mut self, bytes: u64) -> Result<(), WalError> {
        if self.tail_bytes() < bytes && self.position() > self.header_bytes {
            self.roll_over()?;
        }
        if self.tail_bytes() < bytes {
            let length = self.position() + bytes;
            let segment = self.segments.last_mut().expect("a WAL has a segment");
            segment.file.truncate(length)?;
        }
        Ok(())
    }

    /// Switches to a new segment. The old segment is synced before the new segment's file gets its
    /// final name. The new segment's header and file name are both durable before anything is
    /// appended to it.
    pub(super) fn roll_over(&mut self) -> Result<(), WalError> {
        self.sync()?;
        assert!(
            !self.dirty && self.encoder.frames().is_empty(),
            "a segment is durable before it gets a successor"
        );
        let mut header = Encoder::new(self.encoder.checksum());
        header.crc_record();
        header.metadata(&self.metadata);
        if !self.hard_state.is_empty() {
            header.hard_state(&self.hard_state);
        }
        let sequence = self.active().sequence + 1;
        let first = self.log.last().next();
        let path = self.options.path(&segment::name(sequence, first));
        let file = match self.activate_spare(header.frames(), &path)? {
            Some(file) => file,
            None => self.create_segment(header.frames(), &path)?,
        };
        let synced = self.sync_names().map_err(WalError::from);
        self.record_failure(synced)?;
        self.header_bytes = header.frames().len() as u64;
        self.encoder = Encoder::new(header.checksum());
        self.crc_due = false;
        self.sync_count = SyncCount {
            syncs: 0,
            bytes_before: self.bytes_written,
        };
        let segment = Segment::new(sequence, first, path, file, self.header_bytes);
        self.segments.push(segment);
        Ok(())
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        failpoint!(SegmentNameUnsynced => return Ok(()));
        self.disk.sync_directory(&self.options.directory)
    }

    /// Turns the preallocated file into the WAL segment at `path`. Returns `None` if no
    /// preallocated file is available.
    fn activate_spare(&mut self, header: &[u8], path: &str) -> Result<Option<D::File>, DiskError> {
        if matches!(self.spare, Spare::Requested) {
            return Ok(None);
        }
        let Spare::Ready(file) = std::mem::replace(&mut self.spare, Spare::None) else {
            return Ok(None);
        };
        let spare = self.options.path(SPARE_PREALLOCATED);
        let activated = remove_on_error(&mut self.disk, &spare, |disk| {
            activate(disk, file, header, &spare, path)
        });
        match activated {
            // An operator or a cleanup job removed the preallocated file.
            Err(error) if error.kind == DiskErrorKind::NotFound => Ok(None),
            activated => activated.map(Some),
        }
    }

    /// Allocates the segment `path` synchronously. Zero-filling it would block the writer for long.
    fn create_segment(&mut self, header: &[u8], path: &str) -> Result<D::File, DiskError> {
        let temporary = self.options.path(SPARE_FALLBACK);
        let length = next_segment_bytes(&self.disk, &self.options);
        remove_on_error(&mut self.disk, &temporary, |disk| {
            let file = disk.allocate(&temporary, length)?;
            activate(disk, file, header, &temporary, path)
        })
    }
}

/// Writes a segment header into an empty temporary file, syncs the file, and renames it to `path`.
pub(super) fn activate<D: Disk>(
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
