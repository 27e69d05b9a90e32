//! The linearizability search. It decides which indeterminate writes (writes that received no
//! response) took effect. Each independent group of keys is searched separately, in revision order.
//!
//! The search keeps the set of distinct store states that explain all responses so far. If the next
//! response does not match a state, the search assumes that more indeterminate writes took effect,
//! until the response matches. A state that cannot be made to match is dropped. If no state
//! remains, the history is not linearizable.
//!
//! Each write that is assumed to have taken effect gets a revision of its own. That revision must
//! be unused by completed writes, higher than every revision returned before the write started, and
//! consistent with earlier reads.
//!
//! The search applies an indeterminate write only when a response requires it. This misses no valid
//! ordering, because a write has no visible effect until one of its keys is read or compared. At
//! that point, the search can still give the write an earlier revision.
//!
//! If several writes differ only in their values, and those values were never read or compared, the
//! search tries only one of the writes.

mod candidates;

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

use super::compile::{ABSENT, Action, ActionResult, Compiled, Completed, Condition};
use super::state::State;
use super::{CheckStats, HistoryError};
use candidates::Requirement;

/// Limits how many indeterminate writes (writes that received no response) the search can assume to
/// have taken effect while it tries to explain one response.
const ASSUMED_WRITES_MAX: u32 = 8;

/// The writes to one key that got no response, and so may or may not have taken effect. Each write
/// is stored as its index in [`Compiled::indeterminate`]. Every list is sorted by the writes' start
/// times.
#[derive(Clone, Debug, Default)]
struct Writers {
    /// The writes that do not belong in `puts`, `swaps` or `deletions`. Examples are a write to
    /// several keys, and a write whose value was read by some operation. The map is indexed by the
    /// ID of the written value, or by [`ABSENT`] for a delete.
    by_value: BTreeMap<u32, Vec<u32>>,
    /// Unconditional puts whose written value was never read or compared by any operation in the
    /// history.
    puts: Vec<u32>,
    /// Compare-and-swap operations whose new value was never read or compared by any operation.
    swaps: Vec<u32>,
    /// The unconditional deletes that affect this key and no other key.
    deletions: Vec<u32>,
}

/// A description of why a response does not match a state.
struct Mismatch(String);

/// The search for a linearization of the operations on one group of keys. No operation spans two
/// groups, so each group is searched independently.
struct GroupSearch<'a> {
    compiled: &'a Compiled,
    /// Maps a key ID to the key's index within its group. If an operation uses a key range, all
    /// keys in that range belong to the same group, so they have consecutive indexes.
    local_index_of: &'a [u32],
    /// The IDs of the group's keys, in ascending order.
    keys: Vec<u32>,
    /// For each key of the group, the indeterminate writes (writes that received no response) that
    /// might have changed that key.
    writers: Vec<Writers>,
    steps: u64,
    steps_max: u64,
    /// Whether the search for the current operation stopped early because it reached `steps_max` or
    /// [`ASSUMED_WRITES_MAX`]. After an early stop, a failed search is inconclusive: the history
    /// might still be linearizable.
    hit_limit: bool,
    /// Controls the linearizability search when a response could be explained by either a put or a
    /// compare-and-swap. If `true`, the search tries both writes. If `false`, it tries only the
    /// compare-and-swap, which is faster but can miss a valid linearization.
    is_thorough: bool,
}

/// Checks that the history is linearizable. The keys are split into groups so that each operation
/// touches only one group. Each group is then searched separately for a valid order of its
/// operations. All searches together take at most `steps_max` steps.
pub(super) fn search(compiled: &Compiled, steps_max: u64) -> Result<CheckStats, HistoryError> {
    let mut stats = CheckStats {
        unknown: compiled.indeterminate.len(),
        groups: compiled.groups,
        ..CheckStats::default()
    };
    let mut local_index_of = vec![0; compiled.keys.len()];
    let mut keys_of = vec![Vec::new(); compiled.groups];
    for (key, group) in (0..).zip(&compiled.group_of) {
        let keys: &mut Vec<u32> = &mut keys_of[*group as usize];
        local_index_of[key as usize] = keys.len() as u32;
        keys.push(key);
    }
    let mut completed_of = vec![Vec::new(); compiled.groups];
    for completed in &compiled.completed {
        if completed.writes {
            stats.writes += 1;
        } else {
            stats.reads += 1;
        }
        let first = completed.request.key_ranges().find(|keys| !keys.is_empty());
        if let Some(keys) = first {
            completed_of[compiled.group_of[keys.start as usize] as usize].push(completed);
        }
    }
    for (keys, completed) in keys_of.into_iter().zip(completed_of) {
        let mut group = GroupSearch::new(compiled, &local_index_of, keys, steps_max - stats.steps);
        let mut found = group.run(&completed, &mut stats.states_max);
        if matches!(found, Err(HistoryError::Violation { .. })) {
            // For speed, the first pass skips some possible orders of the operations. That almost
            // always suffices, but it can miss a valid order. Search again, including the skipped
            // orders, before reporting a violation.
            group.is_thorough = true;
            found = group.run(&completed, &mut stats.states_max);
        }
        stats.unknown_seen += found?.assumed_revisions.len();
        stats.steps += group.steps;
    }
    Ok(stats)
}

