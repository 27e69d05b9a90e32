//! The first phase after the faults in a run with `--auto-rejoin`. Nobody repairs a disk here. If a
//! quorum of the voters has its data, the cluster must get back all of its members, clear its
//! CORRUPT alarm, and stop using damaged files.

use quorate_core::files::checkpoint::{self, DATABASE};
use quorate_core::files::wal::{self, WalError};
use quorate_core::primitives::types::{MemberId, Revision};

use super::state::{Healing, Phase};
use crate::engine::check::outcome::Checked;
use crate::engine::check::{exemptions, show};
use crate::engine::members::rejoin::Rejoins;
use crate::engine::operator::Operator;
use crate::engine::world::machine::Machine;
use crate::engine::world::{Command, Context};

/// The extra time for the delays between repeated rejoins of one member, in election timeouts.
const BACKOFF_ELECTIONS: u64 = 120;
/// A cluster that cannot recover is observed for this long, which lets its joiners give up.
const OBSERVATION_NS: u64 = 12_000_000_000;

enum Obstacle {
    NoQuorum,
    /// The members with correct data cannot outvote the others, or cannot compare hashes with them.
    AlteredData,
}

impl Healing {
    pub(super) fn begin_self_repair(&mut self, cx: &mut Context) {
        for member in cx.machines.members() {
            cx.schedule_boot(0, member);
        }
        self.phase = Phase::Repairing {
            possible_ns: cx.now_ns,
        };
        self.reset_deadline(cx);
        self.schedule_poll();
    }

    /// Returns whether the members are still repairing themselves after the usual deadline.
    pub(crate) fn is_repair_late(&self, cx: &Context) -> bool {
        matches!(self.phase, Phase::Repairing { .. }) && cx.now_ns > self.deadline_ns
    }

    pub(super) fn poll_self_repair(
        &mut self,
        cx: &mut Context,
        operator: &Operator,
        rejoins: &Rejoins,
        possible_ns: u64,
    ) -> Checked {
        let Some(missing) = unrepaired(cx, operator, rejoins) else {
            self.finish_self_repair(cx);
            // A repair that finished before the first poll also counts as checked.
            return cx.checks.expect("repair.completes", true, String::new);
        };
        self.schedule_poll();
        if let Some(obstacle) = permanent_obstacle(cx, rejoins) {
            match obstacle {
                _ if cx.now_ns <= possible_ns + OBSERVATION_NS => {}
                Obstacle::NoQuorum => cx.end_early(exemptions::NO_QUORUM),
                Obstacle::AlteredData => {
                    cx.count(exemptions::MANUAL_REPAIR);
                    self.commands.push(Command::RestoreAlteredData);
                    self.phase = Phase::Repairing {
                        possible_ns: cx.now_ns,
                    };
                    self.reset_deadline(cx);
                }
            }
            return Ok(());
        }
        self.phase = Phase::Repairing {
            possible_ns: cx.now_ns,
        };
        let deadline_ns = self.deadline_ns + BACKOFF_ELECTIONS * cx.setup.election_ns();
        cx.checks
            .expect("repair.completes", cx.now_ns <= deadline_ns, || {
                format!("{missing}, although a quorum has its data and the faults ended long ago")
            })
    }

    fn finish_self_repair(&mut self, cx: &mut Context) {
        let members = cx.machines.members();
        // No hash check can see the remaining altered data, and nothing rewrites the active segment.
        let is_altered = members
            .iter()
            .any(|it| cx.checks.corruption.is_altered(*it));
        let is_damaged = members
            .iter()
            .any(|it| damaged_file(&cx.machines[it]).is_some());
        cx.checks
            .coverage
            .exempts(is_altered || is_damaged, exemptions::MANUAL_REPAIR);
        match is_altered {
            true => self.commands.push(Command::RestoreAlteredData),
            false => cx.count("cluster repaired itself"),
        }
        self.heal_all(cx);
    }
}

