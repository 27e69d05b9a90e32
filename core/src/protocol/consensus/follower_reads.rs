//! Counts a follower's ReadIndex request as that follower's confirmation of the leader.
//!
//! A heartbeat response shows that its sender was still in the leader's term after a read began.
//! The request shows the same, if it names the sender's term. With up to three voters, the leader
//! and one follower are a quorum, so the read needs no round of heartbeats.
//!
//! The term is in the unused `log_term`, which etcd neither sets nor reads.

use raft::eraftpb::{Message, MessageType};

use super::Consensus;

impl Consensus {
    /// Names the current term in the request that `read_index` has just queued, if any.
    pub(super) fn add_term_to_read(&mut self, queued: usize) {
        let term = self.term().0;
        if let [request] = &mut self.raw.raft.msgs[queued..]
            && request.get_msg_type() == MessageType::MsgReadIndex
            && self.is_adaptive
        {
            request.log_term = term;
        }
    }

    /// Responds to `message` if it is a ReadIndex request that completes a quorum. Returns any
    /// other message. A leader must have committed an entry in its term.
    pub(super) fn serve_confirmed_read(&mut self, mut message: Message) -> Option<Message> {
        let is_confirmed = message.get_msg_type() == MessageType::MsgReadIndex
            && self.is_adaptive
            && self.is_leader()
            && message.log_term == self.raw.raft.term
            && self.is_quorum_with(message.from);
        if !is_confirmed {
            return Some(message);
        }
        let mut response = Message {
            from: self.member,
            to: message.from,
            term: message.log_term,
            index: self.committed().0,
            entries: message.take_entries(),
            ..Message::default()
        };
        response.set_msg_type(MessageType::MsgReadIndexResp);
        self.raw.raft.msgs.push(response);
        None
    }

    fn is_quorum_with(&self, peer: u64) -> bool {
        let members = [self.member, peer].into_iter().collect();
        peer != self.member && self.raw.raft.prs().has_quorum(&members)
    }
}
