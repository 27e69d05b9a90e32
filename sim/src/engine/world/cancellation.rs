//! Cancels the writes of clients that give up, and checks that no member proposes them again.

use quorate_core::internal::Input;
use quorate_core::types::{MemberId, Ticket};
use quorate_proto::raftpb::{Message, MessageType};

use super::World;
use super::machine::PendingRequest;
use super::workload::call::{Call, Reply};
use crate::check::{Violation, show};

/// One in this many cancellations is lost, as when the client is cut off from its member.
const LOSS_INTERVAL: u64 = 4;

impl World {
    /// Cancels a client's operation, if it is a write that is pending on `member`.
    pub(super) fn cancel_write(&mut self, member: MemberId, client: usize, operation: u64) {
        if !self.machines.is_running(member) || operation.is_multiple_of(LOSS_INTERVAL) {
            return;
        }
        let process = self.machines.process_mut(member);
        let term = process.node.term().0;
        let Some((&ticket, pending)) = process.host.pending.iter_mut().find(|(_, it)| {
            (it.client, it.operation) == (client, operation) && matches!(it.call, Call::Propose(_))
        }) else {
            return;
        };
        pending.canceled_in_term = Some(term);
        self.count("write canceled");
        self.drive(member, |it, now_ns| {
            it.push_urgent_input(now_ns, Input::Canceled(ticket))
        });
    }

    pub(super) fn observe_forwarding(&mut self, member: MemberId, message: &Message) {
        if message.kind() == Ok(MessageType::MsgProp) {
            let pending = self.machines.process_mut(member).pending.values_mut();
            pending.for_each(|it| it.is_unfenced = true);
        }
    }

    /// Checks that a canceled write did not enter the log in a term after its cancellation.
    pub(super) fn check_canceled_write(
        &mut self,
        member: MemberId,
        ticket: Ticket,
        pending: &PendingRequest,
        result: &Reply,
    ) -> Result<(), Violation> {
        let Some(canceled) = pending.canceled_in_term.filter(|_| !pending.is_unfenced) else {
            return Ok(());
        };
        let ledger = &self.checks.ledger;
        let indexes = ledger.indexes_of(ticket.0).iter();
        let new = indexes.filter(|it| **it > pending.commit_at_arrival && result.is_ok());
        let terms = new.filter_map(|it| Some(ledger.get(*it)?.entry.term));
        let term = terms.min().unwrap_or(0);
        self.checks
            .expect("contract.canceled", term <= canceled, || {
                format!(
                    "a canceled write was proposed ({}): its client gave up while {} was in term \
                 {canceled}, but it committed as an entry of term {term}",
                    pending.call,
                    show::member(member)
                )
            })
    }
}