/// Describes a repair that has not finished.
fn unrepaired(cx: &Context, operator: &Operator, rejoins: &Rejoins) -> Option<String> {
    let members = cx.machines.members();
    if let Some(&member) = members.iter().find(|it| !cx.machines.is_running(**it)) {
        return Some(format!(
            "{} has not rejoined ({})",
            show::member(member),
            rejoins.obstacle(cx, member)
        ));
    }
    if !cx.machines.is_formed() || !operator.is_idle() {
        return Some("a rejoin or a membership change has not finished".to_owned());
    }
    if cx.checks.has_corrupt_alarm() {
        return Some("the CORRUPT alarm is still raised".to_owned());
    }
    let damage = |member: &MemberId| {
        let machine = &cx.machines[member];
        if machine.process().has_damaged_value() {
            return Some(format!(
                "{} has not repaired a value",
                show::member(*member)
            ));
        }
        let path = damaged_file(machine).filter(|it| machine.files_in_use().last() != Some(it))?;
        Some(format!(
            "{} still uses the damaged file {path}",
            show::member(*member)
        ))
    };
    cx.checks
        .pending_activity(&cx.machines)
        .map(|(_, missing)| missing)
        .or_else(|| members.iter().find_map(damage))
        .or_else(|| cx.checks.full_check_mismatch(&cx.machines))
}

/// Returns the reason why the cluster cannot be expected to recover, if there is one.
fn permanent_obstacle(cx: &Context, rejoins: &Rejoins) -> Option<Obstacle> {
    let (raft, corruption) = (&cx.checks.raft, &cx.checks.corruption);
    // Once data has been lost, a voter that has not started may have to be replaced too.
    let has_data =
        |id| !cx.machines[&id].is_lost && (rejoins.uses_data(cx, id) || !rejoins.has_lost_data());
    let running = cx.machines.running();
    // Raft uses a configuration once it is applied, and a member learns that from the leader.
    let is_blocked = |it: &MemberId| !cx.applied_membership(*it).have_quorum(has_data);
    let model = cx.checks.ledger.model();
    // For the revision of a compaction, the peers return the hash that they cached for it.
    let cached_range = |it: &MemberId| {
        let hashes = cx.machines.process(*it).node.view().compaction_hashes();
        hashes
            .last()
            .map(|it| (it.compact_revision, it.hash_revision))
    };
    let is_incomparable = |it: &MemberId| {
        let view = cx.machines.process(*it).node.view();
        let revision = view.revision().0;
        let has_other_range = |peer: &MemberId| cached_range(peer) != cached_range(it);
        corruption.is_altered(*it)
            && (revision > model.revision()
                || cx.machines.process(*it).has_damaged_value()
                || revision < model.compacted()
                || revision == model.compacted()
                    && revision < model.revision()
                    && running.iter().any(has_other_range)
                || view.compact_revision() != Revision(model.compacted())
                || !view.is_hash_comparable_at(view.revision()))
    };
    // A disputed leader sends no snapshot, so only the members that have caught up can outvote it.
    let is_disputed = running.iter().any(|it| corruption.is_altered(*it));
    let revisions = |index| cx.checks.ledger.revisions_at(index);
    let latest = revisions(cx.checks.ledger.last());
    let is_current = |id| running.contains(&id) && revisions(raft.position(id).applied) == latest;
    // An initial member that missed the bootstrap cannot prove that it has lost nothing.
    let has_started = |id| rejoins.uses_data(cx, id) || cx.machines[&id].joins;
    let (members, has_removal) = (
        raft.history.last(),
        cx.machines.keys().any(|it| cx.checks.is_removed(*it)),
    );
    if !members.have_quorum(has_data)
        || has_removal && !members.have_quorum(has_started)
        || cx.leader().is_none() && running.iter().any(is_blocked)
    {
        return Some(Obstacle::NoQuorum);
    }
    let is_outvoted =
        is_disputed && !members.have_quorum(|id| is_current(id) && !corruption.is_altered(id));
    (is_outvoted || running.iter().any(is_incomparable)).then_some(Obstacle::AlteredData)
}

/// Returns the path of the machine's first damaged file. This does not depend on the scrubber, and
/// ignores changes to bytes that nothing reads.
fn damaged_file(machine: &Machine) -> Option<String> {
    let disk = machine
        .may_see_corruption()
        .then(|| machine.disk.copy_after_power_loss())?;
    if disk
        .read_file(DATABASE)
        .is_some_and(|file| checkpoint::load(file).is_err())
    {
        return Some(DATABASE.to_owned());
    }
    match wal::recover(disk, machine.wal_options()) {
        Err(WalError::Damaged(damage)) => Some(damage.path),
        _ => None,
    }
}