impl<'a> GroupSearch<'a> {
    fn new(
        compiled: &'a Compiled,
        local_index_of: &'a [u32],
        keys: Vec<u32>,
        steps_max: u64,
    ) -> Self {
        let mut group = Self {
            writers: vec![Writers::default(); keys.len()],
            compiled,
            local_index_of,
            keys,
            steps: 0,
            steps_max,
            hit_limit: false,
            is_thorough: false,
        };
        for (number, write) in (0..).zip(&compiled.indeterminate) {
            let request = &write.request;
            for action in request.actions() {
                let Some(value) = action.written_value() else {
                    continue;
                };
                let keys = action.keys();
                if keys.is_empty() || group.keys.binary_search(&keys.start).is_err() {
                    continue;
                }
                let has_conditions = !request.compares.is_empty();
                for index in group.local_range(&keys) {
                    let writers = &mut group.writers[index];
                    let writers = match (write.is_unobserved, value == ABSENT, has_conditions) {
                        (true, true, false) => &mut writers.deletions,
                        (true, false, false) => &mut writers.puts,
                        (true, false, true) => &mut writers.swaps,
                        _ => writers.by_value.entry(value).or_default(),
                    };
                    if writers.last() != Some(&number) {
                        writers.push(number);
                    }
                }
            }
        }
        group
    }

    fn local_range(&self, keys: &Range<u32>) -> Range<usize> {
        if keys.is_empty() {
            return 0..0;
        }
        let first = self.local_index_of[keys.start as usize] as usize;
        first..first + (keys.end - keys.start) as usize
    }

    fn local_index(&self, key: u32) -> usize {
        self.local_index_of[key as usize] as usize
    }

    /// Replays the completed operations on this group of keys, in revision order. Returns a final
    /// state of the store that is consistent with every operation's response. Several such states
    /// can exist.
    fn run(
        &mut self,
        completed: &[&Completed],
        states_max: &mut usize,
    ) -> Result<State, HistoryError> {
        let write_count = self.compiled.indeterminate.len();
        let mut states = vec![State::new(self.keys.len(), write_count)];
        for it in completed {
            let operation = it.request.operation;
            let mut next = Vec::with_capacity(states.len());
            let mut first = None;
            self.hit_limit = false;
            for mut state in states {
                self.steps += 1;
                match self.check_response(&state, it) {
                    Ok(()) => {
                        self.apply_completed(&mut state, it);
                        next.push(state);
                    }
                    Err(mismatch) => {
                        first.get_or_insert(mismatch);
                        self.explain(&state, it, ASSUMED_WRITES_MAX, &mut next);
                    }
                }
                if self.steps > self.steps_max {
                    return Err(HistoryError::GaveUp { operation });
                }
            }
            if next.len() > 1 {
                let mut hashes = HashSet::new();
                next.retain(|state| hashes.insert(state.hash));
            }
            *states_max = next.len().max(*states_max);
            states = next;
            if states.is_empty() {
                if self.hit_limit {
                    return Err(HistoryError::GaveUp { operation });
                }
                let Mismatch(reason) = first.expect("a state is dropped only after a mismatch");
                return Err(HistoryError::Violation {
                    operation,
                    other: None,
                    reason,
                });
            }
        }
        Ok(states.swap_remove(0))
    }

