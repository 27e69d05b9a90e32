//! Groups failures by root cause. Two failures are compared by their [`Origin`], which is the first
//! simulation step that made the run's state invalid.
//!
//! Grouping by violated property or by injected fault works poorly. One bug can violate different
//! properties, depending on which checker notices the invalid state first. Many kinds of faults can
//! also trigger the same bug. Failures from one bug differ far less in their origin. Finding the
//! origin takes only a few reruns, and the test case does not have to be minimized first.

use super::Origin;

/// Failures with the same cause.
#[derive(Clone, Debug)]
pub struct Group {
    /// The point at which the run of `failures[0]` first went wrong.
    pub origin: Origin,
    /// The IDs of the failures in this group, as the caller passed them to [`group`]. The first ID
    /// belongs to the run that went wrong earliest.
    pub failures: Vec<usize>,
}

/// Groups failures by their origin, which is the point at which a run first went wrong. Two
/// failures share a group if [`Origin::is_like`] holds for their origins. Each input is a pair: a
/// failure ID that the caller chose, and that failure's origin. Returns the groups from largest to
/// smallest.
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
