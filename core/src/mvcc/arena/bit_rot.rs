//! Injects bit rot into the store's file-backed values, which are values that the store reads from
//! a file on demand. A real server memory-maps the file, so corrupting the file corrupts the values
//! too. The simulator does not memory-map its files, so it must corrupt the loaded values directly.

use std::sync::Arc;

use super::Arena;
use crate::mvcc::codec::Base;

impl Arena {
    /// Simulates bit rot by flipping one bit in a value that is read from the file at `path`. See
    /// [`crate::mvcc::View::corrupt_file_backed_value`].
    pub(in crate::mvcc) fn corrupt_file_backed_value(
        &mut self,
        path: &str,
        mut random_below: impl FnMut(usize) -> usize,
    ) -> bool {
        let chunks = self.chunks.iter_mut().flatten();
        let bases = chunks.flat_map(|chunk| chunk.bases.iter_mut().flatten());
        let is_in_file =
            |base: &&mut Arc<Base>| base.source().is_some_and(|it| path.starts_with(&it.name));
        let mut candidates: Vec<_> = bases.filter(is_in_file).collect();
        if candidates.is_empty() {
            return false;
        }
        let base = candidates.swap_remove(random_below(candidates.len()));
        let Base::FileBacked { value, source } = &**base else {
            unreachable!("a value with a backing file is file-backed")
        };
        let (mut value, source) = (value.to_vec(), Arc::clone(source));
        let bit = random_below(8 * value.len());
        value[bit / 8] ^= 1 << (bit % 8);
        let value = value.into();
        *base = Arc::new(Base::FileBacked { value, source });
        true
    }
}
