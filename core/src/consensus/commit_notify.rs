//! Commit index notification: an empty append that tells the followers to apply more entries.
//!
//! raft-rs would broadcast one for every acknowledgment that commits an entry, and each follower
//! would respond. Here, the leader sends at most one per flush, and none if new entries carry the
//! commit index. A follower does not respond if it would only repeat its last acknowledgment.

use raft::eraftpb::{Message, MessageType};

use super::Consensus;

#[derive(Debug, Default)]
pub(super) struct CommitNotifier {
    /// The commit index last sent to all followers.
    notified_index: u64,
    /// The term and index of this member's last acknowledgment.
    acknowledged: (u64, u64),
}

impl Consensus {
    /// Sends the commit index to the followers, unless they have been sent it already.
    pub(crate) fn notify_commit(&mut self) {
        if self.is_leader() && self.committed().0 > self.notifier.notified_index {
            self.raw.raft.bcast_append();
        }
        self.mark_notified();
    }

    /// Records that an append carries the current commit index.
    pub(super) fn mark_notified(&mut self) {
        self.notifier.notified_index = self.committed().0;
    }

    /// Passes a peer's message to raft-rs, and returns whether raft-rs accepted it.
    ///
    /// To the leader, a dropped acknowledgment is a lost duplicate. If the original was lost too,
    /// the leader probes after the next heartbeat. That probe commits nothing, so it gets a reply.
    pub(super) fn step_message(&mut self, message: Message) -> bool {
        let (committed, queued) = (self.committed(), self.raw.raft.msgs.len());
        let is_empty = message.entries.is_empty();
        let is_accepted = self.raw.step(message).is_ok();
        if let [reply] = &self.raw.raft.msgs[queued..]
            && reply.get_msg_type() == MessageType::MsgAppendResponse
            && !reply.reject
        {
            let acknowledged = (reply.term, reply.index);
            let is_repeat = acknowledged == self.notifier.acknowledged;
            self.notifier.acknowledged = acknowledged;
            // While a write is in flight, the reply is the source of receipts.
            if is_empty && is_repeat && self.committed() > committed && self.writes.are_durable() {
                self.raw.raft.msgs.pop();
            }
        }
        is_accepted
    }

    pub(super) fn check_notifier(&self) {
        assert!(
            !self.is_leader() || self.notifier.notified_index == self.committed().0,
            "commit_index_is_sent_when_due"
        );
    }
}
