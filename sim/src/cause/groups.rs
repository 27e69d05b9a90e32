//! Groups failures by root cause. Failures are compared by the simulation step that first made the
//! state of their run invalid (the [`Origin`]).
//!
//! The violated property and the injected faults are poor criteria. One bug can violate several
//! properties, depending on which checker notices the invalid state first, and many kinds of faults
//! can trigger the same bug. The origin varies far less. Finding the origin takes only a few
//! reruns, and the test case does not have to be minimized first.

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

/// Groups the failures by origin, the point at which a run first went wrong. Failures share a group
/// if [`Origin::is_like`] holds for their origins. Each input is a pair of a caller-chosen failure
/// ID and that failure's origin. Returns the largest group first.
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
