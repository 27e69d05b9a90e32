//! Preprocesses a history for the linearizability search: interns keys and values, sorts completed
//! operations by revision, and partitions the keys into groups that can be checked independently.
//!
//! This module also finds the errors that need no search: responses that do not match their
//! requests, two writes at one revision, and revisions that contradict real-time order.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Range;

use super::{CompareCondition, History, HistoryError, Keys, Operation, Step, StepResult};

/// The value ID of a key that does not exist.
pub(super) const ABSENT: u32 = u32::MAX;

/// A history whose keys and values are replaced by integer IDs.
#[derive(Debug)]
pub(super) struct Compiled {
    /// All keys in sorted order. A key's ID is its index.
    pub(super) keys: Vec<String>,
    /// All values, indexed by ID.
    pub(super) values: Vec<String>,
    /// The completed operations, sorted by revision. Within a revision, the write comes first.
    pub(super) completed: Vec<Completed>,
    pub(super) indeterminate: Vec<Indeterminate>,
    /// The revisions of the completed writes, as sorted, inclusive ranges.
    write_revisions: Vec<(i64, i64)>,
    /// The key versions that some operation saw, but that no completed write created. They must
    /// come from writes that received no response.
    pub(super) observed: ObservedWrites,
    /// The group number of each key, indexed by key ID. No operation touches keys from two groups,
    /// so each group is checked separately.
    pub(super) group_of: Vec<u32>,
    pub(super) groups: usize,
}

/// The key versions that clients read, but whose mod revision matches no acknowledged write. These
/// versions must come from writes that received no response.
#[derive(Debug, Default)]
pub(super) struct ObservedWrites {
    /// Maps a mod revision to the (key ID, value ID) of each version that was seen with it. A
    /// successful comparison reveals no value.
    pub(super) versions_at: HashMap<i64, HashSet<(u32, Option<u32>)>>,
    /// Maps (key ID, value ID) to the lowest and highest mod revision that reads returned with it.
    pub(super) revisions_of: HashMap<(u32, u32), (i64, i64)>,
}

/// The request part of a client operation, with its keys and values replaced by integer IDs.
#[derive(Clone, Debug)]
pub(super) struct CompiledRequest {
    /// The operation's index in the history.
    pub(super) operation: usize,
    pub(super) compares: Vec<(u32, Condition)>,
    pub(super) success: Vec<Action>,
    pub(super) failure: Vec<Action>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Condition {
    ModRevision(i64),
    Value(u32),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Action {
    Put { key: u32, value: u32 },
    Get(Range<u32>),
    Delete(Range<u32>),
}

/// An operation that received a response.
#[derive(Debug)]
pub(super) struct Completed {
    pub(super) request: CompiledRequest,
    pub(super) start_ns: u64,
    pub(super) ended_ns: u64,
    pub(super) revision: i64,
    pub(super) succeeded: bool,
    pub(super) writes: bool,
    /// The results of the transaction branch that ran (`success` or `failure`), one per `Action`.
    pub(super) results: Vec<ActionResult>,
}

#[derive(Clone, Debug)]
pub(super) enum ActionResult {
    Put,
    /// The (key ID, value ID, mod revision) of each key-value pair that a read returned.
    Got(Vec<(u32, u32, i64)>),
    Deleted(i64),
}

/// A write without a response, which may or may not have taken effect.
#[derive(Debug)]
pub(super) struct Indeterminate {
    pub(super) request: CompiledRequest,
    pub(super) start_ns: u64,
    /// The highest revision that any operation had returned before this write started. If the write
    /// took effect, it did so at a revision above `floor`.
    pub(super) floor: i64,
    /// The ID of the write's equivalence class. Writes in the same class differ only in values that
    /// no operation read or compared, so the linearizability checker treats them as
    /// interchangeable.
    pub(super) kind: usize,
}

impl CompiledRequest {
    /// Returns the key ranges that the request compares, reads or writes.
    pub(super) fn key_ranges(&self) -> impl Iterator<Item = Range<u32>> + '_ {
        self.keys_compared().chain(self.actions().map(Action::keys))
    }

    pub(super) fn keys_compared(&self) -> impl Iterator<Item = Range<u32>> + '_ {
        self.compares.iter().map(|(key, _)| *key..*key + 1)
    }

