//! The versions of every key, from the completed writes and from the assumed ones.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use crate::oracle::history::compile::{ABSENT, Action, Compiled, Condition};

/// The state in which a write left a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Version {
    /// The value ID, or [`ABSENT`] after a delete.
    pub(super) value: u32,
    /// The revision of the write, or 0 if the key has never been written.
    pub(super) revision: i64,
}

/// For each key ID, a map from the revision of a write to the value ID that it wrote.
#[derive(Debug)]
pub(super) struct Versions(Vec<BTreeMap<i64, u32>>);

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

impl Versions {
    /// Returns the versions that the completed writes created.
    pub(super) fn of(compiled: &Compiled) -> Self {
        let mut may_be_created = vec![false; compiled.keys.len()];
        let indeterminate = compiled.indeterminate.iter();
        for action in indeterminate.flat_map(|it| it.request.actions()) {
            if let Action::Put { key, .. } = action {
                may_be_created[*key as usize] = true;
            }
        }
        let mut versions = Self(vec![BTreeMap::new(); compiled.keys.len()]);
        for it in compiled.completed.iter().filter(|it| it.writes) {
            for (key, value) in writes(it.request.branch(it.succeeded)) {
                // A wide delete would otherwise take memory for keys that cannot exist.
                if value != ABSENT
                    || may_be_created[key as usize]
                    || versions.at(key, it.revision).value != ABSENT
                {
                    versions.0[key as usize].insert(it.revision, value);
                }
            }
        }
        versions
    }

    /// Returns the version that a read of `key` at `revision` sees.
    pub(super) fn at(&self, key: u32, revision: i64) -> Version {
        let last = self.0[key as usize].range(..=revision).next_back();
        let (revision, value) = last.map_or((0, ABSENT), |(at, value)| (*at, *value));
        Version { value, revision }
    }

    /// Returns the revision of the first write to `key` after `revision`.
    pub(super) fn next_write(&self, key: u32, revision: i64) -> Option<i64> {
        let mut later = self.0[key as usize].range((Excluded(revision), Unbounded));
        later.next().map(|(at, _)| *at)
    }

    pub(super) fn insert(&mut self, actions: &[Action], revision: i64) {
        for (key, value) in writes(actions) {
            self.0[key as usize].insert(revision, value);
        }
    }

    pub(super) fn remove(&mut self, actions: &[Action], revision: i64) {
        for (key, _) in writes(actions) {
            self.0[key as usize].remove(&revision);
        }
    }
}

/// Returns each (key ID, value ID) that `actions` write, in order.
pub(super) fn writes(actions: &[Action]) -> impl Iterator<Item = (u32, u32)> {
    let writing = actions
        .iter()
        .filter_map(|action| Some((action.keys(), action.written_value()?)));
    writing.flat_map(|(keys, value)| keys.map(move |key| (key, value)))
}
