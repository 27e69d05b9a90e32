//! Injected bugs in the rejoin protocol. They have their own switch, because [`super::Bug`] is a
//! released, exhaustive enum.

use std::cell::Cell;

use crate::repair::Verdict;

/// A bug that can be injected into the rejoin protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RejoinBug {
    /// A member that has lost its data starts under its old ID.
    OldId,
    /// An empty member bootstraps a cluster once a majority of the initial members is empty.
    MajorityBootstrap,
}

impl RejoinBug {
    /// Every bug, with its name on the command line.
    pub const ALL: &[(&str, Self)] = &[
        ("old-id", Self::OldId),
        ("majority-bootstrap", Self::MajorityBootstrap),
    ];
}

thread_local! {
    static INJECTED: Cell<Option<RejoinBug>> = const { Cell::new(None) };
}

/// Enables `bug` on the current thread, in place of any other rejoin bug.
pub fn inject(bug: Option<RejoinBug>) {
    INJECTED.set(bug);
}

pub(crate) fn reuse_old_id(verdict: Verdict) -> Verdict {
    match verdict {
        Verdict::Ready { old, .. } if INJECTED.get() == Some(RejoinBug::OldId) => {
            Verdict::Granted(old)
        }
        _ => verdict,
    }
}

pub(crate) fn trust_a_majority(mut unconfirmed: Vec<&str>, peers: usize) -> Vec<&str> {
    if INJECTED.get() == Some(RejoinBug::MajorityBootstrap) && 2 * unconfirmed.len() <= peers {
        unconfirmed.clear();
    }
    unconfirmed
}
