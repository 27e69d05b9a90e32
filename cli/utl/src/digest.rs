//! The SHA-256 digest that `snapshot save` appends to a database.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use sha2::{Digest as _, Sha256};

use crate::failure::Failure;

/// The length of the SHA-256 digest at the end of a snapshot.
pub(crate) const DIGEST_BYTES: usize = 32;

/// The length of a database file is always a multiple of this size. If a snapshot file's length
/// leaves a remainder of 32 bytes, those last 32 bytes are its SHA-256 digest.
const SECTOR_BYTES: usize = 512;

/// The size of each read while computing the digest.
const DIGEST_CHUNK_BYTES: usize = 256 << 10;

pub(crate) fn has_digest(file_bytes: usize) -> bool {
    file_bytes % SECTOR_BYTES == DIGEST_BYTES
}

/// Verifies the SHA-256 digest of the first `database_bytes` of `file`. Uses `read` calls instead of
/// the memory map, so that hashing does not add to resident memory.
pub(crate) fn check_digest(
    file: &File,
    database_bytes: usize,
    expected: &[u8],
) -> Result<(), Failure> {
    let mut hasher = Sha256::new();
    let mut chunk = vec![0; DIGEST_CHUNK_BYTES];
    let mut offset = 0;
    while offset < database_bytes {
        let length = (database_bytes - offset).min(DIGEST_CHUNK_BYTES);
        let read = file.read_exact_at(&mut chunk[..length], offset as u64);
        read.map_err(Failure::general)?;
        hasher.update(&chunk[..length]);
        offset += length;
    }
    let found = hasher.finalize();
    if expected != &found[..] {
        return Err(Failure::general(format!(
            "expected sha256 {}, got {}",
            format_go_bytes(expected),
            format_go_bytes(&found)
        )));
    }
    Ok(())
}

/// Formats bytes as Go prints a byte slice, such as `[1 2 3]`.
fn format_go_bytes(bytes: &[u8]) -> String {
    let values: Vec<String> = bytes.iter().map(u8::to_string).collect();
    format!("[{}]", values.join(" "))
}
