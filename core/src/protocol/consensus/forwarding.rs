//! Term fencing for forwarded proposals, which makes it safe to propose a write again.
//!
//! An ordinary `MsgProp` can arrive late and be forwarded to any later leader, so its sender never
//! knows that it is lost. A fenced proposal names a term. Only the leader of that term appends it,
//! and every other receiver drops it. That includes etcd, which does not know the message.
//!
//! Terms never decrease along the log. So once the sender has applied an entry of a later term
//! without seeing its proposal, that proposal can never commit (`node/proposals.rs`).
//!
//! Inside raft-rs, a fenced proposal is a `MsgPropose` with the term in the unused `log_term`.

use quorate_proto::raftpb::{Message, MessageType};
use raft::eraftpb;

use super::Consensus;
use crate::decisions::availability::Extension;

/// Converts an outgoing fenced proposal to its wire format. Other messages are unchanged.
pub(super) fn wrap(message: Message) -> Message {
    match message.kind() {
        Ok(MessageType::MsgProp) if message.log_term != 0 => Extension::Proposal.wrap(message),
        _ => message,
    }
}

/// Converts an [`Extension::Proposal`] to the message that raft-rs handles.
pub(super) fn unwrap(message: Message) -> Message {
    Message {
        r#type: MessageType::MsgProp.into(),
        ..message
    }
}

impl Consensus {
    /// Whether `proposal` names a term that this member does not lead.
    pub(super) fn is_fenced_out(&self, proposal: &eraftpb::Message) -> bool {
        proposal.log_term != 0 && !(self.is_leader() && self.term().0 == proposal.log_term)
    }
}
