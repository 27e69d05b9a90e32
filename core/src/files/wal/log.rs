//! A sparse in-memory map from Raft log index to WAL position. The WAL writer and WAL recovery
//! update the map, and reads use it to locate entries. This module performs no I/O.
//!
//! The map is a gapless sequence of spans. A span is a run of consecutive entries that have the
//! same term and are in the same segment. Records of other types can lie between those entries.
//!
//! This module also defines how later WAL records supersede earlier ones:
//!
//! - As in Raft, appending an entry at an existing log index truncates the log from there.
//! - A snapshot record resets the log if the snapshot is ahead of the log or conflicts with it.

use crate::primitives::sizes::Size;
use crate::primitives::types::{Index, Term};

/// The size in bytes at which a [`Span`] stops growing. A span is a run of consecutive entries, and
/// only the WAL position of its first entry is stored. A read starts at that position, so this
/// limit bounds how much the read decodes before it reaches the requested entry.
const SPAN_BYTES_MAX: Size = Size::new("log span bytes", 64 * 1024);

/// The position of a frame (one length-prefixed record) in the WAL. The position includes the
/// running CRC, so that decoding can start at that frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The sequence number of the segment.
    pub(crate) sequence: u64,
    /// The frame's byte offset in the segment.
    pub(crate) offset: u64,
    /// The running CRC before the frame.
    pub(super) checksum: u32,
}

/// Consecutive entries of one term in one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    /// The index of the first entry.
    pub(super) first: Index,
    /// The index of the span's last entry that is still part of the Raft log. On disk, this entry
    /// can be followed by stale entries, which a later append has replaced.
    pub(super) last: Index,
    /// The term of every entry in the span.
    pub(super) term: Term,
    /// The position of the first entry's frame.
    pub(crate) position: Position,
}

/// Maps Raft log indexes to their terms and WAL positions.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryIndex {
    /// The runs of consecutive entries that make up the log, sorted by Raft index and without gaps.
    spans: Vec<Span>,
    /// The index and term of the entry that precedes the first entry in `spans`, if known. Both
    /// values come from a snapshot record or from the last purged entry.
    base: Option<Base>,
}

/// The index and term of the entry just before the first entry in the log.
#[derive(Clone, Copy, Debug)]
struct Base {
    index: Index,
    term: Term,
    /// Whether the next entry may have a higher index than `index + 1`. After a purge, the first
    /// remaining segment can start with an old snapshot record, while the entries that directly
    /// followed that snapshot are gone.
    allows_gap: bool,
}

/// The reason why an entry cannot be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Misplaced {
    /// The new entry would leave a gap in the log. The field is the last index before the gap.
    Gap(Index),
    /// The new entry has a lower term than the previous entry. The field is the previous entry's
    /// term.
    TermGoesBack(Term),
}

impl EntryIndex {
    /// Returns the first and last index, or `None` if there are no entries.
    pub(crate) fn range(&self) -> Option<(Index, Index)> {
        Some((self.spans.first()?.first, self.spans.last()?.last))
    }

    /// Returns the index of the last entry. If the log is empty, returns the index just before the
    /// start of the log, or 0 if that index is unknown.
    pub(crate) fn last(&self) -> Index {
        self.spans
            .last()
            .map(|span| span.last)
            .or(self.base.map(|base| base.index))
            .unwrap_or_default()
    }

    /// Returns the term of the entry at `index`, if the log contains it.
    pub(super) fn term(&self, index: Index) -> Option<Term> {
        self.spans_from(index).first().map(|span| span.term)
    }

    /// Splits the log up to index `last` into groups of consecutive entries with the same term, and
    /// returns each group's first index and term. Returns an empty list if the log does not contain
    /// `last`.
    pub(super) fn terms_up_to(&self, last: Index) -> Vec<(Index, Term)> {
        let mut terms: Vec<(Index, Term)> = Vec::new();
        if self.term(last).is_some() {
            for span in self.spans.iter().take_while(|span| span.first <= last) {
                if terms.last().is_none_or(|&(_, term)| term != span.term) {
                    terms.push((span.first, span.term));
                }
            }
        }
        terms
    }

    /// Returns the [`Span`] that contains `index`, and all later spans. A span is a sequence of
    /// consecutive entries. The result is empty if the log does not contain `index`.
    pub(crate) fn spans_from(&self, index: Index) -> &[Span] {
        match self.count_leading(|span| span.last < index) {
            at if self.spans.get(at).is_some_and(|span| span.first <= index) => &self.spans[at..],
            _ => &[],
        }
    }

