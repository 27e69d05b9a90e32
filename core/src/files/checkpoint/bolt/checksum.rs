//! A whole-file CRC-32 checksum that detects silent disk corruption in a bbolt file.
//!
//! bbolt checksums only its two meta pages, so a bit flip anywhere else would be served as data.
//! Quorate therefore computes one checksum over all other pages. A copy of this checksum is stored
//! in each meta page, after bbolt's own fields.
//!
//! If bbolt later modifies the file, bbolt's first write transaction erases one copy and advances
//! the transaction ID. Quorate recognizes such a file and skips verification.

use std::ops::Range;

use bytes::Bytes;

use super::locate::BlockSums;
use super::read::{Database, current_meta};
use super::{META_BYTES, Meta, PAGE_HEADER_BYTES, PAGE_SIZE, TXID};
use crate::files::checkpoint::DatabaseError;

const CHECKSUM_BYTES: usize = 16;

/// The offset of the checksum record in a meta page.
const CHECKSUM_AT: usize = PAGE_HEADER_BYTES + META_BYTES;

/// The size of the two meta pages, which the checksum does not cover.
pub(crate) const HEADER_BYTES: usize = 2 * PAGE_SIZE;

/// The number of bytes checksummed between progress callbacks.
const CHUNK_BYTES: usize = 1 << 20;

const MAGIC: [u8; 8] = *b"quorate\x01";

/// The checksum record that is stored in each meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileChecksum {
    /// The CRC-32 of all pages except the two meta pages. It uses zlib's polynomial, so that common
    /// tools can compute it.
    pub(super) sum: u32,
}

impl FileChecksum {
    pub(super) fn encode(self) -> [u8; CHECKSUM_BYTES] {
        let mut bytes = [0; CHECKSUM_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&self.sum.to_le_bytes());
        let self_crc = crc32fast::hash(&bytes[..12]);
        bytes[12..].copy_from_slice(&self_crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let sum = u32::from_le_bytes(*bytes.get(MAGIC.len()..)?.first_chunk()?);
        Some(Self { sum }).filter(|it| it.encode() == bytes)
    }
}

impl Database {
    /// Verifies the whole-file checksum, which Quorate adds to each bbolt file that it writes.
    /// Skips the check if the file has no checksum. Also skips it if the bbolt library has modified
    /// the file since Quorate wrote it, because bbolt does not update the checksum.
    pub(crate) fn verify_checksum(&self) -> Result<(), DatabaseError> {
        self.verify_checksum_with_progress(|_| {})
    }

    /// Like [`Self::verify_checksum`], but calls `on_read` with the size of each chunk that it
    /// reads.
    pub(crate) fn verify_checksum_with_progress(
        &self,
        mut on_read: impl FnMut(usize),
    ) -> Result<(), DatabaseError> {
        let Some(mut verifier) = Verifier::new(&self.bytes)? else {
            return Ok(());
        };
        for chunk in self.bytes[HEADER_BYTES..].chunks(CHUNK_BYTES) {
            on_read(verifier.update(chunk));
        }
        verifier.finish()
    }

    /// Returns the whole-file checksum, if the file has one and a copy of it is intact.
    pub(crate) fn stored_sum(&self) -> Option<u32> {
        let is_ours = self.meta.txid <= TXID && self.meta.page_size as usize == PAGE_SIZE;
        let decode = |page| FileChecksum::decode(stored_checksum(&self.bytes, page));
        Some(decode(0).or(decode(1)).filter(|_| is_ours)?.sum)
    }

