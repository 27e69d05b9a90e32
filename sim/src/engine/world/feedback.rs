//! Reports the situations that a run reaches, as feedback for a guided search.
//!
//! A member's state is reduced to a set of flags. An *occurrence* is a counted event, such as a
//! snapshot install, or the change of a flag. A *feature* is an occurrence together with the
//! member's role and one flag that is set at that moment. Observing never affects the run.

use std::collections::BTreeMap;

use quorate_core::decisions::availability::Condition;
use quorate_core::primitives::types::MemberId;

use super::Context;
use crate::engine::check::liveness::majority::Majority;
use crate::engine::clients::workload::call::Call;
use crate::engine::members::volumes::Pressure;
use crate::runtime::names::hash_name;
use crate::runtime::random::mix;

/// The first time that a run has reached a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sighting {
    pub(crate) feature: u64,
    pub(crate) at_ns: u64,
    /// The number of the member.
    pub(crate) member: u64,
    /// The number of events until then.
    pub(crate) events: u64,
}

/// The features of one run.
#[derive(Debug, Default)]
pub(crate) struct Feedback {
    /// The run repeats another one until this time.
    from_ns: u64,
    flags: BTreeMap<MemberId, u64>,
    /// The flags that have accompanied each occurrence.
    seen: BTreeMap<u64, u64>,
    pub(crate) sightings: Vec<Sighting>,
    /// The number of events until the faults stopped.
    pub(crate) events: u64,
}

impl Feedback {
    pub(crate) fn after(from_ns: u64) -> Self {
        Self {
            from_ns,
            ..Self::default()
        }
    }

    /// Observes the effects of a simulation step. `source` is the member that took it.
    pub(crate) fn observe(
        &mut self,
        cx: &mut Context,
        majority: &Majority,
        source: Option<MemberId>,
    ) {
        let mut counted = cx.checks.coverage.recent.take().unwrap_or_default();
        // No fault can be added once the cluster heals.
        if !cx.is_injecting_faults || cx.now_ns <= self.from_ns {
            return;
        }
        self.events = cx.recorder.events();
        if let Some(member) = source.filter(|it| cx.machines.is_running(*it)) {
            let flags = flags(cx, majority, member);
            let before = self.flags.insert(member, flags).unwrap_or(flags);
            let changes = bits(flags & !before).chain(bits(before & !flags).map(|it| !it));
            for occurrence in counted.iter().map(|it| hash_name(it)).chain(changes) {
                let occurrence = mix(occurrence) ^ u64::from(cx.checks.raft.position(member).leads);
                let seen = self.seen.entry(occurrence).or_default();
                let new = flags & !*seen;
                *seen |= new;
                self.sightings.extend(bits(new).map(|flag| Sighting {
                    feature: mix(occurrence) << 6 | flag,
                    at_ns: cx.now_ns,
                    member: cx.machines[&member].number,
                    events: self.events,
                }));
            }
        }
        counted.clear();
        cx.checks.coverage.recent = Some(counted);
    }
}

/// Returns the positions of the bits that are set.
fn bits(mut word: u64) -> impl Iterator<Item = u64> {
    std::iter::from_fn(move || {
        let lowest = word.trailing_zeros();
        word &= word.checked_sub(1)?;
        Some(u64::from(lowest))
    })
}

/// Describes a running member and its surroundings.
fn flags(cx: &Context, majority: &Majority, member: MemberId) -> u64 {
    let (machine, ledger, raft) = (&cx.machines[&member], &cx.checks.ledger, &cx.checks.raft);
    let (process, position, log) = (
        machine.process(),
        raft.position(member),
        raft.shadow(member),
    );
    let (node, members, last) = (&process.node, raft.history.last(), log.memory.last());
    let waits_for =
        |is_kind: fn(&Call) -> bool| process.pending.values().any(|it| is_kind(&it.call));
    let is_away =
        |id: &MemberId| cx.machines.node(*id).is_none() || !cx.network.is_linked(member, *id);
    let common = last.min(ledger.last());
    let has_conflict =
        ledger.get(common).map(|it| it.entry.term) != log.memory.term(common) && common > 0;
    let condition = process.availability.condition;
    let flags = [
        // Consensus.
        position.leads,
        !position.leads,
        position.term < raft.newest_leader_term(),
        position.term > raft.newest_leader_term(),
        last > position.committed,
        last > position.committed + 10,
        last + 10 < ledger.last(),
        has_conflict,
        has_conflict && last > ledger.last(),
        // Membership.
        members.learners.contains(&member),
        cx.checks.is_removed(member),
        cx.applied_membership(member).voters != members.voters,
        members.voters.len() <= 2,
        members.voters.iter().any(is_away),
        members.learners.iter().any(is_away),
        machine.has_other_flags,
        // Storage.
        position.applied > log.durable.last(),
        position.applied + 1 < process.recovered_entries.end,
        node.has_apply_backlog(),
        node.checkpoint_in_progress().is_some(),
        machine.snapshots_received > machine.snapshots,
        machine.snapshots > 0 && position.applied <= machine.checkpoint_index,
        machine.disk_delay_factor > 1 || machine.stalled_until_ns > cx.now_ns,
        process.pressure == Pressure::High,
        process.space_status.shortage.is_some(),
        // Damage.
        process.damage_search.has_bit_rot,
        node.damaged_values() > 0,
        !node.damage().is_empty(),
        cx.checks.has_corrupt_alarm(),
        cx.setup.auto_rejoin && members.learners.contains(&member),
        // Clients.
        waits_for(|it| matches!(it, Call::Propose(_))),
        waits_for(|it| matches!(it, Call::Read(_) | Call::ReadTxn(_))),
        waits_for(|it| matches!(it, Call::Renew(_) | Call::TimeToLive(_) | Call::Leases)),
        waits_for(|it| matches!(it, Call::ChangeMembers(_) | Call::Transfer)),
        // Availability.
        condition != Condition::Healthy,
        !condition.can_serve(),
        process.availability.are_moves_paused,
        majority.includes(cx, member),
        majority.has_single_fault(),
    ];
    flags
        .into_iter()
        .fold(0, |word, it| word << 1 | u64::from(it))
}
