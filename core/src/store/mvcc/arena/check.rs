//! Invariant checks for the arena's chunks and free list.

use super::chunk::{Chunk, Data, Header};
use super::{Arena, Location};
use crate::primitives::types::Index;

impl Arena {
    /// Checks an arena that must hold exactly `rows` rows.
    pub(in crate::store::mvcc) fn check(&self, rows: usize) {
        let mut free = self.free_numbers.clone();
        free.sort_unstable();
        let vacant = (0..self.chunks.len()).filter(|it| self.chunks[*it].is_none());
        assert!(vacant.eq(free), "free_list_holds_the_freed_chunks");
        let mut listed = self.thinned.iter().chain(self.filling.iter().flatten());
        assert!(
            listed.all(|it| self.chunks[*it].is_some()),
            "listed_chunk_is_allocated"
        );
        let allocated: usize = self.chunks.iter().flatten().map(|it| it.rows).sum();
        assert_eq!(allocated, rows, "allocated_rows_are_in_the_history");
        for (number, chunk) in self.chunks.iter().enumerate() {
            if let Some(chunk) = chunk {
                self.check_chunk(number, chunk);
            }
        }
        self.check_queues();
    }

    fn check_chunk(&self, number: usize, chunk: &Chunk) {
        let is_filling = matches!(chunk.data, Data::Filling(_));
        assert_eq!(
            is_filling,
            self.filling.contains(&Some(number)),
            "unfrozen_chunk_has_a_lane"
        );
        assert!(is_filling || chunk.rows > 0, "empty_chunk_is_freed");
        let headers = &chunk.headers;
        let rows = headers.iter().filter(|it| !it.is_removed()).count();
        assert_eq!(chunk.rows, rows, "chunk_rows_are_counted");
        assert!(
            headers.is_sorted_by_key(Header::offset),
            "records_do_not_overlap"
        );
        let newest = headers
            .iter()
            .map(|it| chunk.main_base + i64::from(it.main))
            .max();
        assert_eq!(Some(chunk.main_max), newest, "chunk_knows_its_newest_row");
        for (header, _) in headers.iter().zip(&chunk.files).filter(|it| it.1.is_some()) {
            assert!(!header.is_removed(), "removed_row_releases_its_file");
            assert!(
                self.has_out_of_line_values,
                "file_backed_values_are_announced"
            );
        }
        if !is_filling {
            // The recorded usage still includes the rows that were removed since the last rewrite.
            let fresh = chunk.count_values();
            let is_covered = fresh
                .counts()
                .all(|(tier, class, bytes)| bytes <= chunk.usage.get(tier, class));
            assert!(
                fresh == chunk.usage || is_covered && rows < headers.len(),
                "chunk_usage_follows_from_its_values"
            );
        }
    }

    pub(in crate::store::mvcc) fn check_location(&self, row: Location) {
        let header = self.header(row);
        assert!(!header.is_removed(), "referenced_row_is_allocated");
        assert_eq!(
            header.is_tombstone(),
            row.is_tombstone(),
            "location_has_its_tombstone_flag"
        );
    }

    /// Returns whether a row refers to a file that the checkpoint at `index` makes obsolete.
    pub(in crate::store::mvcc) fn uses_file_obsolete_at(&self, index: Index) -> bool {
        let files = self.chunks.iter().flatten().flat_map(|it| &it.files);
        files.flatten().any(|it| it.obsolete_at <= index)
    }

    /// Returns whether a chunk that the checkpoint at `index` covers has evictable values.
    pub(in crate::store::mvcc) fn caches_values_up_to(&self, index: Index) -> bool {
        let mut chunks = self.chunks.iter().flatten();
        chunks.any(|it| it.entries.1 <= index && it.count_values().cached_bytes() > 0)
    }
}