    /// Returns the byte ranges that no checksum confirms, ascending.
    pub(crate) fn unverified_ranges(&self) -> Vec<Range<usize>> {
        let Some(sum) = self.stored_sum() else {
            return std::iter::once(0..self.bytes.len()).collect();
        };
        let (data, mut sums) = (
            &self.bytes[HEADER_BYTES..self.length() as usize],
            BlockSums::new(),
        );
        sums.update(data);
        let blocks = sums.damaged_blocks(&self.bytes[CHECKSUM_AT + CHECKSUM_BYTES..], sum, data);
        let in_file = |it: Range<usize>| HEADER_BYTES + it.start..HEADER_BYTES + it.end;
        blocks.into_iter().map(in_file).collect()
    }
}

/// Verifies the whole-file checksum of a file that is read in parts.
#[derive(Debug)]
pub(crate) struct Verifier {
    header: Bytes,
    /// The number of bytes in use.
    length: u64,
    sums: BlockSums,
}

impl Verifier {
    /// Checks the meta pages at the start of `file`. Returns `None` if the file has no checksum.
    pub(crate) fn new(file: &Bytes) -> Result<Option<Self>, DatabaseError> {
        let meta = match current_meta(file) {
            Ok(meta) if meta.txid > TXID || meta.page_size as usize != PAGE_SIZE => {
                return Ok(None);
            }
            meta => meta?,
        };
        let header = file.slice(..HEADER_BYTES.min(file.len()));
        if [0, 1]
            .iter()
            .flat_map(|page| stored_checksum(&header, *page))
            .all(|byte| *byte == 0)
        {
            return Ok(None);
        }
        for (page, txid) in [(0, TXID), (1, TXID - 1)] {
            let at = page * PAGE_SIZE + PAGE_HEADER_BYTES;
            let meta = header.get(at..at + META_BYTES).unwrap_or_default();
            if !Meta::decode(meta).is_ok_and(|meta| meta.txid == txid) {
                let problem = "a meta page was modified after the file was written";
                return Err(corruption_error(at as u64, problem));
            }
        }
        Ok(Some(Self {
            header,
            length: meta.high_water.saturating_mul(PAGE_SIZE as u64),
            sums: BlockSums::new(),
        }))
    }

    /// Returns the offset of the bytes that [`Self::update`] expects next.
    pub(crate) fn offset(&self) -> u64 {
        HEADER_BYTES as u64 + self.sums.bytes()
    }

    /// Adds the next bytes of the file, and returns how many of them the checksum covers.
    pub(crate) fn update(&mut self, chunk: &[u8]) -> usize {
        let covered = self
            .length
            .saturating_sub(self.offset())
            .min(chunk.len() as u64) as usize;
        self.sums.update(&chunk[..covered]);
        covered
    }

    /// Checks the checksum, after the whole file has been added.
    pub(crate) fn finish(&self) -> Result<(), DatabaseError> {
        if self.offset() < self.length {
            let problem = format!("the file ends here, but had {} bytes", self.length);
            return Err(corruption_error(self.offset(), &problem));
        }
        let stored = [0, 1].map(|page| stored_checksum(&self.header, page));
        if let Some(page) = stored
            .iter()
            .position(|it| FileChecksum::decode(it).is_none())
        {
            let problem = "checksum mismatch: the stored checksum is damaged";
            return Err(corruption_error(
                (page * PAGE_SIZE + CHECKSUM_AT) as u64,
                problem,
            ));
        }
        let mut stored = stored.into_iter().filter_map(FileChecksum::decode);
        let Some(stored) = stored.find(|it| it.sum != self.sums.sum()) else {
            return Ok(());
        };
        let table = &self.header[CHECKSUM_AT + CHECKSUM_BYTES..];
        let (block, byte) = self.sums.locate(table, stored.sum);
        let in_file = |offset: u64| HEADER_BYTES as u64 + offset;
        let problem = format!(
            "checksum mismatch: data between offsets {} and {} was modified after the file was \
             written",
            in_file(block.start),
            in_file(block.end)
        );
        Err(corruption_error(
            in_file(byte.unwrap_or(block.start)),
            &problem,
        ))
    }
}

fn stored_checksum(header: &[u8], page: usize) -> &[u8] {
    let at = page * PAGE_SIZE + CHECKSUM_AT;
    header.get(at..at + CHECKSUM_BYTES).unwrap_or_default()
}

fn corruption_error(offset: u64, problem: &str) -> DatabaseError {
    DatabaseError::Damaged {
        page: offset / PAGE_SIZE as u64,
        offset,
        bucket: String::new(),
        problem: problem.to_owned(),
    }
}

/// Returns a copy of `file` in which Quorate's whole-file checksum is zeroed in both meta pages,
/// which gives the file that bbolt would have written.
#[cfg(test)]
pub(in crate::files::checkpoint) fn without_checksum(file: &[u8]) -> Vec<u8> {
    let mut file = file.to_vec();
    for page in [0, PAGE_SIZE] {
        let checksum = &mut file[page + CHECKSUM_AT..page + PAGE_SIZE];
        assert_eq!(checksum[..8], MAGIC, "the writer always adds a checksum");
        checksum.fill(0);
    }
    file
}

#[cfg(test)]
mod tests {
    use super::super::{MemoryFile, Writer};
    use super::*;

