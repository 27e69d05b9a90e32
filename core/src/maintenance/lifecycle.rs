//! The decisions that a host makes when it starts or stops a member. The server and the simulator
//! both call these functions, so that the simulator tests the server's policy and not a copy.

use crate::machine::node::Status;
use crate::primitives::repair::{Cause, is_restored};

/// Returns whether only an operator may discard the member's data, even with `--auto-rejoin`.
pub fn needs_operator(cause: &Cause) -> bool {
    cause.needs_operator()
}

/// Returns whether a member that has stopped for `cause` must record that in its rejoin journal.
/// Without the journal, a member in conflict would accept more writes after each restart.
pub fn must_condemn(cause: &Cause, auto_rejoin: bool) -> bool {
    auto_rejoin || needs_operator(cause)
}

/// Returns whether a rejoining member may delete its old files to free space. The quorum that
/// outvoted a diverged member could consist of copies of one wrong member.
pub fn may_delete_old_files(cause: &Cause) -> bool {
    !matches!(cause, Cause::Diverged(_))
}

/// Returns whether the member holds restored data that no elected leader has extended.
pub fn is_freshly_restored(status: &Status) -> bool {
    is_restored(status.last, status.applied, status.revision)
}
