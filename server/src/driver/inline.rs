//! Caller-runs policy: decides when an event loop may run the node (the Raft state machine) inline,
//! instead of waking the consensus thread.
//!
//! Waking that thread takes longer than starting a linearizable read, so running inline lowers the
//! read latency of a lightly loaded member. Writes would gain too little, so they are always
//! proposed and applied on the consensus thread.

use quorate_core::boundary::Request;
use quorate_core::internal::Input;

/// Decides whether an event loop is allowed to process a batch of Raft inputs on its own thread
/// ("inline"), instead of waking the consensus thread. Holds the part of the Raft node's state that
/// affects this decision.
#[derive(Clone, Copy, Debug)]
pub(super) struct InlinePolicy {
    /// Whether the node is compacting or applying a large request. It then runs a slow step with
    /// every batch of inputs, which would stall the event loop.
    pub(super) is_busy: bool,
}

impl InlinePolicy {
    pub(super) fn allows(self, inputs: &[Input]) -> bool {
        let is_read = |input: &Input| match input {
            Input::Request { request, .. } => matches!(request, Request::ReadIndex),
            _ => false,
        };
        !self.is_busy && inputs.iter().all(is_read)
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::types::{MemberId, Ticket, WriteNumber};

    use super::*;

    fn request(request: Request) -> Input {
        let ticket = Ticket(1);
        Input::Request { ticket, request }
    }

    #[test]
    fn only_reads_run_inline_and_never_while_the_node_is_busy() {
        let allows = |is_busy, inputs: &[Input]| InlinePolicy { is_busy }.allows(inputs);
        let read = || request(Request::ReadIndex);
        assert!(allows(false, &[read(), read()]));
        assert!(!allows(true, &[read()]));
        let (from, message) = (MemberId(2), Default::default());
        for other in [
            request(Request::Propose(Default::default())),
            request(Request::LeaseLeases),
            Input::Written(WriteNumber(1)),
            Input::Receive { from, message },
            Input::Unreachable(from),
        ] {
            assert!(!allows(false, &[read(), other]));
        }
    }
}
