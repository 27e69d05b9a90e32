//! For simulations, whose files are no maps: what a change on the disk does to a value that is borrowed from it.

use std::sync::Arc;

use super::Arena;
use crate::mvcc::compression::Base;

impl Arena {
    /// See [`crate::mvcc::View::rot_borrowed`].
    pub(in crate::mvcc) fn rot_borrowed(
        &mut self,
        path: &str,
        mut draw_below: impl FnMut(usize) -> usize,
    ) -> bool {
        let chunks = self.chunks.iter_mut().flatten();
        let bases = chunks.flat_map(|chunk| chunk.bases.iter_mut().flatten());
        let is_from_there =
            |base: &&mut Arc<Base>| base.source().is_some_and(|it| path.starts_with(&it.name));
        let mut borrowed: Vec<_> = bases.filter(is_from_there).collect();
        if borrowed.is_empty() {
            return false;
        }
        let base = borrowed.swap_remove(draw_below(borrowed.len()));
        let Base::Borrowed { value, source } = &**base else {
            unreachable!("it has a source")
        };
        let (mut value, source) = (value.to_vec(), Arc::clone(source));
        let bit = draw_below(8 * value.len());
        value[bit / 8] ^= 1 << (bit % 8);
        let value = value.into();
        *base = Arc::new(Base::Borrowed { value, source });
        true
    }
}
