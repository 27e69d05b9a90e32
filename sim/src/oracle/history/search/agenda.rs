//! Tracks the checks that must run, or run again because a key that they depend on has changed.

use std::collections::BTreeSet;
use std::ops::Range;

use super::intervals::IntervalIndex;

/// The comparison of one operation with the versions at `revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Check {
    pub(super) revision: i64,
    pub(super) subject: Subject,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// The response of the completed operation with this index.
    Response(u32),
    /// The branch of the write that is assumed at the next revision.
    Assumption,
}

#[derive(Debug, Default)]
pub(super) struct Agenda {
    /// The checks that have not passed since their keys last changed.
    pending: BTreeSet<Check>,
    /// The checks, by the key IDs that they depend on.
    dependents: IntervalIndex<Check>,
}

impl Check {
    /// Returns the check of the write that is assumed at `revision`.
    pub(super) fn of_assumption(revision: i64) -> Self {
        Self {
            revision: revision - 1,
            subject: Subject::Assumption,
        }
    }
}

impl Agenda {
    pub(super) fn add(&mut self, check: Check, ranges: impl Iterator<Item = Range<u32>>) {
        self.pending.insert(check);
        for keys in ranges {
            self.dependents.insert(keys, check);
        }
    }

    pub(super) fn remove(&mut self, check: Check, ranges: impl Iterator<Item = Range<u32>>) {
        self.pending.remove(&check);
        for keys in ranges {
            self.dependents.remove(keys, check);
        }
    }

    /// Returns the pending check with the lowest revision.
    pub(super) fn first(&self) -> Option<Check> {
        self.pending.first().copied()
    }

    pub(super) fn mark_passed(&mut self, check: Check) {
        self.pending.remove(&check);
    }

    /// Schedules the checks that see `key` at one of `revisions` again, and returns their number.
    pub(super) fn invalidate(&mut self, key: u32, revisions: Range<i64>) -> u64 {
        let first_at = |revision: i64| Check {
            revision,
            subject: Subject::Response(0),
        };
        let checks = first_at(revisions.start)..first_at(revisions.end);
        let mut count = 0;
        for check in self
            .dependents
            .at(key)
            .flat_map(|it| it.range(checks.clone()))
        {
            self.pending.insert(*check);
            count += 1;
        }
        count
    }
}
