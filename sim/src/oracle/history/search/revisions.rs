//! Selects the revisions at which the search tries a write.
//!
//! Other clients can use millions of revisions between two that the history mentions. Within such a
//! gap, only the order of the assumed writes matters. One revision in the middle therefore stands
//! for the whole gap, if it leaves enough revisions on both sides for all other writes.

use std::collections::BTreeMap;

use crate::oracle::history::compile::{Compiled, Condition};

pub(super) struct Revisions<'a> {
    compiled: &'a Compiled,
    /// The revisions in responses and comparisons, and 0, in ascending order.
    mentioned: Vec<i64>,
    /// The number of writes that must fit into each half of a gap for its middle to stand for it.
    margin: usize,
}

impl<'a> Revisions<'a> {
    pub(super) fn of(compiled: &'a Compiled, margin: usize) -> Self {
        let mut mentioned = vec![0];
        mentioned.extend(compiled.completed.iter().map(|it| it.revision));
        mentioned.extend(compiled.observed.versions_at.keys());
        let completed = compiled.completed.iter().map(|it| &it.request);
        for request in completed.chain(compiled.indeterminate.iter().map(|it| &it.request)) {
            for (_, condition) in &request.compares {
                if let Condition::ModRevision(revision) = *condition {
                    mentioned.push(revision);
                }
            }
        }
        mentioned.sort_unstable();
        mentioned.dedup();
        Self {
            compiled,
            mentioned,
            margin,
        }
    }

    /// Returns the highest revision up to `limit` that needs to be tried. No completed write has
    /// it, but an assumed write may. `assumed_at` is keyed by the revisions of the assumed writes.
    pub(super) fn next_to_try(&self, limit: i64, assumed_at: &BTreeMap<i64, usize>) -> i64 {
        let revision = self.compiled.last_free_revision(limit);
        let Some((below, above)) = self.wide_gap_around(revision, assumed_at) else {
            return revision;
        };
        let middle = below.midpoint(above);
        match revision >= middle {
            true => middle,
            false => self.next_to_try(below, assumed_at),
        }
    }

    /// Returns the exclusive bounds of the gap that contains `revision`, if each half of that gap
    /// has at least `margin` revisions.
    fn wide_gap_around(
        &self,
        revision: i64,
        assumed_at: &BTreeMap<i64, usize>,
    ) -> Option<(i64, i64)> {
        let index = self.mentioned.binary_search(&revision).err()?;
        let (below, above) = (self.mentioned[..index].last()?, self.mentioned.get(index)?);
        let mut lower = assumed_at.range(below..=&revision).map(|(at, _)| at);
        let mut higher = assumed_at.range(&revision..=above).map(|(at, _)| at);
        let below = *lower.next_back().unwrap_or(below);
        let above = *higher.next().unwrap_or(above);
        (above.abs_diff(below) / 2 > self.margin as u64).then_some((below, above))
    }
}
