//! Caller-runs policy: decides which batches of requests an event loop may pass to the Raft node
//! *inline*, on its own thread, instead of waking the consensus thread.
//!
//! Waking the consensus thread takes longer than starting a read, so running the node inline lowers
//! the latency of a lightly loaded member. Only inputs that take constant time qualify. Inputs that
//! can commit entries never qualify, so entries are always applied on the consensus thread.

use quorate_core::boundary::{Input, Request};

/// The state of the Raft node that determines whether an event loop may process a batch on its own
/// thread.
#[derive(Clone, Copy, Debug)]
pub(super) struct InlinePolicy {
    /// Whether an MVCC compaction is in progress. The node may then do part of the compaction
    /// during any batch, so no batch is cheap.
    pub(super) is_compacting: bool,
}

impl InlinePolicy {
    pub(super) fn allows(self, inputs: &[Input]) -> bool {
        !self.is_compacting && inputs.iter().all(is_cheap)
    }
}

fn is_cheap(input: &Input) -> bool {
    use Request::{LeaseRenew, Propose, ReadIndex};
    matches!(
        input,
        Input::Request {
            request: Propose(_) | ReadIndex | LeaseRenew(_),
            ..
        }
    )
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
    fn only_constant_time_requests_run_inline_and_never_during_compaction() {
        let allows =
            |is_compacting, inputs: &[Input]| InlinePolicy { is_compacting }.allows(inputs);
        let read = || request(Request::ReadIndex);
        assert!(allows(false, &[read(), read()]));
        assert!(!allows(true, &[read()]));
        let (from, message) = (MemberId(2), Default::default());
        for expensive in [
            request(Request::LeaseLeases),
            Input::Written(WriteNumber(1)),
            Input::Receive { from, message },
            Input::Unreachable(from),
        ] {
            assert!(!allows(false, &[read(), expensive]));
        }
    }
}
