//! Finds the indeterminate writes that could remove a mismatch, and the revisions that they could
//! have. The search is complete only if this module leaves out nothing that is possible.

use std::collections::{BTreeSet, HashMap};

use super::intervals::IntervalIndex;
use super::mismatch::{Mismatch, Requirement, check_branch};
use super::versions::Versions;
use crate::oracle::history::compile::{
    ABSENT, Action, Compiled, CompiledRequest, Condition, last_written, puts,
};

/// An inclusive range of revisions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    pub(super) first: i64,
    pub(super) last: i64,
}

/// One branch of one kind of indeterminate write, and the revisions at which it could have run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    /// The earliest write of this kind, which stands for all of them.
    pub(super) request: &'a CompiledRequest,
    pub(super) kind: usize,
    pub(super) succeeded: bool,
    pub(super) window: Window,
    /// Whether a read returned a value that only this write puts.
    is_observed: bool,
}

/// The hypothesis that `write` is the last write to `key` up to the revision `until`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Explanation<'a> {
    pub(super) write: Candidate<'a>,
    pub(super) key: u32,
    pub(super) until: i64,
}

/// The candidates of a whole history.
pub(super) struct Writers<'a> {
    all: Vec<Candidate<'a>>,
    /// The indexes in `all`, by the key IDs that each candidate writes.
    by_key: IntervalIndex<usize>,
    /// The keys that some candidate puts.
    pub(super) creatable: BTreeSet<u32>,
}

impl Window {
    fn new(first: i64, last: i64) -> Self {
        Self { first, last }
    }

    fn intersect(self, other: Self) -> Self {
        Self::new(self.first.max(other.first), self.last.min(other.last))
    }

    fn is_empty(self) -> bool {
        self.first > self.last
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        !self.intersect(other).is_empty()
    }
}

impl<'a> Candidate<'a> {
    pub(super) fn actions(&self) -> &'a [Action] {
        self.request.branch(self.succeeded)
    }

    fn key_count(&self) -> usize {
        self.actions().iter().map(|it| it.keys().len()).sum()
    }

    /// Returns whether the candidate can have `revision`. If an operation saw that mod revision,
    /// the candidate must put one of the versions that were seen with it.
    pub(super) fn fits(&self, compiled: &Compiled, revision: i64) -> bool {
        let Some(seen) = compiled.observed.versions_at.get(&revision) else {
            return true;
        };
        puts(self.actions())
            .any(|(key, value)| seen.contains(&(key, Some(value))) || seen.contains(&(key, None)))
    }

    /// Shrinks the window to the life of each version that the comparisons expect.
    fn narrow_by_comparisons(&mut self, versions: &Versions) {
        for &(key, condition) in self.request.compares.iter().filter(|_| self.succeeded) {
            if let Condition::ModRevision(written @ 1..) = condition {
                let replaced = versions.next_write(key, written).unwrap_or(i64::MAX);
                self.window = self.window.intersect(Window::new(written, replaced));
            }
        }
    }

    /// Shrinks the window to the mod revisions of the values that only this write puts.
    fn narrow_by_reads(&mut self, compiled: &Compiled, put_counts: &HashMap<(u32, u32), usize>) {
        for put in puts(self.actions()) {
            if let Some(&(first, last)) = compiled.observed.revisions_of.get(&put)
                && put_counts[&put] == 1
            {
                self.window = self.window.intersect(Window::new(first, last));
                self.is_observed = true;
            }
        }
    }

    /// Returns a sort key that puts the likeliest explanation first. The order prefers a write
    /// whose value was read, then one whose comparisons need no other write, then one with few
    /// keys. An unconditional write comes last, because it can also explain a later mismatch.
    fn priority(&self, versions: &Versions) -> (bool, bool, usize, bool) {
        let before = self.window.last - 1;
        let needs_another = check_branch(versions, self.request, self.succeeded, before).is_err();
        let is_unconditional = self.request.compares.is_empty();
        (
            !self.is_observed,
            needs_another,
            self.key_count(),
            is_unconditional,
        )
    }
}

