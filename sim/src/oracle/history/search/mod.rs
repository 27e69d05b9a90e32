//! The linearizability search. It decides which indeterminate writes (writes that received no
//! response) took effect, and at which revisions. Each group of keys is searched separately.
//!
//! The search checks the responses in revision order. At a mismatch, it assumes that one more
//! indeterminate write took effect, and repeats the checks that this write affects. Its revision
//! must be unused, and higher than every revision that was returned before the write started.
//!
//! The search is complete. A valid linearization that includes the current assumptions must write
//! one of the mismatched keys between that key's current version and the mismatch. The search tries
//! each write as the last one to do so, at each revision that could give a different outcome.
//!
//! If no write helps, the search uses conflict-directed backjumping (Prosser, 1993): it changes the
//! latest assumption that contributed to the failure. Plain backtracking would first try all
//! combinations of the unrelated assumptions in between. If no assumption contributed, the history
//! is not linearizable.

mod agenda;
mod candidates;
mod intervals;
mod mismatch;
mod revisions;
mod versions;

use std::collections::BTreeMap;

use super::compile::{Action, Compiled};
use super::{CheckStats, HistoryError};
use agenda::{Agenda, Check, Subject};
use candidates::{Candidate, Explanation, Writers, can_change_enough_keys};
use intervals::IntervalIndex;
use mismatch::{Mismatch, check_branch, check_response};
use revisions::Revisions;
use versions::Versions;

/// The part of an assumption that contributed to a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// The choice of the write, for example because that write is needed elsewhere. Revisions are
    /// tried in descending order, and none of the remaining ones would help.
    Write,
    /// The write's effect at this revision.
    Revision,
}

/// The assumptions that together cause a failure, by their index in [`Search::assumptions`].
#[derive(Debug, Default)]
struct Conflict(BTreeMap<usize, Cause>);

/// The explanations of one mismatch that remain to be tried.
struct Choice<'a> {
    /// The candidates that have not been ruled out. The last one is being tried.
    candidates: Vec<Explanation<'a>>,
    /// The revision at which the last candidate has been tried, if it has. Lower ones are next.
    tried: Option<i64>,
    /// The assumptions that caused the mismatch, or that ruled out the explanations tried so far.
    conflict: Conflict,
}

/// The assumption that a write took effect at `revision`.
struct Assumption<'a> {
    write: Candidate<'a>,
    revision: i64,
    choice: Choice<'a>,
}

struct Search<'a> {
    compiled: &'a Compiled,
    writers: Writers<'a>,
    versions: Versions,
    revisions: Revisions<'a>,
    /// For each kind of write, the [`floor`](super::compile::Indeterminate::floor) of each write.
    floors: Vec<Vec<i64>>,
    /// For each kind of write, the revisions at which one is assumed, in ascending order.
    uses: Vec<Vec<i64>>,
    /// The assumptions for the current group, oldest first.
    assumptions: Vec<Assumption<'a>>,
    /// Maps a revision to the index of the assumption that uses it.
    assumed_at: BTreeMap<i64, usize>,
    /// The (key ID, index) of each assumption, by the revisions at which it must remain the last
    /// write to that key. Otherwise, two checks could keep overwriting each other's assumptions.
    reserved: IntervalIndex<(u32, usize)>,
    agenda: Agenda,
    steps: u64,
    steps_max: u64,
}

