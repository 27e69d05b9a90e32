//! Filters stale append rejections before raft-rs sees them.
//!
//! A rejection carries a hint: the index from which the leader should retry. While raft-rs is
//! probing a follower, it rewinds to that index even if the follower has since acknowledged later
//! entries. A reordered or duplicated rejection would thus make the leader resend entries that the
//! follower already has, or send a snapshot if those entries are compacted.

use raft::{ProgressState, eraftpb};

use super::Consensus;

impl Consensus {
    /// Filters stale append rejections on the leader, before raft-rs sees them.
    ///
    /// - If the follower has already acknowledged the rejected index, returns `None` to drop the
    ///   rejection.
    /// - If the rejection's hint is below the follower's match index, raises the hint to the match
    ///   index. This keeps the leader from going back too far in its log.
    ///
    /// All other messages are returned unchanged. That includes rejections from a follower in the
    /// `Replicate` state, because raft-rs itself ignores stale rejections in that state.
    pub(super) fn filter_stale_rejection(
        &mut self,
        mut message: eraftpb::Message,
    ) -> Option<eraftpb::Message> {
        let is_rejection =
            message.get_msg_type() == eraftpb::MessageType::MsgAppendResponse && message.reject;
        if !is_rejection || !self.is_leader() {
            return Some(message);
        }
        let last = self.last_index().0;
        let Some(progress) = self.raw.raft.mut_prs().get_mut(message.from) else {
            return Some(message);
        };
        let matched = progress.matched;
        // This follower has sent only receipts. Use its hint, or raft-rs would rewind to index 1.
        if progress.state == ProgressState::Replicate && matched == 0 {
            progress.become_probe();
            progress.next_idx = message.index.min(last) + 1;
        }
        if progress.state == ProgressState::Replicate {
            return Some(message); // raft-rs itself ignores stale rejections from a follower in the `Replicate` state.
        }
        if message.index <= matched {
            return None;
        }
        let log = &self.raw.raft.raft_log;
        let hinted_index = if message.log_term > 0 {
            log.find_conflict_by_term(message.reject_hint, message.log_term)
                .0
        } else {
            message.reject_hint
        };
        if hinted_index < matched {
            message.reject_hint = matched;
            message.log_term = 0;
        }
        Some(message)
    }
}
