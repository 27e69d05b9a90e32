//! Finds the place at which valid records continue after damage.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::walpb;

use super::frame::{self, ParsedFrame};
use super::record;

/// A place at which valid records continue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Chain {
    /// The offset of the frame whose stored CRC validates the record that follows it.
    pub(super) after: usize,
    /// The offset of that next record, and the running CRC before it.
    pub(super) start: usize,
    pub(super) checksum: u32,
}

/// Searches from offset `from` for a frame whose stored CRC validates the next record. The frame's
/// own data can be damaged.
pub(super) fn find_chain(bytes: &Bytes, from: usize) -> Option<Chain> {
    let frame_at = |offset| match frame::read(bytes, offset) {
        ParsedFrame::Frame { record, next } => Some((bytes.slice(record), next)),
        _ => None,
    };
    (from..frame::content_end(bytes))
        .step_by(frame::LENGTH_BYTES)
        .find_map(|after| {
            let (first, start) = frame_at(after)?;
            let checksum = walpb::Record::decode(first).ok()?.crc;
            record::decode(frame_at(start)?.0, Some(checksum)).ok()?;
            Some(Chain {
                after,
                start,
                checksum,
            })
        })
}
