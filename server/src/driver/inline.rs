//! Caller-runs policy: decides when the thread that produced some inputs may run the node (the Raft
//! state machine) inline, instead of waking the consensus thread.
//!
//! Waking that thread costs more than most Raft steps. An inline step must never apply an entry,
//! which can take long and needs the consensus thread's large stack.

use quorate_core::internal::interface::{Input, Request};
use quorate_core::types::Index;
use quorate_proto::raftpb::{Message, MessageType};

/// The part of the node's state that decides whether a batch may run inline.
#[derive(Clone, Copy, Debug)]
pub(super) struct InlinePolicy {
    /// Whether the node is compacting or has committed entries to apply. Any step can then be slow.
    pub(super) is_busy: bool,
    pub(super) is_leader: bool,
    pub(super) committed: Index,
}

impl InlinePolicy {
    pub(super) fn allows(self, inputs: &[Input]) -> bool {
        let commits_nothing = |input: &Input| match input {
            Input::Request { request, .. } => {
                matches!(request, Request::ReadIndex | Request::Propose(_))
            }
            Input::Receive { message, .. } => self.allows_message(message),
            // The leader's own write can complete a quorum.
            Input::Written(_) => !self.is_leader,
            _ => false,
        };
        !self.is_busy && inputs.iter().all(commits_nothing)
    }

    fn allows_message(self, message: &Message) -> bool {
        use MessageType::{
            MsgApp, MsgAppResp, MsgHeartbeat, MsgHeartbeatResp, MsgReadIndex, MsgReadIndexResp,
        };
        match message.kind() {
            Ok(MsgHeartbeatResp | MsgReadIndex) => true,
            Ok(MsgApp | MsgHeartbeat) => message.commit <= self.committed.0,
            // raft-rs also treats a read index as a commit index.
            Ok(MsgAppResp | MsgReadIndexResp) => message.index <= self.committed.0,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::types::{MemberId, Ticket, WriteNumber};

    use super::MessageType::*;
    use super::*;

    fn request(request: Request) -> Input {
        let ticket = Ticket(1);
        Input::Request { ticket, request }
    }

    fn message(kind: MessageType, index: u64, commit: u64) -> Input {
        let message = Message {
            r#type: kind.into(),
            index,
            commit,
            ..Message::default()
        };
        let from = MemberId(2);
        Input::Receive { from, message }
    }

    #[test]
    fn only_inputs_that_cannot_commit_run_inline_and_never_while_the_node_is_busy() {
        for (is_leader, input, is_inline) in [
            (true, request(Request::Propose(Default::default())), true),
            (true, request(Request::LeaseLeases), false),
            (false, Input::Written(WriteNumber(1)), true),
            (true, Input::Written(WriteNumber(1)), false),
            (false, message(MsgApp, 9, 5), true),
            (false, message(MsgApp, 5, 6), false),
            (false, message(MsgHeartbeat, 0, 6), false),
            (true, message(MsgHeartbeatResp, 0, 0), true),
            (true, message(MsgAppResp, 5, 0), true),
            (true, message(MsgAppResp, 6, 0), false),
            (false, message(MsgReadIndexResp, 6, 0), false),
            (false, message(MsgVote, 0, 0), false),
            (true, Input::Unreachable(MemberId(2)), false),
        ] {
            let (inputs, committed) = ([request(Request::ReadIndex), input], Index(5));
            for is_busy in [false, true] {
                let policy = InlinePolicy {
                    is_busy,
                    is_leader,
                    committed,
                };
                assert_eq!(policy.allows(&inputs), is_inline && !is_busy, "{inputs:?}");
            }
        }
    }
}
