//! Injects bit rot into a file from which a running member reads its values, and carries the
//! member's queries for intact copies.
//!
//! Requests that need a damaged value may fail until it is repaired. Serving one fails the run.

use quorate_core::repair::ValueCopy;
use quorate_core::types::MemberId;

use crate::world::World;

impl World {
    /// Flips a bit in one value that the target of fault `number` reads from the file at `path`.
    pub(super) fn corrupt_file_backed_value(&mut self, number: usize, path: &str) {
        let fault = &mut self.faults.states[number];
        let Some(process) = &mut self.machines[&fault.member()].process else {
            return;
        };
        let choose = |count| fault.stream.below(count as u64) as usize;
        if process.node.view().corrupt_file_backed_value(path, choose) {
            process.damage_search.has_bit_rot = true;
            self.count("borrowed value rotted");
        }
    }

    /// Returns whether a fault has damaged a value of the member's running process.
    pub(crate) fn has_bit_rot(&self, member: MemberId) -> bool {
        let process = self.machines[&member].process.as_ref();
        process.is_some_and(|it| it.damage_search.has_bit_rot)
    }

    /// Sends the member's new value queries to the members that it can reach.
    pub(crate) fn fetch_values(&mut self, member: MemberId) {
        if self.machines.process(member).damage_search.repaired_values > 0 {
            self.count("damaged value repaired");
        }
        for query in self.machines.process_mut(member).node.take_value_queries() {
            self.count("borrowed value refused");
            let respond = |&peer: &MemberId| {
                let is_linked = peer == member || self.network.is_linked(member, peer);
                let machine = self.machines.get(&peer).filter(|_| is_linked);
                (
                    peer,
                    machine.map_or(ValueCopy::Unavailable, |it| it.copy_value(&query)),
                )
            };
            let copies = query.members.iter().map(respond).collect();
            let time = (self.now_ns, 2 * self.setup.options.network.delay_ns);
            self.machines[&member].finish_value_query(time, &query, copies);
        }
    }

    /// Crashes each member that still has a damaged value when the faults end and disks are repaired.
    /// A simulated value is a copy, so only a restart lets the member see its repaired file.
    pub(crate) fn crash_members_with_damaged_values(&mut self) {
        let damaged = self
            .machines
            .members_where(|_, it| it.process.as_ref().is_some_and(|it| it.has_damaged_value()));
        for member in damaged {
            self.crash(member);
        }
    }
}