/// Checks that the history is linearizable, in at most `steps_max` steps for all groups together.
pub(super) fn search(compiled: &Compiled, steps_max: u64) -> Result<CheckStats, HistoryError> {
    let mut stats = CheckStats {
        unknown: compiled.indeterminate.len(),
        groups: compiled.groups,
        states_max: 1,
        ..CheckStats::default()
    };
    let mut completed_of = vec![Vec::new(); compiled.groups.max(1)];
    for (index, completed) in (0..).zip(&compiled.completed) {
        if completed.writes {
            stats.writes += 1;
        } else {
            stats.reads += 1;
        }
        let first = completed.request.key_ranges().find(|keys| !keys.is_empty());
        // An operation on empty ranges has no group, but its response can still be wrong.
        let group = first.map_or(0, |keys| compiled.group_of[keys.start as usize]);
        completed_of[group as usize].push(index);
    }
    let mut run = |margin: usize, limit: u64| -> Result<usize, HistoryError> {
        let mut search = Search::new(compiled, margin, limit.saturating_sub(stats.steps));
        let assumed = completed_of.iter().map(|group| search.run(group)).sum();
        stats.steps += search.steps;
        assumed
    };
    // A small margin skips most revisions, and usually finds a linearization much sooner. Only a
    // margin for all indeterminate writes can prove that there is none.
    stats.unknown_seen =
        run(1, steps_max / 4).or_else(|_| run(compiled.indeterminate.len(), steps_max))?;
    Ok(stats)
}

impl Conflict {
    fn add(&mut self, assumption: usize, cause: Cause) {
        let known = self.0.entry(assumption).or_insert(cause);
        *known = cause.max(*known);
    }
}

impl<'a> Choice<'a> {
    fn current(&self) -> Explanation<'a> {
        *self.candidates.last().expect("a candidate is being tried")
    }

    fn drop_candidate(&mut self) {
        self.candidates.pop();
        self.tried = None;
    }
}

impl<'a> Search<'a> {
    fn new(compiled: &'a Compiled, margin: usize, steps_max: u64) -> Self {
        let mut floors = vec![Vec::new(); compiled.indeterminate.len()];
        for write in &compiled.indeterminate {
            floors[write.kind].push(write.floor);
        }
        let versions = Versions::of(compiled);
        Self {
            compiled,
            writers: Writers::of(compiled, &versions),
            versions,
            revisions: Revisions::of(compiled, margin),
            uses: vec![Vec::new(); floors.len()],
            floors,
            assumptions: Vec::new(),
            assumed_at: BTreeMap::new(),
            reserved: IntervalIndex::default(),
            agenda: Agenda::default(),
            steps: 0,
            steps_max,
        }
    }

    /// Explains one group's responses, given by their indexes in [`Compiled::completed`]. Returns
    /// the number of writes that it had to assume.
    fn run(&mut self, group: &[u32]) -> Result<usize, HistoryError> {
        self.assumptions.clear();
        self.assumed_at.clear();
        self.reserved = IntervalIndex::default();
        self.agenda = Agenda::default();
        for &index in group {
            let completed = &self.compiled.completed[index as usize];
            let check = Check {
                revision: completed.revision_seen(),
                subject: Subject::Response(index),
            };
            self.agenda.add(check, completed.keys_seen());
            let Some((mismatch, _)) = self.next_mismatch() else {
                continue;
            };
            // The earlier responses can be explained together, so a failure is due to this one.
            let (request, operation) = (&completed.request, completed.request.operation);
            let reason = mismatch.describe(self.compiled, &self.versions, request);
            let choice = self.choice(&mismatch, None);
            if !self.explain(choice) {
                return Err(match self.steps > self.steps_max {
                    true => HistoryError::GaveUp { operation },
                    false => HistoryError::Violation {
                        operation,
                        other: None,
                        reason,
                    },
                });
            }
        }
        Ok(self.assumptions.len())
    }

    /// Changes the assumptions until every check passes. Returns `false` if that is impossible, or
    /// if the search has reached its step limit.
    fn explain(&mut self, mut choice: Choice<'a>) -> bool {
        while self.steps <= self.steps_max {
            choice = match self.next_explanation(&mut choice) {
                Some((write, revision)) => {
                    self.assume(write, revision, choice);
                    let Some((mismatch, assumption)) = self.next_mismatch() else {
                        return true;
                    };
                    self.choice(&mismatch, assumption)
                }
                None if choice.conflict.0.is_empty() => return false,
                None => self.backjump(choice.conflict),
            };
        }
        false
    }