    /// Tries to explain the response of `completed` by assuming that some writes with an unknown
    /// outcome took effect. These are the writes that received no response.
    ///
    /// Applies up to `depth_left` such writes to `state`. Each resulting state that matches the
    /// response is added to `into`.
    fn explain(
        &mut self,
        state: &State,
        completed: &Completed,
        depth_left: u32,
        into: &mut Vec<State>,
    ) {
        let requirements = self.requirements(state, completed);
        let candidates = self.candidates(state, &requirements, completed.revision);
        for (write_id, write_revision) in candidates {
            if depth_left == 0 || self.steps > self.steps_max {
                self.hit_limit = true;
                return;
            }
            for mut assumed in self.assume(state, write_id, write_revision, depth_left - 1) {
                self.steps += 1;
                if !assumed.is_consistent() {
                    continue;
                }
                if self.check_response(&assumed, completed).is_ok() {
                    self.apply_completed(&mut assumed, completed);
                    into.push(assumed);
                } else {
                    self.explain(&assumed, completed, depth_left - 1, into);
                }
            }
        }
    }

    /// Assumes that the write `write_id` took effect at `write_revision`, and returns the states
    /// that can result. The write got no response, so its real outcome is unknown.
    ///
    /// If the write is a transaction whose comparisons fail in `state`, this method first tries to
    /// satisfy them by applying other writes whose outcome is unknown.
    fn assume(
        &mut self,
        state: &State,
        write_id: u32,
        write_revision: i64,
        depth_left: u32,
    ) -> Vec<State> {
        self.steps += 1;
        if state.is_used(write_id) {
            return Vec::new();
        }
        if let Some(applied) = self.apply_indeterminate(state, write_id, write_revision) {
            return vec![applied];
        }
        let request = &self.compiled.indeterminate[write_id as usize].request;
        let mut requirements = Vec::new();
        for (key, condition) in &request.compares {
            let index = self.local_index(*key);
            if !state.keys[index].holds(*condition) {
                requirements.push((index, Requirement::Is(*condition)));
            }
        }
        let mut states = Vec::new();
        for (other, at) in self.candidates(state, &requirements, write_revision - 1) {
            if depth_left == 0 || self.steps > self.steps_max {
                self.hit_limit = true;
                break;
            }
            for before in self.assume(state, other, at, depth_left - 1) {
                states.extend(self.assume(&before, write_id, write_revision, depth_left - 1));
            }
        }
        states
    }

    /// Applies the write `write_id` to a copy of `state`, assuming that it committed at
    /// `write_revision`. The write is indeterminate: its client received no response.
    ///
    /// Returns `None` if the write would change nothing, or would contradict a response that the
    /// search has already processed.
    fn apply_indeterminate(
        &self,
        state: &State,
        write_id: u32,
        write_revision: i64,
    ) -> Option<State> {
        let it = &self.compiled.indeterminate[write_id as usize];
        let mut next = state.clone();
        let mut holds = true;
        for (key, condition) in &it.request.compares {
            let key = &mut next.keys[self.local_index_of[*key as usize] as usize];
            // `key` holds only the key's latest state. If the key last changed before
            // `write_revision`, the write saw that state, so evaluate the comparison. Otherwise,
            // the state that the write saw is no longer known, so assume that the comparison held.
            if write_revision > key.changed {
                holds &= key.holds(*condition);
                key.comparisons
                    .push((write_revision - 1, *condition, key.holds(*condition)));
            }
        }
        let mut changes = false;
        for action in it.request.branch(holds) {
            let Some(value) = action.written_value() else {
                continue;
            };
            for index in self.local_range(&action.keys()) {
                let key = &next.keys[index];
                if value == ABSENT && key.value == ABSENT && write_revision > key.changed {
                    continue;
                }
                changes = true;
                if write_revision <= key.observed {
                    return None;
                }
                if write_revision > key.changed && !next.set_assumed(index, value, write_revision) {
                    return None;
                }
            }
        }
        next.mark_used(write_id, write_revision);
        changes.then_some(next)
    }

