//! Groups failures by root cause, by comparing the first damage in each run.
//!
//! One bug can violate several properties, depending on which checker notices the damage first, and
//! under many kinds of faults. The bug's [`Origin`] varies far less, and takes only a few reruns to
//! find, with no shrinking.

use super::Origin;

/// Failures with the same cause.
#[derive(Clone, Debug)]
pub struct Group {
    /// The origin of the first failure in `failures`.
    pub origin: Origin,
    /// The caller's IDs of the failures, sorted by the event number of their origin.
    pub failures: Vec<usize>,
}

/// Groups failures that have the same origin. Returns the largest group first.
pub fn group(origins: impl IntoIterator<Item = (usize, Origin)>) -> Vec<Group> {
    let mut origins: Vec<_> = origins.into_iter().collect();
    origins.sort_by_key(|(number, origin)| (origin.event, *number));
    let mut groups: Vec<Group> = Vec::new();
    for (number, origin) in origins {
        match groups.iter_mut().find(|it| it.origin.is_like(&origin)) {
            Some(group) => group.failures.push(number),
            None => groups.push(Group {
                origin,
                failures: vec![number],
            }),
        }
    }
    groups.sort_by_key(|group| std::cmp::Reverse(group.failures.len()));
    groups
}