    fn sample_file() -> Vec<u8> {
        let mut writer = Writer::new(MemoryFile::default()).unwrap();
        writer.bucket(b"key").unwrap();
        for number in 0..300_u32 {
            writer.put(&number.to_be_bytes(), &[7; 40]).unwrap();
        }
        writer.finish().unwrap().0.0
    }

    fn is_accepted(bytes: &[u8]) -> bool {
        Database::open(Bytes::copy_from_slice(bytes))
            .is_ok_and(|file| file.verify_checksum().is_ok())
    }

    #[test]
    fn bit_flip_in_any_used_byte_is_detected() {
        let intact = sample_file();
        assert!(is_accepted(&intact));
        for byte in 0..intact.len() {
            let mut corrupted = intact.clone();
            corrupted[byte] ^= 1 << (byte % 8);
            let in_page = byte % PAGE_SIZE;
            let is_unused = byte < 2 * PAGE_SIZE
                && !(PAGE_HEADER_BYTES..PAGE_HEADER_BYTES + META_BYTES + CHECKSUM_BYTES)
                    .contains(&in_page);
            assert_eq!(is_accepted(&corrupted), is_unused, "byte {byte}");
        }
    }

    #[test]
    fn error_names_the_damaged_byte_or_its_block() {
        let mut writer = Writer::new(MemoryFile::default()).unwrap();
        writer.bucket(b"key").unwrap();
        for number in 0..50_u32 {
            writer.put(&number.to_be_bytes(), &[7; 100_001]).unwrap();
        }
        let large = writer.finish().unwrap().0.0;
        let offset_of = |file: Vec<u8>| match Database::open(file.into()).unwrap().verify_checksum()
        {
            Err(DatabaseError::Damaged { offset, .. }) => offset as usize,
            other => panic!("{other:?}"),
        };
        for intact in [sample_file(), large] {
            let last = intact.len() - 1;
            for (at, mask) in [
                (HEADER_BYTES, 1),
                (last / 2, 0xff),
                (last / 3 * 2, 0x80),
                (last, 3),
            ] {
                let mut damaged = intact.clone();
                damaged[at] ^= mask;
                assert_eq!(offset_of(damaged.clone()), at);
                // The first release wrote no table.
                damaged[CHECKSUM_AT + CHECKSUM_BYTES..PAGE_SIZE].fill(0);
                assert!(mask.count_ones() > 1 || offset_of(damaged) == at);
            }
            let mut damaged = intact.clone();
            damaged[last / 2..][..64].fill(0x55);
            assert!((last / 2).abs_diff(offset_of(damaged)) < 4 * PAGE_SIZE);
        }
    }

    #[test]
    fn zeroed_sector_is_detected() {
        let intact = sample_file();
        for sector in 0..intact.len() / 512 {
            let mut lost = intact.clone();
            lost[sector * 512..][..512].fill(0);
            assert!(!is_accepted(&lost) || lost == intact, "sector {sector}");
        }
    }

    #[test]
    fn file_modified_by_bbolt_skips_verification() {
        let mut modified = sample_file();
        let meta = Meta::decode(&modified[PAGE_HEADER_BYTES..]).unwrap();
        let next = Meta { txid: 3, ..meta };
        let page = &mut modified[PAGE_SIZE..2 * PAGE_SIZE];
        page.fill(0);
        page[PAGE_HEADER_BYTES..PAGE_HEADER_BYTES + META_BYTES].copy_from_slice(&next.encode());
        *modified.last_mut().unwrap() ^= 1;
        assert!(is_accepted(&modified));
    }

    #[test]
    fn file_without_checksum_skips_verification() {
        let mut foreign = without_checksum(&sample_file());
        *foreign.last_mut().unwrap() ^= 1;
        assert!(is_accepted(&foreign));
    }
}