    /// Returns the actions of both branches.
    pub(super) fn actions(&self) -> impl Iterator<Item = &Action> {
        self.success.iter().chain(&self.failure)
    }

    /// Returns the actions that run, given whether all comparisons hold.
    pub(super) fn branch(&self, succeeded: bool) -> &[Action] {
        match succeeded {
            true => &self.success,
            false => &self.failure,
        }
    }
}

impl Completed {
    /// Returns the revision of the state that the operation saw, before its own writes.
    pub(super) fn revision_seen(&self) -> i64 {
        self.revision.saturating_sub(self.writes.into())
    }

    /// Returns the keys that the response depends on.
    pub(super) fn keys_seen(&self) -> impl Iterator<Item = Range<u32>> + '_ {
        let actions = self.request.branch(self.succeeded).iter();
        let reading = actions.filter(|it| !matches!(it, Action::Put { .. }));
        let compared = self.request.keys_compared();
        compared.chain(reading.map(Action::keys))
    }

    /// Returns the (key ID, value ID, mod revision) of each key-value pair that the operation read.
    fn pairs_read(&self) -> impl Iterator<Item = &(u32, u32, i64)> {
        self.results.iter().flat_map(|result| match result {
            ActionResult::Got(found) => &found[..],
            _ => &[],
        })
    }
}

impl Action {
    pub(super) fn keys(&self) -> Range<u32> {
        match self {
            Self::Put { key, .. } => *key..*key + 1,
            Self::Get(keys) | Self::Delete(keys) => keys.clone(),
        }
    }

    /// Returns the ID of the value that this action writes. For a delete, the ID is [`ABSENT`].
    /// Returns `None` for a read.
    pub(super) fn written_value(&self) -> Option<u32> {
        match self {
            Self::Put { value, .. } => Some(*value),
            Self::Delete(_) => Some(ABSENT),
            Self::Get(_) => None,
        }
    }
}

/// Returns the (key ID, value ID) of each put among `actions`.
pub(super) fn puts<'a>(
    actions: impl IntoIterator<Item = &'a Action>,
) -> impl Iterator<Item = (u32, u32)> {
    actions.into_iter().filter_map(|action| match *action {
        Action::Put { key, value } => Some((key, value)),
        _ => None,
    })
}

/// Returns the ID of the last value that `actions` write to `key`, if they write it.
pub(super) fn last_written(actions: &[Action], key: u32) -> Option<u32> {
    let on_key = actions.iter().filter(|it| it.keys().contains(&key));
    on_key.rev().find_map(Action::written_value)
}

impl Compiled {
    pub(super) fn new(history: &History) -> Result<Self, HistoryError> {
        let mut interner = Interner::of(history);
        let (mut completed, mut indeterminate) = (Vec::new(), Vec::new());
        for (operation, source) in history.0.iter().enumerate() {
            let request = interner.compile_request(operation, source);
            let malformed = |reason: &str| HistoryError::Malformed {
                operation,
                reason: reason.to_owned(),
            };
            let Some(response) = &source.answer else {
                if request.actions().all(|it| it.written_value().is_none()) {
                    continue; // A read without a response has no effect.
                }
                indeterminate.push(Indeterminate {
                    request,
                    start_ns: source.began_ns,
                    floor: 0,
                    kind: 0,
                });
                continue;
            };
            let chosen = request.branch(response.succeeded);
            if chosen.len() != response.results.len() {
                return Err(malformed(
                    "the number of results differs from the number of steps",
                ));
            }
            if response.ended_ns < source.began_ns {
                return Err(malformed("its end time is before its start time"));
            }
            if !response.succeeded && request.compares.is_empty() {
                return Err(malformed(
                    "the transaction is marked as failed but has no comparisons",
                ));
            }
            let results = chosen.iter().zip(&response.results);
            let results = results.map(|(action, found)| interner.result(action, found));
            let results: Option<Vec<_>> = results.collect();
            let results = results.ok_or_else(|| malformed("a result does not match its step"))?;
            completed.push(Completed {
                request,
                start_ns: source.began_ns,
                ended_ns: response.ended_ns,
                revision: response.revision,
                succeeded: response.succeeded,
                writes: response.is_write(),
                results,
            });
        }
        completed.sort_by_key(|it: &Completed| (it.revision, !it.writes, it.start_ns));
        let write_revisions = collect_write_revisions(&completed)?;
        let observed = ObservedWrites::of(&completed, &write_revisions);
        set_kinds(&completed, &mut indeterminate, &observed);
        let mut compiled = Self {
            group_of: vec![0; interner.keys.len()],
            groups: 0,
            keys: interner.keys,
            values: interner.values,
            completed,
            indeterminate,
            write_revisions: consecutive_runs(write_revisions.iter()),
            observed,
        };
        compiled.partition_keys();
        compiled.set_floors();
        Ok(compiled)
    }

