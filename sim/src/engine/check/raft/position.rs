//! The part of a member's Raft state that the checkers observe after each step.

use std::fmt;

/// The Raft state that a member reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The current term.
    pub term: u64,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// Whether the member considers itself the leader.
    pub leads: bool,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (term, committed, applied) = (self.term, self.committed, self.applied);
        write!(
            f,
            "term {term}, commit index {committed}, applied index {applied}"
        )
    }
}
