//! A whole-file CRC-32 checksum that detects silent disk corruption in a bbolt file.
//!
//! bbolt checksums only its two meta pages, so a bit flip anywhere else would be served as data.
//! Quorate therefore computes one checksum over all other pages. A copy of this checksum is stored
//! in each meta page, after bbolt's own fields.
//!
//! If bbolt later modifies the file, bbolt's first write transaction erases one copy and advances
//! the transaction ID. Quorate recognizes such a file and skips verification.

use super::read::Database;
use super::{META_BYTES, Meta, PAGE_HEADER_BYTES, PAGE_SIZE, TXID};
use crate::checkpoint::DatabaseError;

const CHECKSUM_BYTES: usize = 16;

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
}

impl Database {
    /// Verifies the whole-file checksum, which Quorate adds to each bbolt file that it writes.
    /// Skips the check if the file has no checksum. Also skips it if the bbolt library has modified
    /// the file since Quorate wrote it, because bbolt does not update the checksum.
    pub fn verify_checksum(&self) -> Result<(), DatabaseError> {
        self.verify_checksum_with_progress(|_| {})
    }

    /// Like [`Self::verify_checksum`], but calls `on_read` with the size of each chunk that it
    /// reads.
    pub fn verify_checksum_with_progress(
        &self,
        mut on_read: impl FnMut(usize),
    ) -> Result<(), DatabaseError> {
        if self.meta.txid > TXID || self.meta.page_size as usize != PAGE_SIZE {
            return Ok(());
        }
        let stored = [0, 1].map(|page| {
            let at = page * PAGE_SIZE + PAGE_HEADER_BYTES + META_BYTES;
            self.bytes.get(at..at + CHECKSUM_BYTES).unwrap_or_default()
        });
        if stored
            .iter()
            .all(|checksum| checksum.iter().all(|byte| *byte == 0))
        {
            return Ok(());
        }
        for (page, txid) in [(0, TXID), (1, TXID - 1)] {
            let at = page * PAGE_SIZE + PAGE_HEADER_BYTES;
            let meta = self.bytes.get(at..at + META_BYTES).unwrap_or_default();
            let is_intact = Meta::decode(meta).is_ok_and(|meta| meta.txid == txid);
            if !is_intact {
                return Err(corruption_error(
                    page as u64,
                    "a meta page was modified after the file was written",
                ));
            }
        }
        let length = usize::try_from(self.length()).expect("the file fits in the address space");
        let mut sum = crc32fast::Hasher::new();
        for chunk in self.bytes[2 * PAGE_SIZE..length].chunks(CHUNK_BYTES) {
            sum.update(chunk);
            on_read(chunk.len());
        }
        let sum = sum.finalize();
        let expected = FileChecksum { sum }.encode();
        if stored.iter().any(|checksum| *checksum != expected) {
            return Err(corruption_error(
                0,
                "checksum mismatch: the data pages were modified after the file was written",
            ));
        }
        Ok(())
    }
}

fn corruption_error(page: u64, problem: &str) -> DatabaseError {
    DatabaseError::Damaged {
        page,
        offset: page * PAGE_SIZE as u64,
        bucket: String::new(),
        problem: problem.to_owned(),
    }
}

/// Returns a copy of `file` in which Quorate's whole-file checksum is zeroed in both meta pages,
/// which gives the file that bbolt would have written.
#[cfg(test)]
pub(in crate::checkpoint) fn without_checksum(file: &[u8]) -> Vec<u8> {
    let mut file = file.to_vec();
    for page in [0, PAGE_SIZE] {
        let checksum = &mut file[page + PAGE_HEADER_BYTES + META_BYTES..][..CHECKSUM_BYTES];
        assert_eq!(checksum[..8], MAGIC, "the writer always adds a checksum");
        checksum.fill(0);
    }
    file
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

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
