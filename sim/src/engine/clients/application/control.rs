//! The actions that an application's test takes on the machines and the network.

use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Input, Peer};

use crate::engine::world::World;
use crate::engine::world::machine::Machine;
use crate::engine::world::trace_event::MemberEvent;
use crate::runtime::network::LinkFault;

/// The numbers of the test's own partitions start here, above those of all random faults.
const FIRST_PARTITION: usize = 1 << 31;

impl World {
    pub(crate) fn machine(&self, member: MemberId) -> &Machine {
        &self.cx.machines[&member]
    }

    /// Ends the current healthy period. The test must call this before it acts on a machine.
    pub(crate) fn disturb(&mut self) -> &mut Self {
        let cx = &mut self.cx;
        cx.disturb();
        self.majority.end_episode();
        self
    }

    /// Tells the checkers that the member's process has a reason to rewrite its checkpoint.
    #[cfg(test)]
    pub(crate) fn expect_checkpoint(&mut self, member: MemberId) {
        self.cx.checks.timeliness.on_damaged_checkpoint(member);
    }

    /// Shuts a machine down for good.
    pub(crate) fn retire_machine(&mut self, member: MemberId) {
        self.power_off(member);
        self.cx.machines[&member].is_lost = true;
    }

    /// Cuts all links between the members in `inside` and the others.
    pub(crate) fn cut_off(&mut self, inside: &[MemberId]) {
        for &member in inside {
            let partitions = &mut self.application().partitions;
            let number = FIRST_PARTITION + partitions.len();
            partitions.push((member, number));
            self.cx
                .recorder
                .member_event(member, MemberEvent::FaultBegins(number, "partition"));
            let outside = self.cx.machines.keys().filter(|it| !inside.contains(it));
            let outside: Vec<_> = outside.copied().collect();
            self.cx
                .degrade_links(number, member, &outside, LinkFault::Cut);
        }
    }

    /// Undoes every [`Self::cut_off`].
    pub(crate) fn end_partitions(&mut self) {
        for (member, number) in std::mem::take(&mut self.application().partitions) {
            self.cx
                .recorder
                .member_event(member, MemberEvent::FaultEnds(number));
            self.cx.heal_links(number);
        }
    }

    /// Reports every peer as connected, so that a test can add a member while another is down.
    pub(crate) fn connect_peers(&mut self, observer: MemberId, peers: &[Peer]) {
        for &Peer { member, .. } in peers {
            let is_active = true;
            self.cx
                .push_input(observer, Input::PeerActivity { member, is_active });
        }
    }

    /// Creates the machine of a member that the test has added, without starting it.
    pub(crate) fn add_machine(&mut self, member: MemberId) {
        self.cx.create_machine(member);
    }

    /// Starts the member's process in the next step.
    pub(crate) fn start_machine(&mut self, member: MemberId) {
        self.cx.schedule_boot(0, member);
    }
}