    /// Runs the pending checks in revision order, up to the first that fails. If that is the check
    /// of an assumption, also returns the assumption's index.
    fn next_mismatch(&mut self) -> Option<(Mismatch, Option<usize>)> {
        while let Some(check) = self.agenda.first() {
            self.steps += 1;
            let (outcome, assumption) = match check.subject {
                Subject::Response(index) => {
                    let completed = &self.compiled.completed[index as usize];
                    let creatable = &self.writers.creatable;
                    (check_response(&self.versions, creatable, completed), None)
                }
                Subject::Assumption => {
                    let index = self.assumed_at[&(check.revision + 1)];
                    let Candidate {
                        request, succeeded, ..
                    } = self.assumptions[index].write;
                    let outcome = check_branch(&self.versions, request, succeeded, check.revision);
                    (outcome, Some(index))
                }
            };
            match outcome {
                Ok(()) => self.agenda.mark_passed(check),
                Err(mismatch) => return Some((mismatch, assumption)),
            }
        }
        None
    }

    /// Lists the explanations of `mismatch`. If the comparisons of an assumed write caused the
    /// mismatch, `assumption` is that write's index.
    fn choice(&mut self, mismatch: &Mismatch, assumption: Option<usize>) -> Choice<'a> {
        let mut conflict = Conflict::default();
        if let Some(assumption) = assumption {
            conflict.add(assumption, Cause::Revision);
        }
        for requirement in &mismatch.requirements {
            let version = self.versions.at(requirement.key, mismatch.revision);
            if let Some(writer) = self.assumed_at.get(&version.revision) {
                conflict.add(*writer, Cause::Revision);
            }
        }
        let mut candidates = self.writers.candidates(&self.versions, mismatch);
        self.steps += (mismatch.requirements.len() + candidates.len()) as u64;
        if !can_change_enough_keys(self.compiled, &candidates, mismatch.needed()) {
            candidates.clear();
        }
        Choice {
            candidates,
            tried: None,
            conflict,
        }
    }

    /// Returns the next write and revision to try. Returns `None` if there is none, or if the
    /// search has reached its step limit.
    fn next_explanation(&mut self, choice: &mut Choice<'a>) -> Option<(Candidate<'a>, i64)> {
        while self.steps <= self.steps_max {
            self.steps += 1;
            let write = choice.candidates.last()?.write;
            let last = choice.tried.map_or(write.window.last, |it| it - 1);
            let revision = self.revisions.next_to_try(last, &self.assumed_at);
            choice.tried = Some(revision);
            if revision < write.window.first {
                choice.drop_candidate();
            } else if !write.fits(self.compiled, revision) {
                continue;
            } else if let Some(other) = self.reserved_by(&write, revision) {
                // At a lower revision, that assumption would reserve this revision too.
                choice.conflict.add(other, Cause::Write);
            } else if let Some(other) = self.assumed_at.get(&revision) {
                choice.conflict.add(*other, Cause::Revision);
            } else if self.is_used_up(&write, revision, &mut choice.conflict) {
                // A lower revision cannot help, because no more writes had started by then.
                choice.drop_candidate();
            } else {
                return Some((write, revision));
            }
        }
        None
    }

    /// Returns the oldest assumption that has reserved one of the keys of `write` at `revision`.
    fn reserved_by(&self, write: &Candidate<'a>, revision: i64) -> Option<usize> {
        let actions = write.actions().iter();
        let ranges = actions
            .filter(|it| it.written_value().is_some())
            .map(Action::keys);
        let reservations = ranges.flat_map(|keys| {
            let sets = self.reserved.at(revision);
            sets.flat_map(move |it| it.range((keys.start, 0)..(keys.end, 0)))
        });
        reservations.map(|(_, index)| *index).min()
    }

    /// Returns whether other assumptions already use every write of this kind that had started
    /// before `revision`. If so, adds those assumptions to `conflict`.
    fn is_used_up(&self, write: &Candidate<'a>, revision: i64, conflict: &mut Conflict) -> bool {
        let (uses, floors) = (&self.uses[write.kind], &self.floors[write.kind]);
        // The nth use, in revision order, needs the nth write to have started.
        let floor = |index: usize| floors.get(index).copied().unwrap_or(i64::MAX);
        let position = uses.partition_point(|at| *at < revision);
        let moved = std::iter::once(&revision).chain(&uses[position..]);
        let Some((excess, _)) = (position..).zip(moved).find(|(n, at)| **at <= floor(*n)) else {
            return false;
        };
        let users = uses[..excess].iter().map(|at| self.assumed_at[at]);
        let mut users: Vec<_> = users
            .map(|index| (Some(index), self.assumptions[index].write.window))
            .collect();
        users.insert(position, (None, write.window));
        for (n, &(index, window)) in users.iter().enumerate() {
            let Some(index) = index else { continue };
            // Moving this assumption to a lower revision frees a write only if it can then also
            // explain its neighbor's mismatch. That requires their windows to overlap.
            let neighbors = &users[n.saturating_sub(1)..users.len().min(n + 2)];
            let mut others = neighbors.iter().filter(|it| it.0 != Some(index));
            match others.any(|it| it.1.overlaps(window)) {
                true => conflict.add(index, Cause::Revision),
                false => conflict.add(index, Cause::Write),
            }
        }
        true
    }

    fn assume(&mut self, write: Candidate<'a>, revision: i64, choice: Choice<'a>) {
        self.versions.insert(write.actions(), revision);
        self.invalidate(&write, revision);
        self.agenda.add(
            Check::of_assumption(revision),
            write.request.keys_compared(),
        );
        let uses = &mut self.uses[write.kind];
        uses.insert(uses.partition_point(|at| *at < revision), revision);
        let (index, current) = (self.assumptions.len(), choice.current());
        self.assumed_at.insert(revision, index);
        self.reserved
            .insert(revision..=current.until, (current.key, index));
        self.assumptions.push(Assumption {
            write,
            revision,
            choice,
        });
    }

    /// Undoes the latest assumption, and returns the choice that it came from.
    fn retract(&mut self) -> Choice<'a> {
        let latest = self.assumptions.pop().expect("a conflict has assumptions");
        let (write, revision) = (latest.write, latest.revision);
        self.versions.remove(write.actions(), revision);
        self.invalidate(&write, revision);
        self.agenda.remove(
            Check::of_assumption(revision),
            write.request.keys_compared(),
        );
        let uses = &mut self.uses[write.kind];
        uses.remove(uses.partition_point(|at| *at < revision));
        let (index, current) = (self.assumptions.len(), latest.choice.current());
        self.assumed_at.remove(&revision);
        self.reserved
            .remove(revision..=current.until, (current.key, index));
        latest.choice
    }

    /// Schedules the checks whose outcome depends on whether `write` took effect at `revision`.
    fn invalidate(&mut self, write: &Candidate<'a>, revision: i64) {
        for key in self.versions.changed_by(write.actions(), revision) {
            let replaced = self.versions.next_write(key, revision).unwrap_or(i64::MAX);
            self.steps += self.agenda.invalidate(key, revision..replaced);
        }
    }

    /// Retracts the latest assumption in `conflict` and all later ones, and returns the choice that
    /// it came from.
    fn backjump(&mut self, mut conflict: Conflict) -> Choice<'a> {
        let (index, cause) = conflict.0.pop_last().expect("the conflict is not empty");
        let mut choice = self.retract();
        while self.assumptions.len() > index {
            choice = self.retract();
        }
        for (earlier, cause) in conflict.0 {
            self.steps += 1;
            choice.conflict.add(earlier, cause);
        }
        if cause == Cause::Write {
            choice.drop_candidate();
        }
        choice
    }
}
