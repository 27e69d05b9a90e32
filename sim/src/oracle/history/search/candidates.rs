//! Finds the indeterminate writes that could remove a mismatch, and the revisions that they could
//! have. The search is complete only if this module leaves out nothing that is possible.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::mismatch::{Mismatch, Requirement, check_branch};
use super::versions::{Versions, writes};
use crate::oracle::history::compile::{ABSENT, Action, Compiled, CompiledRequest, Condition};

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

/// For each key ID, the candidates that write the key, with the value ID that they leave in it.
pub(super) struct Writers<'a>(Vec<Vec<(Candidate<'a>, u32)>>);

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

    /// Returns whether the candidate can have `revision`. If an operation saw that mod revision,
    /// the candidate must put a version that was seen.
    pub(super) fn fits(&self, compiled: &Compiled, revision: i64) -> bool {
        let Some(seen) = compiled.observed.versions_at.get(&revision) else {
            return true;
        };
        self.actions().iter().any(|action| match *action {
            Action::Put { key, value } => {
                seen.contains(&(key, Some(value))) || seen.contains(&(key, None))
            }
            _ => false,
        })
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
        for put in writes(self.actions()) {
            if let Some(&(first, last)) = compiled.observed.revisions_of.get(&put)
                && put_counts[&put] == 1
            {
                self.window = self.window.intersect(Window::new(first, last));
                self.is_observed = true;
            }
        }
    }

    /// Returns a sort key that puts the likeliest explanation first. A transaction whose
    /// comparisons select its branch precedes an unconditional write, which stays useful longer.
    fn priority(&self, versions: &Versions) -> (bool, bool, usize, bool) {
        let before = self.window.last - 1;
        let needs_another = check_branch(versions, self.request, self.succeeded, before).is_err();
        let key_count = self.actions().iter().map(|it| it.keys().len()).sum();
        let is_unconditional = self.request.compares.is_empty();
        (
            !self.is_observed,
            needs_another,
            key_count,
            is_unconditional,
        )
    }
}

impl<'a> Writers<'a> {
    /// Indexes the indeterminate writes. `versions` must hold only the completed writes.
    pub(super) fn of(compiled: &'a Compiled, versions: &Versions) -> Self {
        let mut put_counts = HashMap::new();
        let indeterminate = compiled.indeterminate.iter();
        for action in indeterminate.flat_map(|it| it.request.actions()) {
            if let Action::Put { key, value } = *action {
                *put_counts.entry((key, value)).or_default() += 1;
            }
        }
        let mut writers = vec![Vec::new(); compiled.keys.len()];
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
                let last_values: BTreeMap<u32, u32> = writes(candidate.actions()).collect();
                for (key, value) in last_values {
                    writers[key as usize].push((candidate, value));
                }
            }
        }
        Self(writers)
    }

    /// Returns whether any indeterminate write could change `key`.
    pub(super) fn can_change(&self, key: u32) -> bool {
        !self.0[key as usize].is_empty()
    }

    /// Returns every candidate that meets a requirement of `mismatch` by becoming the last write to
    /// that requirement's key. The likeliest candidate is last.
    pub(super) fn candidates(
        &self,
        versions: &Versions,
        mismatch: &Mismatch,
    ) -> Vec<Candidate<'a>> {
        let mut found = Vec::new();
        for requirement in &mismatch.requirements {
            let current = versions.at(requirement.key, mismatch.revision);
            let later = Window::new(current.revision.saturating_add(1), mismatch.revision);
            for &(candidate, value) in &self.0[requirement.key as usize] {
                let Some(required) = revisions_that_meet(requirement, value) else {
                    continue;
                };
                let window = candidate.window.intersect(later).intersect(required);
                if !window.is_empty() {
                    found.push(Candidate {
                        window,
                        ..candidate
                    });
                }
            }
        }
        found.sort_by_cached_key(|it| it.priority(versions));
        found.reverse();
        found
    }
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
