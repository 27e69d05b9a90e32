//! Caller-runs policy: decides when an event loop may run the node on its own thread.
//!
//! Waking the consensus thread takes longer than starting a linearizable read, so running the node
//! inline lowers the read latency of a lightly loaded member. Writes gain too little from it, so
//! they are always proposed and applied on the consensus thread.

use quorate_core::boundary::{Input, Request};

/// The state of the node that determines whether a batch of inputs may run inline.
#[derive(Clone, Copy, Debug)]
pub(super) struct InlinePolicy {
    /// Whether an MVCC compaction is in progress. The node then runs a slow compaction step with
    /// every batch, which would stall the event loop.
    pub(super) is_compacting: bool,
}

impl InlinePolicy {
    pub(super) fn allows(self, inputs: &[Input]) -> bool {
        let is_read = |input: &Input| match input {
            Input::Request { request, .. } => matches!(request, Request::ReadIndex),
            _ => false,
        };
        !self.is_compacting && inputs.iter().all(is_read)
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
    fn only_reads_run_inline_and_never_during_compaction() {
        let allows =
            |is_compacting, inputs: &[Input]| InlinePolicy { is_compacting }.allows(inputs);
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
