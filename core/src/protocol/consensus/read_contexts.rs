//! Prevents stale reads when the network duplicates a follower's ReadIndex request.
//!
//! raft-rs confirms a ReadIndex request with a round of heartbeats. It identifies the round by the
//! request's *context*, an ID that the follower chose. A duplicate request would start a second
//! round with the same context. Delayed responses to the first round would then confirm the second
//! round, and also every read that arrived between the two rounds (etcd#20418).
//!
//! The leader therefore makes each context unique. It prefixes the context with a sequence number
//! before it passes the request to raft-rs, and removes the prefix from the response.

use bytes::{BufMut as _, BytesMut};
use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use crate::bugs::failpoint;

const PREFIX_BYTES: usize = size_of::<u64>();

impl Consensus {
    /// On the leader, prefixes the context of a follower's ReadIndex request with a sequence
    /// number. Other messages are returned unchanged.
    pub(super) fn with_unique_context(&mut self, mut message: Message) -> Message {
        if message.get_msg_type() != MessageType::MsgReadIndex || !self.is_leader() {
            return message;
        }
        self.read_sequence += 1;
        failpoint!(uncounted ReadContextUsedAgain => self.read_sequence -= 1);
        for entry in message.entries.iter_mut() {
            let mut context = BytesMut::with_capacity(PREFIX_BYTES + entry.data.len());
            context.put_u64(self.read_sequence);
            context.put_slice(&entry.data);
            entry.data = context.freeze();
        }
        message
    }
}

/// If `message` is a ReadIndex response, restores the context that the follower sent. The leader
/// had prefixed that context with a sequence number to make it unique.
pub(super) fn strip_prefix(message: &mut Message) {
    if message.get_msg_type() == MessageType::MsgReadIndexResp {
        for entry in message.entries.iter_mut() {
            let _ = entry.data.split_to(PREFIX_BYTES.min(entry.data.len()));
        }
    }
}
