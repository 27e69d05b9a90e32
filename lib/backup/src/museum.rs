//! Bug injection: reintroduces fixed backup bugs, to test that the simulator finds them.
//!
//! This module exists only with the Cargo feature `museum`. That feature also enables the core's,
//! and `core/tests/museum.rs` checks that no shipped binary has it.

use std::cell::Cell;

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bug {
    /// A leader chooses a timeline without confirming its leadership, so a deposed leader mistakes
    /// its successor for another cluster.
    DeposedLeader,
    /// Retention treats every earlier timeline as its own, even if another cluster wrote it.
    ForeignRetention,
    /// A leader that resumes a timeline assumes that it has a snapshot, until a listing shows
    /// otherwise.
    AssumedSnapshot,
    /// A leader that cannot verify the newest timeline resumes one of its predecessors.
    SupersededTimeline,
}

impl Bug {
    /// Every bug, with its name on the command line.
    pub const ALL: &[(&str, Self)] = &[
        ("deposed-leader", Self::DeposedLeader),
        ("foreign-retention", Self::ForeignRetention),
        ("assumed-snapshot", Self::AssumedSnapshot),
        ("superseded-timeline", Self::SupersededTimeline),
    ];
}

thread_local! {
    static INJECTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Enables `bug` on the current thread, in place of any other bug.
pub fn inject(bug: Option<Bug>) {
    INJECTED.set(bug);
}

pub(crate) fn is_injected(bug: Bug) -> bool {
    INJECTED.get() == Some(bug)
}
