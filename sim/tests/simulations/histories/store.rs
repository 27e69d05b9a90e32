//! A key-value store that executes one operation at a time, and a linearizability checker that
//! tries every execution on it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_sim::oracle::history::{
    Compare, CompareCondition, History, KeyValue, Keys, Operation, OperationResponse, Step,
    StepResult,
};

/// Maps each key to its value and mod revision.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Store(pub(super) BTreeMap<String, (String, i64)>);

impl Store {
    pub(super) fn mod_revision(&self, key: &str) -> i64 {
        self.0.get(key).map_or(0, |(_, at)| *at)
    }

    /// Executes `operation`, whose writes get `revision`. Returns whether its comparisons held, and
    /// its results.
    pub(super) fn execute(
        &mut self,
        operation: &Operation,
        revision: i64,
    ) -> (bool, Vec<StepResult>) {
        let succeeded = operation.compares.iter().all(|it| self.holds(it));
        let steps = match succeeded {
            true => &operation.success,
            false => &operation.failure,
        };
        let results = steps.iter().map(|step| match step {
            Step::Put { key, value } => {
                self.0.insert(key.clone(), (value.clone(), revision));
                StepResult::Put
            }
            Step::Get(keys) => StepResult::Got(self.get(keys)),
            Step::Delete(keys) => {
                let found = self.get(keys).into_iter();
                StepResult::Deleted(found.filter_map(|it| self.0.remove(&it.key)).count() as i64)
            }
        });
        (succeeded, results.collect())
    }

    fn holds(&self, compare: &Compare) -> bool {
        match &compare.is {
            CompareCondition::ModRevision(at) => self.mod_revision(&compare.key) == *at,
            CompareCondition::Value(value) => {
                self.0.get(&compare.key).is_some_and(|it| it.0 == *value)
            }
        }
    }

    fn get(&self, keys: &Keys) -> Vec<KeyValue> {
        let is_selected = |key: &String| match &keys.range_end {
            Some(end) => key < end,
            None => *key == keys.key,
        };
        let later = self.0.range(keys.key.clone()..);
        let selected = later.take_while(|(key, _)| is_selected(key));
        let kvs = selected.map(|(key, (value, at))| KeyValue {
            key: key.clone(),
            value: value.clone(),
            mod_revision: *at,
        });
        kvs.collect()
    }

    fn explains(&mut self, (operation, response): &(&Operation, &OperationResponse)) -> bool {
        let (succeeded, results) = self.execute(operation, response.revision);
        succeeded == response.succeeded && results == response.results
    }
}

pub(super) fn is_write(results: &[StepResult]) -> bool {
    let changes = |it: &StepResult| matches!(it, StepResult::Put | StepResult::Deleted(1..));
    results.iter().any(changes)
}

/// Returns the mod revisions that operations compared or read.
fn mod_revisions(history: &History) -> BTreeSet<i64> {
    let mut revisions = BTreeSet::new();
    for operation in &history.0 {
        for compare in &operation.compares {
            if let CompareCondition::ModRevision(at) = compare.is {
                revisions.insert(at);
            }
        }
        for result in operation.answer.iter().flat_map(|it| &it.results) {
            if let StepResult::Got(kvs) = result {
                revisions.extend(kvs.iter().map(|it| it.mod_revision));
            }
        }
    }
    revisions
}

/// Decides linearizability in exponential time: at each revision that no completed write has, it
/// tries every lost write, and none.
pub(super) fn is_linearizable(history: &History) -> bool {
    let operations = history.0.iter();
    let completed = operations.filter_map(|it| Some((it, it.answer.as_ref()?)));
    let completed: Vec<_> = completed.collect();
    let floor = |operation: &Operation| {
        let responses = completed.iter().map(|(_, response)| response);
        let earlier = responses.filter(|it| it.ended_ns < operation.began_ns);
        earlier.map(|it| it.revision).max().unwrap_or(0)
    };
    if completed.iter().any(|(operation, response)| {
        response.revision - i64::from(is_write(&response.results)) < floor(operation)
    }) {
        return false;
    }
    let lost: Vec<_> = history.0.iter().filter(|it| it.answer.is_none()).collect();
    let mentioned = mod_revisions(history);
    // Each state has a store, and a bit for each lost write that has taken effect.
    let mut states = BTreeSet::from([(Store::default(), 0_u64)]);
    for revision in 1..=completed.iter().map(|it| it.1.revision).max().unwrap() {
        let at_revision = completed.iter().filter(|it| it.1.revision == revision);
        let (writes, reads): (Vec<_>, Vec<_>) = at_revision.partition(|it| is_write(&it.1.results));
        // No operation can distinguish the other mod revisions, so their states can merge.
        let mod_revision = *mentioned.get(&revision).unwrap_or(&i64::MAX);
        let mut next = BTreeSet::new();
        for (mut store, used) in states {
            for (bit, write) in lost.iter().enumerate().filter(|_| writes.is_empty()) {
                if used & 1 << bit == 0 && floor(write) < revision {
                    let mut changed = store.clone();
                    if is_write(&changed.execute(write, mod_revision).1) {
                        next.insert((changed, used | 1 << bit));
                    }
                }
            }
            if writes.len() <= 1 && writes.iter().all(|it| store.explains(it)) {
                next.insert((store, used));
            }
        }
        next.retain(|(store, _)| reads.iter().all(|it| store.clone().explains(it)));
        states = next;
    }
    !states.is_empty()
}
