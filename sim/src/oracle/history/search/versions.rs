//! The versions of every key, from the completed writes and from the assumed ones.

use std::collections::BTreeSet;
use std::ops::Range;

use super::intervals::IntervalIndex;
use crate::oracle::history::compile::{ABSENT, Action, Compiled, Condition};

/// The state in which a write left a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Version {
    /// The value ID, or [`ABSENT`] after a delete.
    pub(super) value: u32,
    /// The revision of the write, or 0 if the key has never been written.
    pub(super) revision: i64,
}

/// One put or delete. The order of the fields is the order of execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Write {
    revision: i64,
    /// The position of the action in its transaction.
    position: u32,
    value: u32,
}

#[derive(Debug)]
pub(super) struct Versions {
    /// The writes, by the key IDs that they change.
    writes: IntervalIndex<Write>,
    /// The key IDs, by the revisions at which they may exist. With this index, a range operation
    /// need not visit every key that its range has ever held. Entries are never removed.
    lifetimes: IntervalIndex<u32>,
    /// The highest revision in any response.
    last: i64,
}

impl Version {
    pub(super) fn mod_revision(self) -> i64 {
        match self.value {
            ABSENT => 0,
            _ => self.revision,
        }
    }

    pub(super) fn holds(self, condition: Condition) -> bool {
        match condition {
            Condition::ModRevision(revision) => self.mod_revision() == revision,
            Condition::Value(value) => self.value == value,
        }
    }
}

impl Write {
    /// Returns a bound that follows every write at `revision`.
    fn after(revision: i64) -> Self {
        Self {
            revision,
            position: u32::MAX,
            value: 0,
        }
    }
}

impl Versions {
    /// Returns the versions that the completed writes created.
    pub(super) fn of(compiled: &Compiled) -> Self {
        let mut versions = Self {
            writes: IntervalIndex::default(),
            lifetimes: IntervalIndex::default(),
            last: compiled.completed.last().map_or(0, |it| it.revision),
        };
        // The latest write comes first, so that each put finds the write that ends its lifetime.
        for it in compiled.completed.iter().rev().filter(|it| it.writes) {
            versions.insert(it.request.branch(it.succeeded), it.revision);
        }
        versions
    }

    /// Returns the version that a read of `key` at `revision` sees.
    pub(super) fn at(&self, key: u32, revision: i64) -> Version {
        let sets = self.writes.at(key);
        let last = sets.filter_map(|it| it.range(..Write::after(revision)).next_back());
        let (revision, value) = last.max().map_or((0, ABSENT), |it| (it.revision, it.value));
        Version { value, revision }
    }

    /// Returns the revision of the first write to `key` after `revision`.
    pub(super) fn next_write(&self, key: u32, revision: i64) -> Option<i64> {
        let sets = self.writes.at(key);
        let next = sets.filter_map(|it| it.range(Write::after(revision)..).next());
        next.min().map(|it| it.revision)
    }

    /// Returns at least those of `keys` that exist at `revision`, or that would exist without an
    /// assumed delete.
    pub(super) fn may_exist(&self, keys: Range<u32>, revision: i64) -> BTreeSet<u32> {
        if keys.len() <= 1 {
            return keys.collect();
        }
        let sets = self.lifetimes.at(revision);
        sets.flat_map(|it| it.range(keys.clone()))
            .copied()
            .collect()
    }

    /// Returns at least the keys whose state changes if `actions` run at `revision`.
    pub(super) fn changed_by(&self, actions: &[Action], revision: i64) -> BTreeSet<u32> {
        let keys = writes(actions, revision).flat_map(|(keys, _)| self.may_exist(keys, revision));
        keys.collect()
    }

    pub(super) fn insert(&mut self, actions: &[Action], revision: i64) {
        for (keys, write) in writes(actions, revision) {
            if write.value != ABSENT {
                let replaced = self.next_write(keys.start, revision);
                let last = replaced.map_or(self.last, |it| it - 1);
                self.lifetimes.insert(revision..=last, keys.start);
            }
            self.writes.insert(keys, write);
        }
    }

    /// Undoes the latest [`insert`](Self::insert) that has not been undone.
    pub(super) fn remove(&mut self, actions: &[Action], revision: i64) {
        for (keys, write) in writes(actions, revision) {
            self.writes.remove(keys, write);
        }
    }
}

/// Returns the puts and deletes among `actions`, with their keys.
fn writes(actions: &[Action], revision: i64) -> impl Iterator<Item = (Range<u32>, Write)> {
    (0..).zip(actions).filter_map(move |(position, action)| {
        let write = Write {
            revision,
            position,
            value: action.written_value()?,
        };
        Some((action.keys(), write))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::history::fixtures::put;
    use crate::oracle::history::{History, Keys, Operation, Step, StepResult};

    /// A queue or a lock uses a new key for each entry, under one prefix.
    #[test]
    fn cost_of_a_range_operation_does_not_grow_with_deleted_keys() {
        let prefix = Keys {
            key: "k".to_owned(),
            range_end: Some("l".to_owned()),
        };
        let mut operations = Vec::new();
        for entry in 1..=1000 {
            operations.push(put(0, &format!("k{entry:04}"), "a", 2 * entry));
            let delete = Operation::of(0, 0, Step::Delete(prefix.clone()));
            operations.push(delete.with_response(5, 2 * entry + 1, vec![StepResult::Deleted(1)]));
        }
        let versions = Versions::of(&Compiled::new(&History(operations)).unwrap());
        for key in 1..=1000 {
            let revision = 2 * i64::from(key);
            assert_eq!(versions.may_exist(0..1001, revision), [key].into());
            assert_eq!(versions.may_exist(0..1001, revision + 1), [].into());
        }
    }
}
