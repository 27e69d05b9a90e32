//! Length-prefixed framing of records in a WAL segment.
//!
//! This module owns the frame layout and the heuristics that recognize a torn write. It treats
//! records as opaque. A frame consists of:
//!
//! - The *length word*, a little-endian `u64`. Its low 56 bits are the record's length. Its top
//!   byte is `0x80` plus the number of padding bytes, or 0 if there is no padding.
//! - The record.
//! - Zero padding up to a multiple of 8 bytes.
//!
//! Frames are 8-byte aligned, so a length word never spans a sector boundary. Segments start out
//! zero-filled, so a length word of zero marks the end of the data.

use std::ops::Range;

/// The size of the length word that starts each frame. Frames are also aligned to this size.
pub(crate) const LENGTH_BYTES: usize = 8;

/// The unit of atomic disk writes: a power loss keeps or drops whole sectors.
const SECTOR_BYTES: usize = 512;

/// A block of zeros, for checking or clearing the unused part of a segment after its last frame.
pub(super) static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// The bits of a frame's 8-byte prefix (the length word) that hold the record's length.
const RECORD_LENGTH_MASK: u64 = (1 << 56) - 1;

/// Returns the number of zero bytes that pad a record to the frame alignment.
pub(super) fn padding(record_bytes: usize) -> usize {
    record_bytes.wrapping_neg() % LENGTH_BYTES
}

/// Returns the 8-byte prefix of the frame for a record of `record_bytes` bytes. The prefix encodes
/// both the record's length and the amount of padding.
pub(super) fn length_word(record_bytes: usize) -> u64 {
    let padding = padding(record_bytes) as u64;
    let flags = if padding == 0 { 0 } else { 0x80 | padding };
    record_bytes as u64 | flags << 56
}

/// The result of parsing a frame at some offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ParsedFrame {
    /// The end of the data: either the frame's 8-byte length prefix is zero, or the file ends.
    End,
    /// A frame that is entirely inside the file.
    Frame {
        /// The byte range of the record, without padding.
        record: Range<usize>,
        /// The offset of the next frame.
        next: usize,
    },
    /// The frame extends past the end of the file.
    Truncated,
    /// The frame's 8-byte length prefix, which this variant holds, is invalid. The prefix encodes
    /// either a record length of zero, or the wrong amount of padding for the record's length.
    Malformed(u64),
}

/// Parses the frame at `offset`. The length word is untrusted, and is checked against the file
/// size.
pub(super) fn read(bytes: &[u8], offset: usize) -> ParsedFrame {
    let Some(rest) = bytes.get(offset..).filter(|rest| !rest.is_empty()) else {
        return ParsedFrame::End;
    };
    let Some(word) = rest.first_chunk::<LENGTH_BYTES>() else {
        return ParsedFrame::Truncated;
    };
    let word = u64::from_le_bytes(*word);
    if word == 0 {
        return ParsedFrame::End;
    }
    let record_bytes = word & RECORD_LENGTH_MASK;
    if record_bytes > (rest.len() - LENGTH_BYTES) as u64 {
        return ParsedFrame::Truncated;
    }
    let record_bytes = record_bytes as usize;
    if word != length_word(record_bytes) || record_bytes == 0 {
        return ParsedFrame::Malformed(word);
    }
    let start = offset + LENGTH_BYTES;
    let next = start + record_bytes + padding(record_bytes);
    if next > bytes.len() {
        return ParsedFrame::Truncated;
    }
    ParsedFrame::Frame {
        record: start..start + record_bytes,
        next,
    }
}

/// Returns the size of the frame that starts `bytes`, according to its untrusted length word.
pub(super) fn claimed_bytes(bytes: &[u8]) -> usize {
    let word = bytes.first_chunk().map_or(0, |it| u64::from_le_bytes(*it));
    let record_bytes = (word & RECORD_LENGTH_MASK) as usize;
    LENGTH_BYTES + record_bytes + padding(record_bytes)
}

/// Splits `body` at disk sector boundaries, and returns whether any piece consists only of zeros.
/// Such a piece suggests that its sector never reached the disk. `body` is the byte range of a
/// frame's record and padding.
pub(super) fn has_zero_sector(bytes: &[u8], body: Range<usize>) -> bool {
    let mut start = body.start;
    while start < body.end {
        let sector_end = (start / SECTOR_BYTES + 1) * SECTOR_BYTES;
        let end = sector_end.min(body.end);
        if bytes[start..end].iter().all(|&byte| byte == 0) {
            return true;
        }
        start = end;
    }
    false
}

/// Returns whether the record that ends at offset `end` looks like an interrupted write. That is
/// the case if the record's last byte and all later bytes are zero. A complete record almost never
/// ends in a zero byte, so this test distinguishes an interrupted write from later corruption of a
/// complete record.
pub(super) fn is_truncated_before(bytes: &[u8], end: usize) -> bool {
    content_end(bytes) < end
}

/// Returns the offset just past the last nonzero byte.
pub(super) fn content_end(bytes: &[u8]) -> usize {
    bytes
        .iter()
        .rposition(|&byte| byte != 0)
        .map_or(0, |last| last + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::hex;

    #[test]
    fn length_words_match_etcd() {
        // Each pair holds a record's size and the 8-byte length prefix that etcd wrote for that
        // record in a WAL segment.
        for (record_bytes, word) in [
            (4, "0400000000000084"),
            (32, "2000000000000000"),
            (14, "0e00000000000082"),
            (114, "7200000000000086"),
            (16, "1000000000000000"),
            (43, "2b00000000000085"),
        ] {
            assert_eq!(hex(&length_word(record_bytes).to_le_bytes()), word);
        }
    }

    #[test]
    fn length_past_the_end_of_the_file_is_truncated() {
        for length in [9_u64, 1 << 20, RECORD_LENGTH_MASK, RECORD_LENGTH_MASK - 7] {
            let mut bytes = length.to_le_bytes().to_vec();
            bytes.extend([1; 8]);
            assert_eq!(read(&bytes, 0), ParsedFrame::Truncated, "{length}");
        }
        assert_eq!(read(&[1, 2, 3], 0), ParsedFrame::Truncated);
    }

    #[test]
    fn zero_length_or_end_of_file_ends_the_segment() {
        assert_eq!(read(&[0; 16], 8), ParsedFrame::End);
        assert_eq!(read(&[1; 16], 16), ParsedFrame::End);
        assert_eq!(read(&[1; 16], usize::MAX), ParsedFrame::End);
    }

    #[test]
    fn inconsistent_padding_is_malformed() {
        let mut bytes = [1; 32];
        for word in [8 | 0x81 << 56, 6 | 0x83 << 56, 6, 8 | 1 << 56, 0x80 << 56] {
            bytes[..8].copy_from_slice(&u64::to_le_bytes(word));
            assert_eq!(read(&bytes, 0), ParsedFrame::Malformed(word));
        }
    }

    #[test]
    fn a_zero_sector_is_found_in_every_part_of_a_body() {
        let mut bytes = vec![7; 3 * SECTOR_BYTES];
        assert!(!has_zero_sector(&bytes, 8..1400));
        bytes[8..SECTOR_BYTES].fill(0);
        assert!(has_zero_sector(&bytes, 8..1400));
        assert!(!has_zero_sector(&bytes, SECTOR_BYTES..1400));
        bytes[2 * SECTOR_BYTES..1400].fill(0);
        assert!(has_zero_sector(&bytes, SECTOR_BYTES..1400));
        assert!(!has_zero_sector(&bytes, SECTOR_BYTES..1401));
    }
}
