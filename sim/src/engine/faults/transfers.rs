//! Leadership transfers: those of a `transfer` fault, and the one that places the first leader.

use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Request;

use super::state::Faults;
use crate::case::plan::Action;
use crate::engine::check::outcome::Checked;
use crate::engine::clients::workload::call::Call;
use crate::engine::world::{Context, World};

/// A `transfer` fault that has not moved the leadership yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingTransfer {
    fault: usize,
    from: MemberId,
    /// Raft abandons a transfer after an election timeout, and the election takes at most another.
    deadline_ns: u64,
}

impl World {
    /// Requests the transfer of fault `number`. It counts as injected once the leadership has moved.
    pub(super) fn begin_transfer(&mut self, number: usize, member: MemberId) -> Checked {
        let cx = &mut self.cx;
        cx.count("leader transfer");
        let leader = cx.leader();
        self.faults
            .transfers
            .extend(leader.map(|from| PendingTransfer {
                fault: number,
                from,
                deadline_ns: cx.now_ns + 2 * cx.setup.election_ns(),
            }));
        match leader {
            // An operator sends the request to the leader, and names its successor.
            Some(leader) if leader != member && cx.setup.options.is_measured() => {
                self.transfer_leadership(leader, Some(member));
                Ok(())
            }
            _ => self.probe(member, Call::Transfer),
        }
    }

    /// Returns whether `leader` is where the scenario wants its first leader. If not, moves it.
    pub(super) fn place_first_leader(&mut self, leader: MemberId) -> bool {
        let (cx, options) = (&self.cx, &self.cx.setup.options);
        let Some(place) = options.deployment.first_leader else {
            return true;
        };
        let wanted = options.deployment.members_at(place, options.members);
        let is_too_late = !cx.is_injecting_faults || self.faults.has_injected_failure();
        if is_too_late || wanted.contains(&cx.machines[&leader].number) {
            return true;
        }
        if self.faults.next_placement_ns <= cx.now_ns {
            self.faults.next_placement_ns = cx.now_ns + options.tick.as_nanos() as u64;
            let successor = cx.machines.by_number(wanted[0]);
            self.transfer_leadership(leader, successor);
        }
        false
    }

    pub(crate) fn transfer_leadership(&mut self, leader: MemberId, to: Option<MemberId>) {
        let machine = &mut self.cx.machines[&leader];
        let (_, input) = machine.request_input(|_| Request::TransferLeader(to));
        self.majority.on_transfer();
        self.cx.push_input(leader, input);
        self.cx.disturb();
    }
}

impl Faults {
    /// Completes the transfers that have made `leader` the leader.
    pub(crate) fn on_elected(&mut self, cx: &mut Context, leader: MemberId) {
        for transfer in self.transfers.drain(..) {
            if transfer.from != leader && cx.now_ns <= transfer.deadline_ns {
                self.injected.push(transfer.fault);
                cx.count(Action::Transfer.name());
            }
        }
    }
}