    /// Checks real-time order. If operation A finished before operation B started, B's revision
    /// must be at least A's, and strictly higher if B is a write.
    pub(super) fn check_real_time(&self) -> Result<(), HistoryError> {
        let mut by_start: Vec<_> = self.completed.iter().collect();
        by_start.sort_by_key(|it| it.start_ns);
        let mut finished = FinishedCursor::of(&self.completed);
        for it in by_start {
            let Some(earlier) = finished.before(it.start_ns) else {
                continue;
            };
            let before = earlier.revision;
            if it.revision < before || (it.writes && it.revision == before) {
                let reason = format!(
                    "it returned revision {}, but an operation that finished before it started \
                     had already returned revision {before}",
                    it.revision
                );
                return Err(HistoryError::Violation {
                    operation: it.request.operation,
                    other: Some(earlier.request.operation),
                    reason,
                });
            }
        }
        Ok(())
    }

    /// Returns the highest revision up to `limit` that no completed write has.
    pub(super) fn last_free_revision(&self, limit: i64) -> i64 {
        let runs = &self.write_revisions;
        match runs.get(runs.partition_point(|(_, last)| *last < limit)) {
            Some((first, _)) if *first <= limit => first.saturating_sub(1),
            _ => limit,
        }
    }

    fn set_floors(&mut self) {
        self.indeterminate.sort_by_key(|it| it.start_ns);
        let mut finished = FinishedCursor::of(&self.completed);
        for it in &mut self.indeterminate {
            it.floor = finished.before(it.start_ns).map_or(0, |it| it.revision);
        }
    }

    /// Partitions the keys into independent groups. Two keys share a group if one operation touches
    /// both, or if reads returned the same mod revision for both.
    fn partition_keys(&mut self) {
        let mut sets = UnionFind::new(self.keys.len());
        let completed = self.completed.iter().map(|it| &it.request);
        let indeterminate = self.indeterminate.iter().map(|it| &it.request);
        // All keys in a range must end up in the same group. Visiting every key of every range
        // would be slow, so the ranges are recorded in the difference array `joins`. The sum of
        // `joins[..=k]` is the number of ranges that contain both key `k` and key `k + 1`.
        let mut joins = vec![0_i64; self.keys.len() + 1];
        for request in completed.chain(indeterminate) {
            let ranges = request.key_ranges().filter(|keys| !keys.is_empty());
            let mut first = None;
            for keys in ranges {
                sets.union(*first.get_or_insert(keys.start), keys.start);
                joins[keys.start as usize] += 1;
                joins[keys.end as usize - 1] -= 1;
            }
        }
        let mut covering = 0;
        for key in 1..self.keys.len() as u32 {
            covering += joins[key as usize - 1];
            if covering > 0 {
                sets.union(key - 1, key);
            }
        }
        let mut first: HashMap<i64, u32> = HashMap::new();
        for (key, _, revision) in self.completed.iter().flat_map(Completed::pairs_read) {
            sets.union(*first.entry(*revision).or_insert(*key), *key);
        }
        let mut numbers: BTreeMap<u32, u32> = BTreeMap::new();
        for key in 0..self.keys.len() as u32 {
            let root = sets.find(key);
            let next = numbers.len() as u32;
            self.group_of[key as usize] = *numbers.entry(root).or_insert(next);
        }
        self.groups = numbers.len();
    }
}

