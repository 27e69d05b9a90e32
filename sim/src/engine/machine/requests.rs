//! The requests that a member's own background tasks make, such as its backup writer.

use quorate_core::machine::replica::Work;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{Index, Ticket};
use quorate_core::protocol::interface::{Input, Request, Response};
use quorate_proto::raftpb::Entry;

use super::Machine;

impl<S, E> Machine<S, E> {
    /// Submits a request whose response goes to [`Self::take_response`], and not to the host.
    pub(crate) fn request(
        &mut self,
        now_ns: u64,
        request: impl FnOnce(Ticket) -> Request,
    ) -> Ticket {
        let input = self.request_input(request);
        self.push_input(now_ns, input.1);
        input.0
    }

    /// Like [`Self::request`], but the caller must pass the input to the node.
    pub(crate) fn request_input(
        &mut self,
        request: impl FnOnce(Ticket) -> Request,
    ) -> (Ticket, Input) {
        let process = self.process_mut();
        let ticket = Ticket(process.ids.take());
        process.responses.insert(ticket, None);
        let request = request(ticket);
        (ticket, Input::Request { ticket, request })
    }

    pub(crate) fn has_response(&self, ticket: Ticket) -> bool {
        matches!(self.process().responses.get(&ticket), Some(Some(_)))
    }

    pub(crate) fn take_response(
        &mut self,
        ticket: Ticket,
    ) -> Option<Result<Response, RequestError>> {
        let has_arrived = self.has_response(ticket);
        has_arrived.then(|| self.process_mut().responses.remove(&ticket))??
    }

    /// Drops the snapshots that a backup writer has requested, but is no longer there to take.
    pub(crate) fn drop_unclaimed_snapshots(&mut self) {
        if let Some(process) = &mut self.process {
            process
                .responses
                .retain(|_, it| !matches!(it, Some(Ok(Response::Snapshot(_)))));
        }
    }

    /// Reads entries from the WAL, as the server does for a backup. The list is empty if the WAL
    /// lacks `first`. Returns `None` if the member is down or its WAL is busy.
    pub(crate) fn copy_log(
        &mut self,
        (first, last): (u64, u64),
        bytes_max: u64,
    ) -> Option<Vec<Entry>> {
        let replica = self.process.as_mut()?.idle_replica()?;
        let (first, last) = (Index(first), Index(last));
        replica
            .append(&mut vec![Work::Copy {
                first,
                last,
                bytes_max,
            }])
            .ok()?;
        replica.finish_batch(&mut Vec::new()).ok()?;
        Some(replica.take_copied().pop()?.entries.unwrap_or_default())
    }
}
