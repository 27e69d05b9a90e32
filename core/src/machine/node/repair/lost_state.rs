//! Recognizes the Raft messages which prove that this member's history is not its cluster's.

use quorate_proto::raftpb::{Message, MessageType};

use crate::machine::node::context::Context;
use crate::primitives::repair::{Cause, is_restored};
use crate::primitives::types::{Index, MemberId, Term};
use crate::protocol::interface::StopReason;

/// Stops the node if `message` is such a proof.
pub(in crate::machine::node) fn stop_if_proven(cx: &mut Context, message: &Message) {
    if is_from_second_leader(cx, message) {
        let problem = format!(
            "split brain: this member leads a cluster of its own, but member {:x} leads another \
             with the same cluster ID",
            message.from
        );
        let cause = match cx.state.store.revision().0 > 1 {
            true => Cause::Conflict(problem),
            false => Cause::Damaged(problem),
        };
        cx.lifecycle.stop(StopReason::LostState(cause), &mut cx.out);
    } else if let Some(commit) = cx.consensus.lost_commit_index(message) {
        // A rejoin would undo a restore.
        let last = (cx.consensus.last_index(), cx.consensus.last_term());
        if is_restored(last, cx.state.index, cx.state.store.revision()) {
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

/// Stops the node, and returns `true`, if the committed entry at `index` and `term` cannot be among
/// those in the `db` file. That happens if the cluster was rolled back and this file was not. Terms
/// never decrease within one history, and the first entry after a rollback has a new term.
pub(in crate::machine::node) fn stop_if_forked(cx: &mut Context, index: Index, term: Term) -> bool {
    let state = &cx.state;
    // A file from etcd 3.5 or older can lack its term until the membership has caught up.
    let is_forked = index <= state.index
        && (1..term.0).contains(&state.term.0)
        && state.membership_index() == state.index;
    if is_forked {
        let cause = Cause::Diverged(format!(
            "member/snap/db ends at index {} in term {}, but the cluster's entry {} is from term \
             {}; the other files or members were restored, and this file was not",
            state.index.0, state.term.0, index.0, term.0
        ));
        cx.lifecycle.stop(StopReason::LostState(cause), &mut cx.out);
    }
    is_forked
}
