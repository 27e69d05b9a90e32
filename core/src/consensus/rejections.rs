//! Rejections of appends that come late.
//!
//! While raft-rs looks for the place where a follower's log ends, it goes back to wherever a rejection points, even if the
//! follower has acknowledged more meanwhile. A rejection that was overtaken, or came twice, would have what the follower
//! holds sent once more, or an image if the log does not reach back that far.

use raft::{ProgressState, eraftpb};

use super::Consensus;

impl Consensus {
    /// The message as far as it is news: a rejection says nothing about what was acknowledged after it.
    pub(super) fn filter_stale_rejection(
        &self,
        mut message: eraftpb::Message,
    ) -> Option<eraftpb::Message> {
        let is_rejection =
            message.get_msg_type() == eraftpb::MessageType::MsgAppendResponse && message.reject;
        let progress = self.raw.raft.prs().get(message.from);
        let Some(progress) = progress.filter(|_| is_rejection && self.is_leader()) else {
            return Some(message);
        };
        if progress.state == ProgressState::Replicate {
            return Some(message); // There raft-rs minds it.
        }
        if message.index <= progress.matched {
            return None;
        }
        let log = &self.raw.raft.raft_log;
        let hinted_index = if message.log_term > 0 {
            log.find_conflict_by_term(message.reject_hint, message.log_term)
                .0
        } else {
            message.reject_hint
        };
        if hinted_index < progress.matched {
            message.reject_hint = progress.matched;
            message.log_term = 0;
        }
        Some(message)
    }
}