    /// Adds an entry. If the log already has an entry at `index`, that entry and all later entries
    /// are removed first.
    pub(super) fn add_entry(
        &mut self,
        index: Index,
        term: Term,
        position: Position,
    ) -> Result<(), Misplaced> {
        let last = self.last();
        if self.spans.is_empty()
            && let Some(base) = self.base
        {
            if index <= base.index {
                return Ok(()); // The log starts after this entry.
            }
            if !base.allows_gap && index > base.index.next() {
                return Err(Misplaced::Gap(base.index));
            }
        } else if !self.spans.is_empty() && index > last.next() {
            return Err(Misplaced::Gap(last));
        }
        if let Some(before) = self.term_before(index).filter(|&before| before > term) {
            return Err(Misplaced::TermGoesBack(before));
        }
        let follows = index == last.next();
        self.truncate_from(index);
        match self.spans.last_mut() {
            // If the new entry is appended at the end of the log (`follows`), it can extend the
            // last span. An entry that overwrites older entries must start a new span instead,
            // because the overwritten entries remain on disk between the last span and the new
            // entry.
            Some(span) if follows && span.can_extend(term, position) => span.last = index,
            _ => self.spans.push(Span {
                first: index,
                last: index,
                term,
                position,
            }),
        }
        Ok(())
    }

    /// Whether a snapshot at `index` and `term` discards all entries, because it is ahead of the
    /// log or conflicts with the entry at `index`.
    pub(super) fn is_reset_by(&self, index: Index, term: Term) -> bool {
        match (self.range(), self.base) {
            // The entry at `index` was purged or skipped, but terms never decrease within a log.
            (Some((first, _)), _) if index < first => self.term(first) < Some(term),
            (Some(_), _) => self.term(index) != Some(term),
            (None, Some(base)) => index > base.index,
            (None, None) => true,
        }
    }

    /// Discards all entries and restarts the log after the snapshot at `index` and `term`.
    pub(super) fn reset(&mut self, index: Index, term: Term) {
        let allows_gap = match self.base {
            // A further snapshot record does not show whether segments were purged.
            Some(base) => base.allows_gap,
            // A complete WAL starts with a snapshot record at index 0. If its first record is a
            // later snapshot, older segments were purged.
            None => self.spans.is_empty() && index > Index(0),
        };
        self.base = Some(Base {
            index,
            term,
            allows_gap,
        });
        self.spans.clear();
    }

    /// Sets the start of an empty log: the first entry that is added must directly follow `index`.
    pub(super) fn begin_after(&mut self, index: Index, term: Term) {
        assert!(self.spans.is_empty(), "the log must be empty");
        self.base = Some(Base {
            index,
            term,
            allows_gap: false,
        });
    }

    /// Forgets the entries that are stored in segments whose sequence number is below `sequence`.
    pub(super) fn purge_before(&mut self, sequence: u64) {
        let keep_from = self
            .spans
            .partition_point(|span| span.position.sequence < sequence);
        if let Some(purged) = self.spans.drain(..keep_from).next_back() {
            self.base = Some(Base {
                index: purged.last,
                term: purged.term,
                allows_gap: false,
            });
        }
    }

    /// Returns the term of the entry at `index - 1`. The term is known if that entry is in the log
    /// or immediately precedes the log's first entry (`base`). Otherwise returns `None`.
    fn term_before(&self, index: Index) -> Option<Term> {
        let before = Index(index.0 - 1);
        self.term(before).or(self
            .base
            .filter(|base| base.index == before)
            .map(|base| base.term))
    }

    /// Returns the number of spans at the start of the log that satisfy `predicate`, like
    /// `partition_point`. A span is a run of consecutive entries that have the same term and are in
    /// the same WAL segment.
    ///
    /// As a fast path, the last two spans are checked before the binary search. Lookups at the end
    /// of the log are frequent: every append makes three.
    fn count_leading(&self, predicate: impl Fn(&Span) -> bool) -> usize {
        match &self.spans[..] {
            [.., before, last] if predicate(before) => {
                self.spans.len() - usize::from(!predicate(last))
            }
            spans => spans.partition_point(predicate),
        }
    }

    fn truncate_from(&mut self, index: Index) {
        let keep = self.count_leading(|span| span.first < index);
        self.spans.truncate(keep);
        if let Some(span) = self.spans.last_mut() {
            span.last = span.last.min(Index(index.0 - 1));
        }
    }

    /// Iterates over the index and term of the first and last entry of each span.
    pub(crate) fn span_ends(&self) -> impl Iterator<Item = (Index, Term)> {
        self.spans
            .iter()
            .flat_map(|it| [(it.first, it.term), (it.last, it.term)])
    }

