//! Cancels the writes of clients that give up, and checks that no member proposes them again.

use quorate_core::primitives::types::{MemberId, Ticket};
use quorate_core::protocol::interface::Input;
use quorate_proto::raftpb::{Message, MessageType};

use super::workload::call::{Call, Reply};
use crate::engine::check::outcome::Checked;
use crate::engine::check::show;
use crate::engine::world::Context;
use crate::engine::world::machine::PendingRequest;

/// One in this many cancellations is lost, as when the client is cut off from its member.
const LOSS_INTERVAL: u64 = 4;

/// Cancels a client's operation, if it is a write that is pending on `member`.
pub(crate) fn cancel_write(cx: &mut Context, member: MemberId, client: usize, operation: u64) {
    if !cx.machines.is_running(member) || operation.is_multiple_of(LOSS_INTERVAL) {
        return;
    }
    let process = cx.machines.process_mut(member);
    let term = process.node.term().0;
    let Some((&ticket, pending)) = process.host.pending.iter_mut().find(|(_, it)| {
        (it.client, it.operation) == (client, operation) && matches!(it.call, Call::Propose(_))
    }) else {
        return;
    };
    pending.canceled_in_term = Some(term);
    cx.count("write canceled");
    cx.drive(member, |it, now_ns| {
        it.push_urgent_input(now_ns, Input::Canceled(ticket))
    });
}

pub(crate) fn observe_forwarding(cx: &mut Context, member: MemberId, message: &Message) {
    if message.kind() == Ok(MessageType::MsgProp) {
        let pending = cx.machines.process_mut(member).pending.values_mut();
        pending.for_each(|it| it.is_unfenced = true);
    }
}

/// Checks that a canceled write did not enter the log in a term after its cancellation.
pub(crate) fn check_canceled_write(
    cx: &mut Context,
    member: MemberId,
    ticket: Ticket,
    pending: &PendingRequest,
    result: &Reply,
) -> Checked {
    let Some(canceled) = pending.canceled_in_term.filter(|_| !pending.is_unfenced) else {
        return Ok(());
    };
    let ledger = &cx.checks.ledger;
    let indexes = ledger.indexes_of(ticket.0).iter();
    let new = indexes.filter(|it| **it > pending.commit_at_arrival && result.is_ok());
    let terms = new.filter_map(|it| Some(ledger.get(*it)?.entry.term));
    let term = terms.min().unwrap_or(0);
    cx.checks.expect("contract.canceled", term <= canceled, || {
        format!(
            "a canceled write was proposed ({}): its client gave up while {} was in term \
             {canceled}, but it committed as an entry of term {term}",
            pending.call,
            show::member(member)
        )
    })
}
