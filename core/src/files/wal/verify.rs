//! Verifies a closed WAL segment in small steps, for the scrubber.

use bytes::Bytes;

use super::chain::find_chain;
use super::closed::ClosedSegment;
use super::error::WalError;
use super::frame::{self, ParsedFrame};
use super::record::{self, Mismatch, RecordBody};
use crate::primitives::disk::Disk;

/// This many bytes hold a segment's CRC record and metadata record.
const HEADER_BYTES_MAX: usize = 512;

/// The position of a verification within its segment.
#[derive(Debug, Default)]
pub(crate) struct SegmentVerifier {
    offset: u64,
    /// The number of frames before `offset`.
    frames: u64,
    /// The running CRC at `offset`.
    checksum: Option<u32>,
    /// The offset at which the frames end, once it is known. Only zeros may follow.
    end: Option<u64>,
}

impl SegmentVerifier {
    /// Verifies about `bytes_max` more bytes, or one larger frame. Returns the number of bytes
    /// verified, or `None` at the end of the file.
    pub(crate) fn step(
        &mut self,
        disk: &mut impl Disk,
        segment: &ClosedSegment,
        bytes_max: usize,
    ) -> Result<Option<u64>, WalError> {
        let mut chunk = disk.read_uncached(&segment.path, self.offset, bytes_max)?;
        if chunk.is_empty() {
            return self.check_successor(disk, segment).map(|()| None);
        }
        if self.end.is_none() && frame::read(&chunk, 0) == ParsedFrame::Truncated {
            chunk = disk.read_uncached(&segment.path, self.offset, frame::claimed_bytes(&chunk))?;
        }
        let start = self.offset;
        self.verify(&chunk)
            .map_err(|it| it.at(&segment.path, self.end.unwrap_or(self.offset)))?;
        Ok(Some(self.offset - start))
    }

    /// Advances past the complete frames in `chunk`, and past the zeros after the last frame.
    fn verify(&mut self, chunk: &Bytes) -> Result<(), Mismatch> {
        let (start, mut at) = (self.offset, 0);
        while self.end.is_none() && at < chunk.len() {
            match frame::read(chunk, at) {
                ParsedFrame::End => self.end = Some(self.offset),
                ParsedFrame::Frame { record, next } => {
                    let (body, checksum) = record::decode(chunk.slice(record), self.checksum)?;
                    // The checksum does not cover the type, and any data is valid metadata.
                    if matches!(body, RecordBody::Metadata(_)) != (self.frames == 1) {
                        return Err(Mismatch::new("metadata only in the header", "another type"));
                    }
                    self.checksum = Some(checksum);
                    self.frames += 1;
                    at = next;
                    self.offset = start + next as u64;
                }
                ParsedFrame::Truncated if at > 0 => return Ok(()),
                ParsedFrame::Truncated | ParsedFrame::Malformed(_) => {
                    return Err(Mismatch::new("a valid frame length", "an impossible one"));
                }
            }
        }
        if frame::content_end(&chunk[at..]) > 0 {
            return Err(Mismatch::new(
                "a frame (more data follows)",
                "a frame length of zero",
            ));
        }
        self.offset = start + chunk.len() as u64;
        Ok(())
    }

    /// Checks that the next segment continues this segment's CRC. Otherwise, this segment has lost
    /// its last frames.
    fn check_successor(
        &self,
        disk: &mut impl Disk,
        segment: &ClosedSegment,
    ) -> Result<(), WalError> {
        let Some(successor) = &segment.successor else {
            return Ok(());
        };
        let header = disk.read_uncached(successor, 0, HEADER_BYTES_MAX)?;
        match find_chain(&header, 0) {
            Some(chain) if chain.after == 0 && Some(chain.checksum) != self.checksum => {
                let mismatch = Mismatch::new("the frames that precede the next segment", "none");
                Err(mismatch.at(&segment.path, self.end.unwrap_or(self.offset)))
            }
            _ => Ok(()),
        }
    }
}
