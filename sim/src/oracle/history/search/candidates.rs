//! Finds possible explanations for a response in the history. An explanation is a write that
//! received no response (an indeterminate write), together with a revision at which that write
//! could have taken effect.

use std::collections::{BTreeSet, HashSet};

use super::GroupSearch;
use crate::oracle::history::compile::{ABSENT, Action, ActionResult, Completed, Condition};
use crate::oracle::history::state::State;

/// A condition on one key of the store. A response in the history is consistent with the store's
/// state only if the key meets this condition.
#[derive(Clone, Copy, Debug)]
pub(super) enum Requirement {
    Is(Condition),
    /// The key must be in any state other than its current one.
    Different,
}

impl GroupSearch<'_> {
    /// Finds the keys that might have to change in `state` to explain the response to the operation
    /// `completed`. Returns, for each such key, its index among the keys being searched and the
    /// requirement that it must meet.
    pub(super) fn requirements(
        &self,
        state: &State,
        completed: &Completed,
    ) -> Vec<(usize, Requirement)> {
        let mut requirements = Vec::new();
        let mut is_exact = BTreeSet::new();
        let mut need = |index: usize, condition: Condition| {
            let is_new = is_exact.insert(index);
            if is_new && !state.keys[index].holds(condition) {
                requirements.push((index, Requirement::Is(condition)));
            }
        };
        let absent = Condition::ModRevision(0);
        for (action, result) in completed.executed() {
            let found = match result {
                ActionResult::Got(found) => &found[..],
                ActionResult::Deleted(0) => &[],
                _ => continue,
            };
            let mut found = found.iter().peekable();
            for key in action.keys() {
                match found.next_if(|(found, ..)| *found == key) {
                    Some((.., at)) if completed.writes && *at == completed.revision => {}
                    Some((.., at)) => need(self.local_index(key), Condition::ModRevision(*at)),
                    None => need(self.local_index(key), absent),
                }
            }
        }
        let compares = completed.request.compares.iter();
        for (key, condition) in compares.clone().filter(|_| completed.succeeded) {
            need(self.local_index(*key), *condition);
        }
        // A failed comparison does not reveal the exact state of any key, and neither does a
        // delete's count of removed keys. For such a result, any change to one of the keys involved
        // might explain the response.
        let deletes = completed.executed().filter_map(|(action, _)| match action {
            Action::Delete(keys) => Some(keys.clone()),
            _ => None,
        });
        let compares = compares.filter(|_| !completed.succeeded);
        let different = compares.map(|(key, _)| *key..*key + 1).chain(deletes);
        let indexes: BTreeSet<_> = different.flat_map(|keys| self.local_range(&keys)).collect();
        let inexact = indexes.difference(&is_exact);
        requirements.extend(inexact.map(|index| (*index, Requirement::Different)));
        requirements
    }

    /// Returns the writes that received no response and could satisfy `requirements`. Each result
    /// is a write ID and a revision at which that write could have taken effect. No returned
    /// revision exceeds `last`.
    pub(super) fn candidates(
        &self,
        state: &State,
        requirements: &[(usize, Requirement)],
        last: i64,
    ) -> Vec<(u32, i64)> {
        let mut found = Vec::new();
        for &(index, requirement) in requirements {
            let key = self.keys[index];
            let writers = &self.writers[index];
            let mut writes = Vec::new();
            let (required_value, at) = match requirement {
                Requirement::Is(Condition::ModRevision(0)) => (Some(ABSENT), None),
                Requirement::Is(Condition::ModRevision(revision)) => {
                    let observed = self.compiled.observed.value_at.get(&(key, revision));
                    (observed.copied(), Some(revision))
                }
                Requirement::Is(Condition::Value(value)) => (Some(value), None),
                Requirement::Different => (None, None),
            };
            if required_value.is_none() {
                writes.extend(self.unobserved_puts(state, index, last));
            }
            if at.is_none() && required_value.is_none_or(|value| value == ABSENT) {
                writes.extend(self.first_available(state, &writers.deletions, last));
            }
            let with_value =
                required_value.and_then(|value| writers.by_value.get_key_value(&value));
            let all = writers.by_value.iter().filter(|_| required_value.is_none());
            let mut kinds = HashSet::new();
            for (value, write_ids) in with_value.into_iter().chain(all) {
                let is_new = |write_id: &u32| {
                    let kind = self.compiled.indeterminate[*write_id as usize].kind;
                    self.is_available(state, *write_id, last) && kinds.insert((*value, kind))
                };
                writes.extend(write_ids.iter().copied().filter(is_new));
            }
            for write_id in writes {
                let revisions = self.candidate_revisions(state, write_id, index, (at, last));
                found.extend(revisions.into_iter().map(|revision| (write_id, revision)));
            }
        }
        found.sort_unstable();
        found.dedup();
        found
    }

    fn is_available(&self, state: &State, write_id: u32, last: i64) -> bool {
        self.compiled.indeterminate[write_id as usize].floor < last && !state.is_used(write_id)
    }

    fn first_available(&self, state: &State, write_ids: &[u32], last: i64) -> Option<u32> {
        let mut write_ids = write_ids.iter().copied();
        write_ids.find(|write_id| self.is_available(state, *write_id, last))
    }

    /// Returns the writes that could explain a change to the key at `index`. A write is a candidate
    /// only if it received no response, and no operation read or compared its value.
    ///
    /// The order of preference is:
    ///
    /// - A compare-and-swap that would succeed, and for which an unused revision is available.
    /// - An unconditional put. Puts come second because an unused put is more likely than a
    ///   compare-and-swap to explain a later change.
    /// - The remaining compare-and-swaps, such as those that would fail. They are returned only if
    ///   there is no other candidate.
    ///
    /// If `is_thorough` is set, the result includes both the preferred compare-and-swap and the
    /// put, because choosing the put can leave a revision free for another write.
    fn unobserved_puts(&self, state: &State, index: usize, last: i64) -> Vec<u32> {
        let writers = &self.writers[index];
        let available = writers.swaps.iter().copied();
        let available = available.filter(|write_id| self.is_available(state, *write_id, last));
        let would_succeed = |write_id: &u32| {
            let request = &self.compiled.indeterminate[*write_id as usize].request;
            let mut compares = request.compares.iter();
            compares.all(|(_, condition)| state.keys[index].holds(*condition))
        };
        let has_free_revision = |write_id: &u32| {
            let revisions = self.candidate_revisions(state, *write_id, index, (None, last));
            !revisions.is_empty()
        };
        let swap = available
            .clone()
            .find(|write_id| would_succeed(write_id) && has_free_revision(write_id));
        let put = self.first_available(state, &writers.puts, last);
        let found = swap.into_iter().chain(put);
        let found: Vec<u32> = found.take(if self.is_thorough { 2 } else { 1 }).collect();
        if !found.is_empty() {
            return found;
        }
        let mut kinds = HashSet::new();
        let kind = |write_id: &u32| self.compiled.indeterminate[*write_id as usize].kind;
        available
            .filter(|write_id| kinds.insert(kind(write_id)))
            .collect()
    }

    /// Returns the revisions up to `last` at which the write `write_id` could have taken effect.
    /// That write got no response, so its revision is unknown.
    ///
    /// If `at` is set, only that revision is considered. Otherwise, there are two kinds of
    /// candidates: the mod revisions that reads returned together with the written value, and
    /// revisions that no operation observed.
    fn candidate_revisions(
        &self,
        state: &State,
        write_id: u32,
        index: usize,
        (at, last): (Option<i64>, i64),
    ) -> Vec<i64> {
        let it = &self.compiled.indeterminate[write_id as usize];
        let key = &state.keys[index];
        let after = it.floor.max(key.changed).max(key.observed);
        let is_free = |write_revision: &i64| {
            let is_taken = self.compiled.write_revisions.contains(write_revision)
                || state.assumed_revisions.contains(write_revision);
            *write_revision > after && *write_revision <= last && !is_taken
        };
        if at.is_some() {
            return at.into_iter().filter(is_free).collect();
        }
        let mut revisions = Vec::new();
        let mut may_be_unobserved = true;
        for action in it.request.actions() {
            if let Action::Put { key, value } = action
                && let Some(observed) = self.compiled.observed.revisions_of.get(&(*key, *value))
            {
                revisions.extend(observed.iter().copied().filter(is_free));
                let writers = &self.writers[self.local_index(*key)].by_value;
                may_be_unobserved &= writers.get(value).is_some_and(|it| it.len() > 1);
            }
        }
        if may_be_unobserved {
            // This write got no response, so its revision is unknown. Try two candidates:
            //
            // - The earliest unused revision. This choice leaves the later revisions for other
            //   writes.
            // - The first unused revision after the last transaction that compared this key. An
            //   earlier revision might change the outcome of that comparison.
            let last_compared = key.comparisons.iter().map(|(at, ..)| *at).max();
            for after in [Some(after), last_compared.filter(|at| *at > after)] {
                let Some(after) = after else { continue };
                let mut write_revision = self.compiled.next_free_revision(after);
                while state.assumed_revisions.contains(&write_revision) {
                    write_revision = self.compiled.next_free_revision(write_revision);
                }
                revisions.extend((write_revision <= last).then_some(write_revision));
            }
        }
        revisions
    }
}
