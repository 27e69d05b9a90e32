//! Which failures have the same cause: those whose runs went wrong in the same way.
//!
//! One bug breaks several properties, depending on who meets its damage first, and with all kinds of faults. What it does at
//! its [`Origin`] varies far less, and is known after a few runs, without making any of them small.

use super::Origin;

/// Failures with the same cause.
#[derive(Clone, Debug)]
pub struct Group {
    /// Where the first of them went wrong.
    pub origin: Origin,
    /// The failures, by whatever numbers the caller gives them; first the one that went wrong soonest.
    pub failures: Vec<usize>,
}

/// The groups of these failures, the largest first.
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
