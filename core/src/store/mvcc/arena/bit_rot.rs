//! Injects bit rot into the store's file-backed values, which are values that the store reads from
//! a file on demand. A real server memory-maps the file, so corrupting the file corrupts the values
//! too. The simulator does not memory-map its files, so it must corrupt the loaded values directly.

use bytes::Bytes;

use super::{Arena, allocated};
use crate::store::mvcc::backing_file::BackingFile;
use crate::store::mvcc::stored_record::{FileValue, value_len};

impl Arena {
    /// Simulates bit rot by flipping one bit in a value that is read from the file at `path`. See
    /// [`crate::store::mvcc::View::corrupt_file_backed_value`].
    pub(in crate::store::mvcc) fn corrupt_file_backed_value(
        &mut self,
        path: &str,
        mut random_below: impl FnMut(usize) -> usize,
    ) -> bool {
        let mut candidates = Vec::new();
        for (number, chunk) in self.chunks.iter().enumerate() {
            for (slot, file) in chunk.iter().flat_map(|it| &it.files).enumerate() {
                let file = file.clone().filter(|it| path.starts_with(&it.name));
                candidates.extend(file.map(|file| (number, slot, file)));
            }
        }
        if candidates.is_empty() {
            return false;
        }
        let (number, slot, file) = candidates.swap_remove(random_below(candidates.len()));
        let chunk = allocated(self.chunks[number].as_mut());
        let stored = &chunk.bytes()[chunk.range(slot)];
        let (offset, len) = (FileValue::new(stored, &file).offset, value_len(stored));
        let mut bytes = file.content.bytes()[..offset + len].to_vec();
        let bit = random_below(8 * len);
        bytes[offset + bit / 8] ^= 1 << (bit % 8);
        let copy = BackingFile::new(&file.name, Bytes::from(bytes).into(), file.obsolete_at);
        chunk.files[slot] = Some(copy);
        true
    }
}
