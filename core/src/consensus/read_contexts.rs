//! The contexts under which followers ask what is committed.
//!
//! raft-rs tells rounds of heartbeats apart by the context that the follower has chosen. A request that the network brings
//! once more would begin a second round under the name of the first. Answers to the first that are still on their way would
//! then confirm it, and with it all reads that came in between (etcd#20418). So while a request is inside of raft-rs, its
//! context begins with a number that no other has.

use bytes::{BufMut as _, BytesMut};
use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use crate::museum::{self, Bug};

const PREFIX_BYTES: usize = size_of::<u64>();

impl Consensus {
    /// A message as raft-rs gets it: a request of a follower, for this leader, has a context of its own.
    pub(super) fn with_unique_context(&mut self, mut message: Message) -> Message {
        if message.get_msg_type() != MessageType::MsgReadIndex || !self.is_leader() {
            return message;
        }
        if !museum::planted(Bug::ReadContextUsedAgain) {
            self.read_sequence += 1;
        }
        for entry in message.entries.iter_mut() {
            let mut context = BytesMut::with_capacity(PREFIX_BYTES + entry.data.len());
            context.put_u64(self.read_sequence);
            context.put_slice(&entry.data);
            entry.data = context.freeze();
        }
        message
    }
}

/// An answer as its follower knows it.
pub(super) fn strip_prefix(message: &mut Message) {
    if message.get_msg_type() == MessageType::MsgReadIndexResp {
        for entry in message.entries.iter_mut() {
            let _ = entry.data.split_to(PREFIX_BYTES.min(entry.data.len()));
        }
    }
}
