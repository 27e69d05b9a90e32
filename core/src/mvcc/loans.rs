//! Loans: a long value that does not compress gives up its memory for a place in a file that has the same bytes.
//!
//! The store knows no files. It says which values it has and takes a place for each, which it compares first: so a wrong
//! place costs memory, never an answer. As with packing, the lock is held only to take a chunk and to put it back.

use std::sync::Arc;

use bytes::Bytes;

use super::arena::dense::Dense;
use super::arena::repack::{Form, Outcome, Repacked};
use super::compression::Base;
use super::packed::Stored;
use super::record;
use super::source::Source;
use super::state::Shared;
use crate::types::Index;

/// Who knows where values lie.
pub(crate) trait Places {
    /// These entries of the log have put the values that are asked for next.
    fn expect(&mut self, first: Index, last: Index);

    /// Whether a value that is lent from this file should move.
    fn is_outdated(&self, source: &Arc<Source>) -> bool;

    /// The record of this revision.
    fn record(&self, revision: (i64, i64)) -> Option<(Bytes, &Arc<Source>)>;

    /// Bytes that are likely to be these.
    fn value(&mut self, value: &[u8]) -> Option<(Bytes, &Arc<Source>)>;
}

/// The loans of a store; see [`super::View::loans`].
#[derive(Debug)]
pub(crate) struct Loans {
    pub(super) shared: Arc<Shared>,
    /// Shorter values stay in memory.
    pub(crate) value_bytes_min: usize,
}

impl Loans {
    /// Bytes in memory that no place was looked for yet.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.shared.read().arena.waiting_bytes()
    }

    /// Finds places for the oldest of them, if no entry after `until` has put them; whether there were such.
    pub(crate) fn lend_waiting(&self, until: Index, places: &mut impl Places) -> bool {
        let next = self.shared.write_at_leisure().arena.next_waiting(until);
        next.inspect(|dense| self.lend(dense, places)).is_some()
    }

    /// One step of a walk over all other values up to this entry, which begins at 0: those get a place that have none, or an
    /// outdated one. Returns where to go on.
    pub(crate) fn walk(
        &self,
        from: usize,
        until: Index,
        places: &mut impl Places,
    ) -> Option<usize> {
        let step = self.shared.write_at_leisure().arena.walk_dense(from, until);
        let (dense, next) = step?;
        dense.inspect(|dense| self.lend(dense, places));
        Some(next)
    }

    fn lend(&self, dense: &Dense, places: &mut impl Places) {
        places.expect(dense.entries.0, dense.entries.1);
        let outcome = Outcome {
            repacked: self.with_places(dense, places),
            dense_bytes: 0,
        };
        if outcome.repacked.is_some() {
            let mut state = self.shared.write_at_leisure();
            state.arena.repack(&dense.chunk, outcome);
        }
    }

    /// The records of a chunk; `None` if no value has got a place.
    fn with_places(&self, dense: &Dense, places: &mut impl Places) -> Option<Repacked> {
        let mut repacked = Repacked::default();
        let mut has_changed = false;
        for ((record, form), revision) in dense.chunk.records().zip(&dense.revisions) {
            let start = repacked.bytes.len();
            let (placed, base) = match form {
                Form::Removed => {
                    repacked.note(start, None)?;
                    continue;
                }
                Form::Plain(_) => (self.place(record, *revision, places), None),
                Form::Packed(base) | Form::Borrowed(base, _) => {
                    (moved(record, base, *revision, places), Some(base))
                }
            };
            has_changed |= placed.is_some();
            let (bytes, base) = match &placed {
                Some(placed) => (&placed.bytes[..], placed.base.as_ref()),
                None => (record, base),
            };
            repacked.bytes.extend_from_slice(bytes);
            repacked.note(start, base.cloned())?;
        }
        has_changed.then(|| repacked.fitted())
    }

    /// A record in memory with its value in a file.
    fn place(
        &self,
        plain: &[u8],
        revision: (i64, i64),
        places: &mut impl Places,
    ) -> Option<Stored> {
        if plain.len() < self.value_bytes_min {
            return None;
        }
        let value = &plain[record::fields(plain).value];
        if value.len() < self.value_bytes_min {
            return None;
        }
        // An image outlasts the log before it.
        if let Some((found, source)) = places.record(revision).filter(|it| it.0 == plain) {
            return Stored::borrowing(&found, source);
        }
        let (found, source) = places.value(value)?;
        Stored::borrowing_equal(plain, found, source)
    }
}

/// A lent record with its value in a newer file.
fn moved(packed: &[u8], base: &Base, revision: (i64, i64), places: &impl Places) -> Option<Stored> {
    let Base::Borrowed { value, source } = base else {
        return None;
    };
    if !source.is_lent || !places.is_outdated(source) {
        return None;
    }
    let (found, source) = places.record(revision)?;
    // Everything around the value is compared, too, and the checksum that it had when it was put.
    let is_same = record::parse(&found).is_some_and(|fields| found[fields.value] == *value);
    let stored = is_same.then(|| Stored::borrowing(&found, source))??;
    (stored.bytes == packed).then_some(stored)
}
