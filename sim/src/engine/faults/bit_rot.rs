//! Injects bit rot into a file from which a running member reads its values, and carries the
//! member's queries for intact copies.
//!
//! Requests that need a damaged value may fail until it is repaired. Serving one fails the run.

use quorate_core::primitives::repair::{Cause, ValueCopy, ValueQuery};
use quorate_core::primitives::types::MemberId;
use quorate_core::store::mvcc::View;
use quorate_core::store::request::value_reads::ValueReads;
use quorate_proto::etcdserverpb as pb;

use super::state::Faults;
use crate::engine::check::outcome::Checked;
use crate::engine::check::show;
use crate::engine::world::Context;

impl Faults {
    /// Flips a bit in one value that the target of fault `number` reads from the file at `path`.
    pub(super) fn corrupt_file_backed_value(
        &mut self,
        cx: &mut Context,
        number: usize,
        path: &str,
    ) {
        let fault = &mut self.states[number];
        let Some(process) = &mut cx.machines[&fault.member()].process else {
            return;
        };
        let choose = |count| fault.stream.below(count as u64) as usize;
        if process.node.view().corrupt_file_backed_value(path, choose) {
            process.damage_search.has_bit_rot = true;
            cx.count("file-backed value corrupted");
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
        cx.count("corrupt file-backed value detected");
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

/// Returns the stores from which `member` can fetch damaged values.
pub(crate) fn reachable_stores(cx: &Context, member: MemberId) -> Vec<View> {
    let responds = |id: &MemberId| !cx.machines[id].is_paused && cx.network.is_linked(member, *id);
    let peers = cx.machines.peers_of(member).into_iter().filter(responds);
    peers
        .filter_map(|id| Some(cx.machines.node(id)?.view()))
        .collect()
}

/// Returns whether `member` rejects `request` before it is proposed, because its outcome depends on
/// a damaged value. Half of the members behave like earlier releases, which propose it.
pub(crate) fn depends_on_damage(
    cx: &Context,
    member: MemberId,
    request: &pb::InternalRaftRequest,
) -> bool {
    if !cx.machines.has_bit_rot(member) || member.0.is_multiple_of(2) {
        return false;
    }
    let view = cx.machines.process(member).node.view();
    let reads = request.put.as_ref().map(ValueReads::of_put);
    let reads = reads.or_else(|| request.txn.as_ref().map(ValueReads::of_txn));
    reads.is_some_and(|it| !it.are_in_memory(&view) && it.verify(&view).is_err())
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
    let is_alone = cx.applied_membership(member).voters.len()
        + cx.applied_membership(member).learners.len()
        == 1;
    let is_allowed = is_alone || process.was_dispensable || is_dispensable(cx, member);
    cx.count("member exited: corrupt data on disk");
    cx.checks.expect("repair.quorum", is_allowed, || {
        format!(
            "{} exited because of a damaged value, but reaches no quorum of other \
             voters: {cause}",
            show::member(member)
        )
    })?;
    Ok(true)
}

/// Returns whether `member` waits for a value that no member can supply. Its files must then be
/// restored, as an operator would from a backup. A simulated value is a copy, so the member must
/// also restart.
pub(crate) fn has_lost_value(cx: &Context, member: MemberId) -> bool {
    let process = cx.machines[&member].process.as_ref();
    let waiting = process.filter(|it| it.awaits_values());
    let Some(id) = waiting.and_then(|it| it.damage_search.last_wanted) else {
        return false;
    };
    let copy = |peer| {
        let node = cx.machines.node(peer)?;
        let is_linked = cx.network.is_linked(member, peer);
        is_linked.then(|| node.view().copy_value(id))
    };
    let mut copies = cx.machines.keys().filter_map(|it| copy(*it));
    let is_found = copies.any(|it| id.is_repaired_by(&it));
    let is_gone = |it| copy(it) == Some(ValueCopy::Gone);
    let may_exit = cx.applied_membership(member).have_quorum(is_gone);
    !is_found && !may_exit
}
