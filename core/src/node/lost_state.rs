//! Recognizes the Raft messages which prove that this member's history is not its cluster's.

use quorate_proto::raftpb::{Message, MessageType};

use super::context::Context;
use crate::interface::StopReason;
use crate::repair::Cause;
use crate::types::{MemberId, Term};

/// Stops the node if `message` is such a proof.
pub(super) fn stop_if_proven(cx: &mut Context, message: &Message) {
    let has_data = cx.state.store.revision().0 > 1;
    if is_from_second_leader(cx, message) {
        let problem = format!(
            "split brain: this member leads a cluster of its own, but member {:x} leads another \
             with the same cluster ID",
            message.from
        );
        let cause = match has_data {
            true => Cause::Conflict(problem),
            false => Cause::Damaged(problem),
        };
        cx.lifecycle.stop(StopReason::LostState(cause), &mut cx.out);
    } else if let Some(commit) = cx.consensus.lost_commit_index(message) {
        // Only a restore creates data without an election. A rejoin would undo it.
        if has_data && cx.consensus.last_term() == Term(1) {
            return cx.lifecycle.stop(StopReason::PartialRestore, &mut cx.out);
        }
        let cause = Cause::Damaged(format!(
            "this member acknowledged the entries up to index {}, but its WAL ends at index {}; \
             its data directory was emptied, truncated or replaced with an old copy",
            commit.0,
            cx.consensus.last_index().0
        ));
        cx.lifecycle.stop(StopReason::LostState(cause), &mut cx.out);
    }
}

/// A sole voter that has applied its whole log knows every member that its cluster ever had. Another
/// leader thus means that this member lost its disk, and bootstrapped the same cluster again.
///
/// A member that has removed others is exempt: an operator may have used `--force-new-cluster`.
fn is_from_second_leader(cx: &Context, message: &Message) -> bool {
    let (consensus, membership) = (&cx.consensus, &cx.state.membership);
    message.kind() == Ok(MessageType::MsgHeartbeat)
        && consensus.is_leader()
        && consensus.is_single_voter()
        && consensus.has_committed_in_term()
        && !consensus.has_pending_change()
        && membership.member(MemberId(message.from)).is_none()
        && membership.removed().next().is_none()
}