/// Returns the revisions of the completed writes, or a violation if two writes share a revision.
fn collect_write_revisions(completed: &[Completed]) -> Result<BTreeSet<i64>, HistoryError> {
    let mut write_revisions = BTreeSet::new();
    let mut before: Option<&Completed> = None;
    for it in completed.iter().filter(|it| it.writes) {
        if let Some(other) = before.filter(|other| other.revision == it.revision) {
            return Err(HistoryError::Violation {
                operation: it.request.operation,
                other: Some(other.request.operation),
                reason: format!("both operations wrote at revision {}", it.revision),
            });
        }
        write_revisions.insert(it.revision);
        before = Some(it);
    }
    Ok(write_revisions)
}

impl ObservedWrites {
    fn of(completed: &[Completed], write_revisions: &BTreeSet<i64>) -> Self {
        let mut observed = Self::default();
        for it in completed {
            for (key, value, revision) in it.pairs_read() {
                if write_revisions.contains(revision) {
                    continue;
                }
                let versions = observed.versions_at.entry(*revision).or_default();
                versions.insert((*key, Some(*value)));
                let revisions = observed.revisions_of.entry((*key, *value));
                let (lowest, highest) = revisions.or_insert((*revision, *revision));
                (*lowest, *highest) = (*revision.min(lowest), *revision.max(highest));
            }
            for (key, condition) in it.request.compares.iter().filter(|_| it.succeeded) {
                if let Condition::ModRevision(revision) = condition
                    && *revision > 0
                    && !write_revisions.contains(revision)
                {
                    let versions = observed.versions_at.entry(*revision).or_default();
                    versions.insert((*key, None));
                }
            }
        }
        observed
    }
}

/// Gives equivalent writes the same `kind`. Two writes are equivalent if they are the same except
/// for put values that no operation read or compared.
fn set_kinds(
    completed: &[Completed],
    indeterminate: &mut [Indeterminate],
    observed: &ObservedWrites,
) {
    let mut observed_values: BTreeSet<u32> = observed.revisions_of.keys().map(|it| it.1).collect();
    let request = indeterminate.iter().map(|it| &it.request);
    for request in completed.iter().map(|it| &it.request).chain(request) {
        for (_, condition) in &request.compares {
            if let Condition::Value(value) = condition {
                observed_values.insert(*value);
            }
        }
    }
    let normalized = |actions: &[Action]| -> Vec<Action> {
        let normalized = actions.iter().map(|action| match action {
            Action::Put { key, value } if !observed_values.contains(value) => Action::Put {
                key: *key,
                value: u32::MAX,
            },
            other => other.clone(),
        });
        normalized.collect()
    };
    let mut kinds = HashMap::new();
    for it in indeterminate {
        let request = &it.request;
        let kind = (
            request.compares.clone(),
            normalized(&request.success),
            normalized(&request.failure),
        );
        let next = kinds.len();
        it.kind = *kinds.entry(kind).or_insert(next);
    }
}

/// Merges ascending numbers into inclusive ranges of consecutive values.
fn consecutive_runs<'a>(numbers: impl Iterator<Item = &'a i64>) -> Vec<(i64, i64)> {
    let mut runs: Vec<(i64, i64)> = Vec::new();
    for &number in numbers {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => runs.push((number, number)),
        }
    }
    runs
}

/// Iterates over completed operations in the order of their end times. Remembers which of the
/// operations visited so far has the highest revision in its response.
struct FinishedCursor<'a> {
    by_end: std::iter::Peekable<std::vec::IntoIter<&'a Completed>>,
    highest: Option<&'a Completed>,
}

impl<'a> FinishedCursor<'a> {
    fn of(completed: &'a [Completed]) -> Self {
        let mut by_end: Vec<_> = completed.iter().collect();
        by_end.sort_by_key(|it| it.ended_ns);
        Self {
            by_end: by_end.into_iter().peekable(),
            highest: None,
        }
    }

    /// Returns the operation with the highest revision among those that finished before `start_ns`.
    /// Successive calls must pass nondecreasing times.
    fn before(&mut self, start_ns: u64) -> Option<&'a Completed> {
        while let Some(it) = self.by_end.next_if(|it| it.ended_ns < start_ns) {
            if self.highest.is_none_or(|old| it.revision > old.revision) {
                self.highest = Some(it);
            }
        }
        self.highest
    }
}