impl<'a> Writers<'a> {
    /// Indexes the indeterminate writes. `versions` must hold only the completed writes.
    pub(super) fn of(compiled: &'a Compiled, versions: &Versions) -> Self {
        let mut put_counts = HashMap::new();
        let indeterminate = compiled.indeterminate.iter();
        for put in indeterminate.flat_map(|it| puts(it.request.actions())) {
            *put_counts.entry(put).or_default() += 1;
        }
        let mut writers = Self {
            all: Vec::new(),
            by_key: IntervalIndex::default(),
            creatable: put_counts.keys().map(|(key, _)| *key).collect(),
        };
        let mut kinds = BTreeSet::new();
        let indeterminate = compiled.indeterminate.iter();
        for write in indeterminate.filter(|it| kinds.insert(it.kind)) {
            let can_fail = !write.request.compares.is_empty();
            for succeeded in [true, false].into_iter().filter(|it| *it || can_fail) {
                let mut candidate = Candidate {
                    request: &write.request,
                    kind: write.kind,
                    succeeded,
                    window: Window::new(write.floor.saturating_add(1), i64::MAX),
                    is_observed: false,
                };
                candidate.narrow_by_comparisons(versions);
                candidate.narrow_by_reads(compiled, &put_counts);
                let actions = candidate.actions().iter();
                for action in actions.filter(|it| it.written_value().is_some()) {
                    writers.by_key.insert(action.keys(), writers.all.len());
                }
                writers.all.push(candidate);
            }
        }
        writers
    }

    /// Returns the candidates that write `key`, each with the value ID that it leaves there.
    fn of_key(&self, key: u32) -> impl Iterator<Item = (Candidate<'a>, u32)> {
        let indexes: BTreeSet<usize> = self.by_key.at(key).flatten().copied().collect();
        let candidates = indexes.into_iter().map(|index| self.all[index]);
        candidates.filter_map(move |it| Some((it, last_written(it.actions(), key)?)))
    }

    /// Returns every candidate that meets a requirement of `mismatch` by becoming the last write to
    /// that requirement's key. The likeliest candidate is last.
    pub(super) fn candidates(
        &self,
        versions: &Versions,
        mismatch: &Mismatch,
    ) -> Vec<Explanation<'a>> {
        let mut found = Vec::new();
        for requirement in &mismatch.requirements {
            let current = versions.at(requirement.key, mismatch.revision);
            let later = Window::new(current.revision.saturating_add(1), mismatch.revision);
            for (candidate, value) in self.of_key(requirement.key) {
                let Some(required) = revisions_that_meet(requirement, value) else {
                    continue;
                };
                let window = candidate.window.intersect(later).intersect(required);
                if !window.is_empty() {
                    found.push(Explanation {
                        write: Candidate {
                            window,
                            ..candidate
                        },
                        key: requirement.key,
                        until: mismatch.revision,
                    });
                }
            }
        }
        found.sort_by_cached_key(|it| it.write.priority(versions));
        found.reverse();
        found
    }
}

/// Returns whether the windows of `candidates` have enough unused revisions to change `needed`
/// keys. If they do not, the search would try every permutation of the candidates before it failed.
pub(super) fn can_change_enough_keys(
    compiled: &Compiled,
    candidates: &[Explanation],
    needed: u64,
) -> bool {
    let (mut first, mut limit, mut keys_per_write) = (i64::MAX, i64::MIN, 1);
    for it in candidates.iter().map(|it| it.write) {
        first = first.min(it.window.first);
        limit = limit.max(it.window.last);
        keys_per_write = keys_per_write.max(it.key_count() as u64);
    }
    let writes = needed.div_ceil(keys_per_write);
    writes <= candidates.len() as u64
        && (0..writes).all(|_| {
            let revision = compiled.last_free_revision(limit);
            limit = revision.saturating_sub(1);
            revision >= first
        })
}

/// Returns the revisions at which a write of `value` could meet `requirement`, if there are any.
fn revisions_that_meet(requirement: &Requirement, value: u32) -> Option<Window> {
    let any = Window::new(1, i64::MAX);
    match (requirement.condition, requirement.must_hold) {
        (Condition::ModRevision(0), must_hold) => ((value == ABSENT) == must_hold).then_some(any),
        (Condition::ModRevision(at), true) => (value != ABSENT).then_some(Window::new(at, at)),
        (Condition::ModRevision(_), false) => Some(any),
        (Condition::Value(expected), must_hold) => {
            ((value == expected) == must_hold).then_some(any)
        }
    }
}
