//! An injected bug for the simulator: the WAL's tail is durably erased before it is rewritten.

use super::log::EntryIndex;
use super::segment::Segment;
use crate::disk::{DiskError, DiskFile};
use crate::museum::{Bug, strikes};
use crate::types::Index;

impl<F: DiskFile> Segment<F> {
    /// If the bug is enabled, zeroes and syncs the last span on disk, then rewrites it without
    /// syncing.
    pub(super) fn rewrite_tail(&mut self, log: &EntryIndex) -> Result<(), DiskError> {
        let first = log.range().map_or(Index(0), |(first, _)| first);
        let is_written = |position: &&super::log::Span| {
            let position = position.position;
            position.sequence == self.sequence && position.offset < self.length
        };
        let last = log.spans_from(first).iter().rfind(is_written);
        let Some(offset) = last.map(|span| span.position.offset) else {
            return Ok(());
        };
        if strikes(Bug::SuffixDeletedFirst) {
            let end = self
                .file
                .read()?
                .slice(offset as usize..self.length as usize);
            let end = end.to_vec();
            self.file.write_at(offset, &vec![0; end.len()])?;
            self.file.sync()?;
            self.file.write_at(offset, &end)?;
        }
        Ok(())
    }
}