    /// `is_written` tells whether a position lies within the data of an open segment.
    pub(super) fn check(&self, is_written: impl Fn(Position) -> bool) {
        for span in &self.spans {
            assert!(span.first <= span.last, "span_is_not_empty");
            assert!(is_written(span.position), "span_is_in_an_open_segment");
        }
        let start = |it: &Span| (it.position.sequence, it.position.offset);
        for (before, after) in self.spans.iter().zip(self.spans.iter().skip(1)) {
            assert_eq!(before.last.next(), after.first, "spans_are_contiguous");
            assert!(before.term <= after.term, "span_terms_ascend");
            assert!(start(before) < start(after), "span_positions_ascend");
        }
    }
}

impl Span {
    fn can_extend(&self, term: Term, position: Position) -> bool {
        self.term == term
            && self.position.sequence == position.sequence
            && position.offset - self.position.offset < SPAN_BYTES_MAX.get() as u64
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn at(offset: u64) -> Position {
        Position {
            sequence: offset / 1_000_000,
            offset: offset % 1_000_000,
            checksum: 0,
        }
    }

    /// Returns the `EntryIndex` for a new WAL. A new WAL starts with a snapshot record at Raft
    /// index 0.
    fn new_index() -> EntryIndex {
        let mut log = EntryIndex::default();
        apply_snapshot(&mut log, 0, 0);
        log
    }

    fn apply_snapshot(log: &mut EntryIndex, index: u64, term: u64) {
        if log.is_reset_by(Index(index), Term(term)) {
            log.reset(Index(index), Term(term));
        }
    }

    #[test]
    fn gap_and_decreasing_term_are_rejected() {
        let mut log = new_index();
        let mut add = |index, term, offset| log.add_entry(Index(index), Term(term), at(offset));
        assert_eq!(add(2, 1, 0), Err(Misplaced::Gap(Index(0))));
        add(1, 3, 0).unwrap();
        assert_eq!(add(3, 3, 8), Err(Misplaced::Gap(Index(1))));
        assert_eq!(add(2, 2, 8), Err(Misplaced::TermGoesBack(Term(3))));
        add(1, 2, 8).unwrap();
        assert_eq!(log.range(), Some((Index(1), Index(1))));
    }

    #[test]
    fn snapshot_ahead_of_or_conflicting_with_the_log_resets_it() {
        let mut log = new_index();
        for index in 1..=9 {
            log.add_entry(Index(index), Term(1), at(index * 8)).unwrap();
        }
        apply_snapshot(&mut log, 5, 1);
        assert_eq!(log.range(), Some((Index(1), Index(9))));
        apply_snapshot(&mut log, 8, 2);
        assert_eq!((log.range(), log.last()), (None, Index(8)));
        log.add_entry(Index(9), Term(2), at(100)).unwrap();
        apply_snapshot(&mut log, 20, 2);
        assert_eq!((log.range(), log.last()), (None, Index(20)));
        assert_eq!(
            log.add_entry(Index(22), Term(2), at(200)),
            Err(Misplaced::Gap(Index(20)))
        );
        log.add_entry(Index(21), Term(2), at(200)).unwrap();
    }

    #[test]
    fn purged_log_may_start_at_any_index() {
        let mut log = EntryIndex::default();
        apply_snapshot(&mut log, 5, 1);
        assert_eq!(log.last(), Index(5));
        log.add_entry(Index(9), Term(1), at(0)).unwrap();
        assert_eq!(log.range(), Some((Index(9), Index(9))));
    }

    proptest! {
        /// Compares `EntryIndex` with a reference model, which maps each Raft index to (term,
        /// offset). In the model, writing an entry first removes all entries at or after its index.
        #[test]
        fn the_latest_version_of_each_index_is_found(
            writes in proptest::collection::vec((0..12_u64, 0..3_u64, 8..90_000_u64), 1..80),
        ) {
            let mut log = new_index();
            let mut frames: Vec<(u64, u64, u64)> = Vec::new(); // offset, index, term
            let mut model: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
            let (mut offset, mut term) = (0, 1);
            for (back, terms, bytes) in writes {
                let last = model.keys().next_back().copied().unwrap_or(0);
                let index = (last + 1).saturating_sub(back).max(1);
                term += u64::from(terms == 0);
                log.add_entry(Index(index), Term(term), at(offset)).unwrap();
                frames.push((offset, index, term));
                model.split_off(&index);
                model.insert(index, (term, offset));
                offset += bytes / 8 * 8;
            }
            prop_assert_eq!(log.last().0, *model.keys().next_back().unwrap());
            for (&index, &(term, offset)) in &model {
                prop_assert_eq!(log.term(Index(index)), Some(Term(term)));
                let span = log.spans_from(Index(index))[0];
                // An overwritten entry stays in the WAL, so several frames can have the same index.
                // A forward scan from the start of the span must reach the current frame first.
                let start = span.position.sequence * 1_000_000 + span.position.offset;
                let found = frames.iter().find(|frame| frame.0 >= start && frame.1 == index).unwrap();
                prop_assert_eq!(found, &(offset, index, term));
            }
        }
    }
}