/// Maps keys and values to integer IDs.
struct Interner {
    keys: Vec<String>,
    values: Vec<String>,
    value_numbers: HashMap<String, u32>,
}

impl Interner {
    fn of(history: &History) -> Self {
        let mut keys: BTreeSet<&str> = BTreeSet::new();
        for operation in &history.0 {
            keys.extend(operation.compares.iter().map(|it| it.key.as_str()));
            keys.extend(operation.steps().map(Step::key));
            for found in operation.answer.iter().flat_map(|it| &it.results) {
                if let StepResult::Got(found) = found {
                    keys.extend(found.iter().map(|it| it.key.as_str()));
                }
            }
        }
        Self {
            keys: keys.into_iter().map(str::to_owned).collect(),
            values: Vec::new(),
            value_numbers: HashMap::new(),
        }
    }

    fn key(&self, name: &str) -> u32 {
        self.keys.partition_point(|key| key.as_str() < name) as u32
    }

    fn value(&mut self, value: &str) -> u32 {
        if let Some(number) = self.value_numbers.get(value) {
            return *number;
        }
        let number = self.values.len() as u32;
        self.values.push(value.to_owned());
        self.value_numbers.insert(value.to_owned(), number);
        number
    }

    fn range(&self, keys: &Keys) -> Range<u32> {
        let first = self.key(&keys.key);
        match keys.range_end.as_deref() {
            None => first..first + 1,
            Some("\0") => first..self.keys.len() as u32,
            Some(end) => first..self.key(end).max(first),
        }
    }

    fn compile_request(&mut self, operation: usize, source: &Operation) -> CompiledRequest {
        let mut compares = Vec::new();
        for compare in &source.compares {
            let condition = match &compare.is {
                CompareCondition::ModRevision(revision) => Condition::ModRevision(*revision),
                CompareCondition::Value(value) => Condition::Value(self.value(value)),
            };
            compares.push((self.key(&compare.key), condition));
        }
        CompiledRequest {
            operation,
            compares,
            success: self.actions(&source.success),
            failure: self.actions(&source.failure),
        }
    }

    fn actions(&mut self, steps: &[Step]) -> Vec<Action> {
        let actions = steps.iter().map(|step| match step {
            Step::Put { key, value } => Action::Put {
                key: self.key(key),
                value: self.value(value),
            },
            Step::Get(keys) => Action::Get(self.range(keys)),
            Step::Delete(keys) => Action::Delete(self.range(keys)),
        });
        actions.collect()
    }

    /// Converts the result of one transaction step to the checker's form, in which keys and values
    /// are interned IDs. Returns `None` if the result is not valid for `action`.
    fn result(&mut self, action: &Action, found: &StepResult) -> Option<ActionResult> {
        Some(match (action, found) {
            (Action::Put { .. }, StepResult::Put) => ActionResult::Put,
            (Action::Delete(_), StepResult::Deleted(count)) if *count >= 0 => {
                ActionResult::Deleted(*count)
            }
            (Action::Get(keys), StepResult::Got(found)) => {
                let mut got = Vec::new();
                for it in found {
                    let key = self.key(&it.key);
                    let follows = got.last().is_none_or(|(before, _, _)| *before < key);
                    if !keys.contains(&key) || !follows {
                        return None;
                    }
                    got.push((key, self.value(&it.value), it.mod_revision));
                }
                ActionResult::Got(got)
            }
            _ => return None,
        })
    }
}

/// A union-find structure over key IDs.
struct UnionFind(Vec<u32>);

impl UnionFind {
    fn new(keys: usize) -> Self {
        Self((0..keys as u32).collect())
    }

    fn find(&mut self, key: u32) -> u32 {
        let mut at = key;
        while self.0[at as usize] != at {
            let above = self.0[at as usize];
            self.0[at as usize] = self.0[above as usize];
            at = above;
        }
        at
    }

    fn union(&mut self, one: u32, other: u32) {
        let (one, other) = (self.find(one), self.find(other));
        self.0[one.max(other) as usize] = one.min(other);
    }
}
