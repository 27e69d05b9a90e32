//! The released switch for the backup bugs, as an adapter to the core's registry of injected bugs.

use quorate_core::internal::bugs;

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the registry describes each bug")]
pub enum Bug {
    DeposedLeader,
    ForeignRetention,
    AssumedSnapshot,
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

/// Enables `bug` on the current thread, in place of any other bug of this type.
pub fn inject(bug: Option<Bug>) {
    for (id, it) in Bug::ALL {
        bugs::set_injected(
            bugs::Bug::find(id).expect("a registered bug"),
            bug == Some(*it),
        );
    }
}
