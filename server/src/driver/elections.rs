//! Tells the elections that follow a lost leader from leadership transfers, which an operator or a
//! shutdown requests. Only the winner knows the difference, so each member counts its own wins.

use quorate_core::machine::node::Status;
use quorate_core::primitives::types::{MemberId, Term};
use quorate_core::protocol::interface::Input;
use quorate_proto::raftpb::MessageType;

#[derive(Debug, Default)]
pub(super) struct ElectionDetector {
    /// The latest term that this member has won, or was offered by a leadership transfer.
    explained: Term,
}

impl ElectionDetector {
    pub(super) fn on_input(&mut self, input: &Input) {
        if let Input::Receive { message, .. } = input
            && message.kind() == Ok(MessageType::MsgTimeoutNow)
        {
            self.explained = self.explained.max(Term(message.term.saturating_add(1)));
        }
    }

    /// Returns `true` once for each election that `member` wins without a transfer.
    pub(super) fn on_status(&mut self, member: MemberId, status: &Status) -> bool {
        let has_won = status.leader == Some(member) && status.term > self.explained;
        if has_won {
            self.explained = status.term;
        }
        has_won
    }
}
