//! Measures how accurately failures are grouped by cause. Ideally, all failures from one injected
//! bug form one group, and no group mixes failures from different bugs.

use std::collections::BTreeMap;

use quorate_core::bugs::Bug;

use super::{BugTarget, parallel_for_each};
use crate::search::cause::{Group, Origin, group};

/// Failures of several injected bugs, grouped by their diagnosed cause.
#[derive(Debug)]
pub struct Grouping {
    /// The groups. Each group identifies its failures by their indexes in `bugs`.
    pub groups: Vec<Group>,
    /// For each failure, the injected bug that caused it.
    pub bugs: Vec<Bug>,
}

impl Grouping {
    /// Finds failing runs for the injected bugs in `targets`, at most `failures` runs per bug. Then
    /// groups the runs of all bugs together by their diagnosed cause. Calls `on_progress` with the
    /// number of failing runs found so far.
    pub fn find(
        targets: &[BugTarget],
        failures: u64,
        from: u64,
        seeds_max: u64,
        jobs: usize,
        mut on_progress: impl FnMut(usize),
    ) -> Self {
        let find = |index: usize| {
            let target = &targets[index];
            let seeds = from..from + failures * seeds_max;
            let origins = seeds.filter_map(|seed| Origin::find(&target.sample(seed)));
            target.with_bug(|| origins.take(failures as usize).collect::<Vec<_>>())
        };
        let mut found = Vec::new();
        parallel_for_each(jobs, targets.len(), find, |index, origins| {
            found.extend(origins.into_iter().map(|it| (targets[index].bug, it)));
            on_progress(found.len());
        });
        found.sort_by_key(|(bug, _)| bug.id());
        let (bugs, origins): (_, Vec<_>) = found.into_iter().unzip();
        let groups = group(origins.into_iter().enumerate());
        Self { groups, bugs }
    }

    /// Returns the ID of each injected bug that caused failures in `group`, with the number of
    /// those failures. The bug with the most failures comes first.
    pub fn bugs_of(&self, group: usize) -> Vec<(&'static str, usize)> {
        let mut counts = BTreeMap::<_, usize>::new();
        for failure in &self.groups[group].failures {
            *counts.entry(self.bugs[*failure].id()).or_default() += 1;
        }
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(id, count)| (usize::MAX - count, *id));
        counts
    }

    /// Returns the number of failures that were put in the correct group.
    ///
    /// Each group is labeled with the injected bug that caused the largest number of its failures.
    /// If several groups have the same label, only the group with the most failures from that bug
    /// keeps it. A failure is in the correct group if the group's label is the bug that caused the
    /// failure.
    pub fn correct_count(&self) -> usize {
        let mut largest = BTreeMap::new();
        for (id, count) in (0..self.groups.len()).filter_map(|it| self.bugs_of(it).first().copied())
        {
            let known = largest.entry(id).or_insert(0);
            *known = count.max(*known);
        }
        largest.values().sum()
    }
}