    /// Checks that executing the operation on `state` gives its recorded response.
    fn check_response(&self, state: &State, completed: &Completed) -> Result<(), Mismatch> {
        let holds = |(key, condition): &(u32, Condition)| {
            state.keys[self.local_index(*key)].holds(*condition)
        };
        let compares = &completed.request.compares;
        if compares.iter().all(holds) != completed.succeeded {
            let outcome = match completed.succeeded {
                true => "passed",
                false => "failed",
            };
            let keys = compares.iter().map(|(key, _)| self.show(state, *key));
            let keys = keys.collect::<Vec<_>>().join(", ");
            return Err(Mismatch(format!("its comparisons {outcome}, but {keys}")));
        }
        let mut own_writes: BTreeMap<u32, u32> = BTreeMap::new();
        for (action, result) in completed.executed() {
            match (action, result) {
                (Action::Put { key, value }, _) => {
                    own_writes.insert(*key, *value);
                }
                (Action::Delete(keys), ActionResult::Deleted(count)) => {
                    let exists = |key: &u32| match own_writes.get(key) {
                        Some(value) => *value != ABSENT,
                        None => state.keys[self.local_index(*key)].value != ABSENT,
                    };
                    let deleted: Vec<_> = keys.clone().filter(exists).collect();
                    if deleted.len() as i64 != *count {
                        let existing = deleted.len();
                        return Err(Mismatch(format!(
                            "it reported {count} deleted keys, but {existing} existed"
                        )));
                    }
                    own_writes.extend(deleted.into_iter().map(|key| (key, ABSENT)));
                }
                (Action::Get(keys), ActionResult::Got(found)) => {
                    self.check_read(state, completed.revision, &own_writes, keys, found)?;
                }
                _ => unreachable!("compilation matched each result to its step"),
            }
        }
        Ok(())
    }

    fn check_read(
        &self,
        state: &State,
        revision: i64,
        own_writes: &BTreeMap<u32, u32>,
        keys: &Range<u32>,
        found: &[(u32, u32, i64)],
    ) -> Result<(), Mismatch> {
        let mut found = found.iter().peekable();
        for key in keys.clone() {
            let expected = match own_writes.get(&key) {
                Some(&ABSENT) => (ABSENT, 0),
                Some(value) => (*value, revision),
                None => {
                    let key = &state.keys[self.local_index(key)];
                    (key.value, key.mod_revision)
                }
            };
            let seen = found.next_if(|(seen, ..)| *seen == key);
            let seen = seen.map_or((ABSENT, 0), |(_, value, at)| (*value, *at));
            if expected != seen {
                let seen = self.show_value(seen.0, seen.1);
                return Err(Mismatch(format!(
                    "it read key {:?} as {seen}, but {}",
                    self.compiled.keys[key as usize],
                    self.show(state, key)
                )));
            }
        }
        Ok(())
    }

    /// Applies a completed operation to `state`, and records what the operation's reads and
    /// comparisons revealed about each key. The caller must ensure that the operation's response is
    /// consistent with `state`.
    fn apply_completed(&self, state: &mut State, completed: &Completed) {
        let revision = completed.revision;
        let is_single = completed.request.compares.len() == 1;
        // If the operation writes, it creates `revision`, so its comparisons saw the state at
        // `revision - 1`. A read-only operation saw the state at `revision`.
        let compared_at = revision - i64::from(completed.writes);
        for (key, condition) in &completed.request.compares {
            let key = &mut state.keys[self.local_index(*key)];
            match condition {
                Condition::ModRevision(_) if completed.succeeded => key.observe(compared_at),
                _ if completed.succeeded || is_single => {
                    key.comparisons
                        .push((compared_at, *condition, completed.succeeded));
                }
                _ => {}
            }
        }
        for (action, result) in completed.executed() {
            match (action, result) {
                (Action::Put { key, value }, _) => {
                    state.set(self.local_index(*key), *value, revision)
                }
                (Action::Delete(keys), _) => {
                    for index in self.local_range(keys) {
                        if state.keys[index].value != ABSENT {
                            state.set(index, ABSENT, revision);
                        }
                    }
                }
                (Action::Get(keys), _) => {
                    for index in self.local_range(keys) {
                        state.keys[index].observe(revision);
                    }
                }
            }
        }
    }

    fn show(&self, state: &State, key: u32) -> String {
        let it = &state.keys[self.local_index(key)];
        let value = self.show_value(it.value, it.mod_revision);
        format!("key {:?} was {value}", self.compiled.keys[key as usize])
    }

    fn show_value(&self, value: u32, revision: i64) -> String {
        match self.compiled.values.get(value as usize) {
            Some(value) => format!("{value:?} (mod revision {revision})"),
            None => "absent".to_owned(),
        }
    }
}
