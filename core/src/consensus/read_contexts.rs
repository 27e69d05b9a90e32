//! Makes the ReadIndex contexts of followers unique, so duplicated requests cannot cause stale
//! reads.
//!
//! raft-rs identifies a heartbeat round by the context that the follower chose. A request
//! duplicated by the network would start a second round with the same context. Delayed responses to
//! the first round would then confirm the second, along with every read that arrived in between
//! (etcd#20418). The leader therefore prefixes each context with a sequence number while the
//! request is inside raft-rs.

use bytes::{BufMut as _, BytesMut};
use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use crate::museum::failpoint;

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

/// Removes the sequence number from a ReadIndex response, restoring the follower's context.
pub(super) fn strip_prefix(message: &mut Message) {
    if message.get_msg_type() == MessageType::MsgReadIndexResp {
        for entry in message.entries.iter_mut() {
            let _ = entry.data.split_to(PREFIX_BYTES.min(entry.data.len()));
        }
    }
}
