//! Injects bit rot into a file from which a running member reads its values, and carries the
//! member's queries for intact copies.
//!
//! Requests that need a damaged value may fail until it is repaired. Serving one fails the run.

use quorate_core::repair::{Cause, ValueCopy, ValueQuery};
use quorate_core::types::MemberId;

use crate::check::{Violation, show};
use crate::engine::world::World;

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
    pub(crate) fn fetch_values(
        &mut self,
        member: MemberId,
        queries: Vec<ValueQuery>,
    ) -> Result<(), Violation> {
        if self.machines.process(member).damage_search.repaired_values > 0 {
            self.count("damaged value repaired");
        }
        for query in queries {
            self.count("borrowed value refused");
            let is_real = self.machines.process(member).awaits_values();
            self.checks.expect("repair.justified", is_real, || {
                format!(
                    "{} requested a copy of an intact value: {query:?}",
                    show::member(member)
                )
            })?;
            let is_dispensable = self.is_dispensable(member);
            self.machines.process_mut(member).was_dispensable |= is_dispensable;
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
        Ok(())
    }

    /// Returns whether `member` reaches a quorum of other voters.
    fn is_dispensable(&self, member: MemberId) -> bool {
        let responds =
            |id| id != member && self.node(id).is_some() && self.network.is_linked(member, id);
        let applied = self.machines.process(member).node.applied().0;
        self.checks.raft.history.at(applied).have_quorum(responds)
    }

    /// Returns whether `member` stops because of a damaged value, and checks that it may.
    pub(crate) fn check_exit_for_value(
        &mut self,
        member: MemberId,
        cause: &Cause,
    ) -> Result<bool, Violation> {
        let (machine, process) = (&self.machines[&member], self.machines.process(member));
        if !process.awaits_values() || machine.has_lost_files || !matches!(cause, Cause::Damaged(_))
        {
            return Ok(false);
        }
        let is_allowed = process.was_dispensable || self.is_dispensable(member);
        self.count("stopped by damage");
        self.checks.expect("repair.quorum", is_allowed, || {
            format!(
                "{} exited because of a damaged value, but reaches no quorum of other \
                 voters: {cause}",
                show::member(member)
            )
        })?;
        Ok(true)
    }

    /// Restores the files of each member that waits for a value which no member can supply, as an
    /// operator would from a backup. A simulated value is a copy, so the member must also restart.
    pub(crate) fn restore_lost_values(&mut self) {
        let waiting = self
            .machines
            .members_where(|_, it| it.process.as_ref().is_some_and(|it| it.awaits_values()));
        for member in waiting {
            let Some(id) = self.machines.process(member).damage_search.last_wanted else {
                continue;
            };
            let copy = |peer| {
                self.node(peer)
                    .filter(|_| self.network.is_linked(member, peer))
                    .map(|it| it.view().copy_value(id))
            };
            let is_found = self
                .machines
                .keys()
                .any(|it| copy(*it).is_some_and(|it| id.is_repaired_by(&it)));
            let may_exit = self
                .applied_membership(member)
                .have_quorum(|it| copy(it) == Some(ValueCopy::Gone));
            if !is_found && !may_exit {
                self.count("exempt: value repair, for a value that no member can supply");
                self.crash(member);
                self.machines[&member].repair_disk();
                self.schedule_boot(0, member);
            }
        }
    }
}
