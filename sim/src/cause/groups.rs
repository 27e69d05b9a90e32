//! Groups failures by root cause, by comparing where the state of each run first became invalid.
//!
//! One bug can violate several properties, depending on which checker notices the invalid state
//! first, and can be triggered by many kinds of faults. The step that first makes the state invalid
//! (the [`Origin`]) varies far less. Finding it takes only a few reruns, and the test case does not
//! have to be minimized first.

use super::Origin;

/// Failures with the same cause.
#[derive(Clone, Debug)]
pub struct Group {
    /// Where the run first went wrong, for the first element of `failures`.
    pub origin: Origin,
    /// The IDs that the caller passed to [`group`] for these failures. The failure whose run went
    /// wrong at the earliest event comes first.
    pub failures: Vec<usize>,
}

/// Groups failures whose runs first went wrong in the same way ([`Origin::is_like`]). Each failure
/// is given as a caller-chosen ID and its origin. Returns the largest group first.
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
