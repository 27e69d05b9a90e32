//! Injects bit rot into a file from which a running member reads its values, and carries the
//! member's queries for intact copies.
//!
//! Requests that need a damaged value may fail until it is repaired. Serving one fails the run.

use quorate_core::repair::{Cause, ValueCopy, ValueQuery};
use quorate_core::types::MemberId;

use crate::check::outcome::Checked;
use crate::check::show;
use crate::engine::world::{Context, World};

impl World {
    /// Flips a bit in one value that the target of fault `number` reads from the file at `path`.
    pub(super) fn corrupt_file_backed_value(&mut self, number: usize, path: &str) {
        let fault = &mut self.faults.states[number];
        let Some(process) = &mut self.cx.machines[&fault.member()].process else {
            return;
        };
        let choose = |count| fault.stream.below(count as u64) as usize;
        if process.node.view().corrupt_file_backed_value(path, choose) {
            process.damage_search.has_bit_rot = true;
            self.cx.count("borrowed value rotted");
        }
    }

    /// Restores the files of each member that waits for a value which no member can supply, as an
    /// operator would from a backup. A simulated value is a copy, so the member must also restart.
    pub(crate) fn restore_lost_values(&mut self) {
        let waiting = self
            .cx
            .machines
            .members_where(|_, it| it.process.as_ref().is_some_and(|it| it.awaits_values()));
        for member in waiting {
            let Some(id) = self.cx.machines.process(member).damage_search.last_wanted else {
                continue;
            };
            let copy = |peer| {
                self.cx
                    .machines
                    .node(peer)
                    .filter(|_| self.cx.network.is_linked(member, peer))
                    .map(|it| it.view().copy_value(id))
            };
            let is_found = self
                .cx
                .machines
                .keys()
                .any(|it| copy(*it).is_some_and(|it| id.is_repaired_by(&it)));
            let may_exit = self
                .cx
                .applied_membership(member)
                .have_quorum(|it| copy(it) == Some(ValueCopy::Gone));
            if !is_found && !may_exit {
                self.cx
                    .count("exempt: value repair, for a value that no member can supply");
                self.crash(member);
                self.cx.machines[&member].repair_disk();
                self.cx.schedule_boot(0, member);
            }
        }
    }
}

/// Sends the member's new value queries to the members that it can reach.
pub(crate) fn fetch_values(
    cx: &mut Context,
    member: MemberId,
    queries: Vec<ValueQuery>,
) -> Checked {
    if cx.machines.process(member).damage_search.repaired_values > 0 {
        cx.count("damaged value repaired");
    }
    for query in queries {
        cx.count("borrowed value refused");
        let is_real = cx.machines.process(member).awaits_values();
        cx.checks.expect("repair.justified", is_real, || {
            format!(
                "{} requested a copy of an intact value: {query:?}",
                show::member(member)
            )
        })?;
        let is_dispensable = is_dispensable(cx, member);
        cx.machines.process_mut(member).was_dispensable |= is_dispensable;
        let respond = |&peer: &MemberId| {
            let is_linked = peer == member || cx.network.is_linked(member, peer);
            let machine = cx.machines.get(&peer).filter(|_| is_linked);
            (
                peer,
                machine.map_or(ValueCopy::Unavailable, |it| it.copy_value(&query)),
            )
        };
        let copies = query.members.iter().map(respond).collect();
        let time = (cx.now_ns, 2 * cx.setup.options.network.delay_ns);
        cx.machines[&member].finish_value_query(time, &query, copies);
    }
    Ok(())
}

/// Returns whether `member` reaches a quorum of other voters.
fn is_dispensable(cx: &Context, member: MemberId) -> bool {
    let responds =
        |id| id != member && cx.machines.node(id).is_some() && cx.network.is_linked(member, id);
    let applied = cx.machines.process(member).node.applied().0;
    cx.checks.raft.history.at(applied).have_quorum(responds)
}

/// Returns whether `member` stops because of a damaged value, and checks that it may.
pub(crate) fn check_exit_for_value(
    cx: &mut Context,
    member: MemberId,
    cause: &Cause,
) -> Checked<bool> {
    let (machine, process) = (&cx.machines[&member], cx.machines.process(member));
    if !process.awaits_values() || machine.has_lost_files || !matches!(cause, Cause::Damaged(_)) {
        return Ok(false);
    }
    let is_allowed = process.was_dispensable || is_dispensable(cx, member);
    cx.count("stopped by damage");
    cx.checks.expect("repair.quorum", is_allowed, || {
        format!(
            "{} exited because of a damaged value, but reaches no quorum of other \
             voters: {cause}",
            show::member(member)
        )
    })?;
    Ok(true)
}
