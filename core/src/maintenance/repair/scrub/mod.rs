//! Scrubbing: verifies the checkpoint and the closed WAL segments in the background.
//!
//! A running member rarely reads its files, so damage would otherwise go unnoticed until a restart.
//! By then the state in memory, from which a local repair is made, is gone.
//!
//! The scrubber holds no file open between steps, so it never keeps a deleted file's space in use.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use crate::files::checkpoint::bolt::{HEADER_BYTES, Verifier};
use crate::files::checkpoint::{self, DATABASE};
use crate::files::wal::{self, ClosedSegment, SegmentVerifier, WalError};
use crate::primitives::disk::{Disk, DiskError};
use crate::primitives::repair::FileDamage;

/// The read rate during a pass. A slow cloud volume delivers about eight times as much.
const BYTES_PER_SECOND: u64 = 16 << 20;
/// The size of one read. It delays a concurrent WAL sync by a few milliseconds at most.
const STEP_BYTES: usize = 256 << 10;
/// The pause before the first pass. It doubles after each pass, up to the configured interval, so
/// that a bad disk is noticed soon after it goes into service.
const PAUSE_MIN: Duration = Duration::from_secs(5);

/// Verifies a member's files in small steps.
#[derive(Debug)]
pub struct Scrubber<D> {
    disk: D,
    wal: wal::Options,
    step_bytes: usize,
    interval: Duration,
    pause: Duration,
    /// The files that remain in this pass.
    files: VecDeque<File>,
}

/// The result of one step.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Progress {
    /// The number of bytes verified.
    pub bytes: u64,
    /// The damage that was found, which the driver must pass to the node.
    pub damage: Option<FileDamage>,
    /// Whether this step finished a pass over all files.
    pub is_pass_finished: bool,
    /// The time to wait before the next step.
    pub delay: Duration,
}

#[derive(Debug)]
enum File {
    UnopenedCheckpoint,
    /// The checkpoint, with the header by which a replacement of the file is recognized.
    Checkpoint(Bytes, Box<Verifier>),
    Segment(ClosedSegment, SegmentVerifier),
}

/// The number of bytes that a step verified, or `None` if the file is finished.
type Verified = Result<Option<u64>, FileDamage>;

impl<D: Disk> Scrubber<D> {
    /// Creates a scrubber that pauses for at most `interval` between passes.
    pub fn new(disk: D, wal: wal::Options, interval: Duration) -> Self {
        Self {
            disk,
            wal,
            step_bytes: STEP_BYTES,
            interval,
            pause: PAUSE_MIN.min(interval),
            files: VecDeque::new(),
        }
    }

    /// Sets the size of one read. A small size lets tests interrupt the scan of small files.
    pub fn with_step_bytes(self, step_bytes: usize) -> Self {
        let step_bytes = step_bytes.max(wal::FRAME_ALIGNMENT);
        Self { step_bytes, ..self }
    }

    /// Returns the time to wait before the next pass.
    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// Verifies the next part of a file.
    pub fn step(&mut self) -> Progress {
        if self.files.is_empty() {
            let segments = wal::closed_segments(&self.disk, &self.wal).unwrap_or_default();
            let segments = segments
                .into_iter()
                .map(|it| File::Segment(it, SegmentVerifier::default()));
            self.files = std::iter::once(File::UnopenedCheckpoint)
                .chain(segments)
                .collect();
        }
        let verified = self.verify_next();
        let bytes = verified.as_ref().map_or(0, |bytes| bytes.unwrap_or(0));
        if !matches!(verified, Ok(Some(_))) {
            self.files.pop_front();
        }
        let is_pass_finished = self.files.is_empty();
        // Even a step that reads nothing takes a few system calls.
        let paced_bytes = bytes.max(self.step_bytes as u64);
        let mut delay = Duration::from_nanos(paced_bytes * 1_000_000_000 / BYTES_PER_SECOND);
        if is_pass_finished {
            delay = delay.max(self.pause);
            self.pause = self.pause.saturating_mul(2).min(self.interval);
        }
        Progress {
            bytes,
            damage: verified.err(),
            is_pass_finished,
            delay,
        }
    }

    fn verify_next(&mut self) -> Verified {
        let (disk, step_bytes) = (&mut self.disk, self.step_bytes);
        match self.files.front_mut().expect("a pass is in progress") {
            file @ File::UnopenedCheckpoint => {
                let Some(header) = read_checkpoint(disk, 0, HEADER_BYTES)? else {
                    return Ok(None);
                };
                // A file that etcd wrote has no checksum.
                let Some(verifier) = Verifier::new(&header).map_err(checkpoint::file_damage)?
                else {
                    return Ok(None);
                };
                *file = File::Checkpoint(header, Box::new(verifier));
                Ok(Some(HEADER_BYTES as u64))
            }
            File::Checkpoint(header, verifier) => {
                let chunk = read_checkpoint(disk, verifier.offset(), step_bytes)?;
                if read_checkpoint(disk, 0, HEADER_BYTES)?.as_ref() != Some(header) {
                    return Ok(None);
                }
                match verifier.update(&chunk.unwrap_or_default()) {
                    0 => verifier
                        .finish()
                        .map(|()| None)
                        .map_err(checkpoint::file_damage),
                    bytes => Ok(Some(bytes as u64)),
                }
            }
            File::Segment(segment, verifier) => match verifier.step(disk, segment, step_bytes) {
                Ok(verified) => Ok(verified),
                Err(WalError::Disk(error)) if !is_read_error(&error) => Ok(None),
                Err(error) => Err(error.to_file_damage(&segment.path, segment.last.next())),
            },
        }
    }
}

/// Returns whether the device failed to deliver data. A failure to open a file is no damage: the
/// file was purged, or the process is out of descriptors.
fn is_read_error(error: &DiskError) -> bool {
    error.operation == "read"
}

/// Reads a part of the checkpoint. Returns `None` if the file cannot be opened.
fn read_checkpoint(
    disk: &mut impl Disk,
    offset: u64,
    length: usize,
) -> Result<Option<Bytes>, FileDamage> {
    match disk.read_uncached(DATABASE, offset, length) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if !is_read_error(&error) => Ok(None),
        Err(error) => Err(FileDamage {
            offset: Some(offset),
            ..checkpoint::unreadable(&error)
        }),
    }
}

#[cfg(test)]
mod tests;
