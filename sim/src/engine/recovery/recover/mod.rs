//! Runs `quorateutl recover` as if some members were lost at this instant. It works on copies of
//! the disks, so the cluster is unaffected. The remaining members respond to the tool's probes with
//! their current status or with errors.
//!
//! - Safety: recovery never proceeds if the old cluster has a quorum or a leader, if a running
//!   member has a newer log, or if a server may be running that could not be identified.
//! - Liveness: recovery proceeds if none of that is so and every probe is conclusive. An operator
//!   who is sent to another member can recover there.
//! - Durability: the new cluster has every entry of the member's log, committed or not.

mod data;
mod probes;

use std::collections::BTreeMap;

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal::Metadata;
use quorate_core::machine::node::Status;
use quorate_core::maintenance::offline::{ProbeResult, Refusal, Survivor, check_recovery};
use quorate_core::primitives::types::MemberId;

use self::probes::{Access, Host, OBSTACLES};
use crate::engine::check::exemptions;
use crate::engine::check::hooks::Checkers;
use crate::engine::check::outcome::{Checked, violation};
use crate::engine::check::symptoms::Symptom;
use crate::engine::world::Context;
use crate::engine::world::machine::Machines;
use crate::engine::world::recorder::Recorder;
use crate::engine::world::setup::Setup;
use crate::engine::world::trace_event::MemberEvent;
use crate::runtime::initial_members::name;
use crate::runtime::random::Stream;

/// The number of different losses that one fault tries. A decision is cheap next to a run.
const LOSSES: usize = 8;

/// Each member's host, and its status unless the member is down or lost.
type Hosts = BTreeMap<MemberId, (Host, Option<Status>)>;

/// One test of the recovery tool. It reads the cluster's machines, and never changes them.
pub(crate) struct Recovery<'a> {
    setup: &'a Setup,
    machines: &'a Machines,
    checks: &'a mut Checkers,
    recorder: &'a mut Recorder,
    stream: Stream,
}

impl<'a> Recovery<'a> {
    pub(crate) fn new(cx: &'a mut Context, stream: Stream) -> Self {
        Self {
            setup: &cx.setup,
            machines: &cx.machines,
            checks: &mut cx.checks,
            recorder: &mut cx.recorder,
            stream,
        }
    }

    /// Recovers from the disk of `member`, or else from another usable one. Returns `false` if
    /// there is none.
    pub(crate) fn run(mut self, member: MemberId) -> Checked<bool> {
        let mut survivors = BTreeMap::new();
        for id in self.machines.intact() {
            survivors.extend(self.read_survivor(id)?.map(|it| (id, it)));
        }
        let Some(&first) = survivors.keys().min_by_key(|it| **it != member) else {
            return Ok(false);
        };
        for _ in 0..LOSSES {
            let (mut hosts, mut next) = (self.lose_members(), Some(first));
            // The operator stops each member that it is sent to, so none comes up twice.
            while let Some((member, (survivor, _))) =
                next.and_then(|it| survivors.get_key_value(&it))
            {
                hosts.insert(
                    *member,
                    (Host::sample(&mut self.stream, Access::Direct, true), None),
                );
                next = self.attempt_recovery(survivor, &mut hosts)?;
                if next.is_some_and(|it| hosts[&it].1.is_none()) {
                    let evidence = "recovery sends the operator to a stopped member";
                    return violation(Symptom::WrongRecoveryAdvice, evidence.to_owned());
                }
            }
        }
        let (survivor, history) = survivors.remove(&first).expect("the member was read");
        self.rebuild(survivor, &history)?;
        Ok(true)
    }

    /// Chooses the members that are lost, and how each member can be reached.
    fn lose_members(&mut self) -> Hosts {
        let stream = &mut self.stream;
        let loss_ppm = *stream.pick(&[200_000, 600_000, 700_000]);
        let obstacle_ppm = *stream.pick(&[0, 0, 300_000, 800_000]);
        let hosts = self.machines.iter().map(|(id, machine)| {
            let access = match stream.chance(obstacle_ppm) {
                true => *stream.pick(OBSTACLES),
                false => Access::Direct,
            };
            let is_lost = stream.chance(loss_ppm) || matches!(access, Access::Reused { .. });
            let process = machine.process.as_ref().filter(|_| !is_lost);
            let host = Host::sample(stream, access, process.is_none());
            (*id, (host, process.map(|it| it.node.status())))
        });
        hosts.collect()
    }

    /// Checks the tool's decision on `survivor`. Returns the member to try next, if any.
    fn attempt_recovery(
        &mut self,
        survivor: &Survivor,
        hosts: &mut Hosts,
    ) -> Checked<Option<MemberId>> {
        let (own, cluster) = (name(survivor.own().id), self.setup.cluster);
        let probe = |record: &MemberRecord| {
            let member = record.id;
            // A member that was added but never started has no machine.
            let absent = || (Host::sample(&mut self.stream, Access::Direct, true), None);
            let (host, status) = hosts.entry(member).or_insert_with(absent);
            host.probe(record, Metadata { member, cluster }, status.clone())
        };
        let mut probes: Vec<_> = survivor.others().iter().map(probe).collect();
        for (id, _) in hosts.iter().filter(|(_, it)| it.0.is_assumed_down) {
            ProbeResult::assume_down(&mut probes, &format!("{:x}", id.0));
        }
        let decision = check_recovery(survivor.summary(), &ProbeResult::evidence_of(&probes));
        let outcome = outcome(&decision);
        self.checks.coverage.count(outcome);
        let describe = |it: &ProbeResult| format!("{}: {}", name(it.record.id), it.detail);
        let probes = &probes.iter().map(describe).collect::<Vec<_>>().join("; ");
        let event = MemberEvent::DecidesRecovery { outcome, probes };
        self.recorder.member_event(survivor.own().id, event);
        let hazard = self.recovery_hazard(survivor, hosts);
        self.checks.expect(
            "recover.apart",
            decision.is_err() || hazard.is_none(),
            || {
                format!(
                    "recovery from {own} proceeds, but {}",
                    hazard.clone().unwrap_or_default()
                )
            },
        )?;
        let mut others = survivor.others().iter().map(|it| &hosts[&it.id].0);
        let is_conclusive = others.all(|it| it.is_assumed_down || !it.access.is_inconclusive());
        let is_safe = is_conclusive && hazard.is_none() && self.knows_membership(survivor);
        self.checks.expect(Symptom::SafeRecoveryRefused, decision.is_ok() || !is_safe, || {
            format!("recovery from {own} is safe and every probe is conclusive, but it is refused: {decision:?}")
        })?;
        match decision {
            Err(Refusal::NewerLog(better, _)) => Ok(Some(better)),
            _ => Ok(None),
        }
    }

    /// Returns whether the survivor's disk lists exactly the cluster's current voters and learners.
    fn knows_membership(&self, survivor: &Survivor) -> bool {
        let (listed, current) = (&survivor.summary().members, self.checks.raft.history.last());
        let role = |it: &MemberRecord| {
            if it.is_learner {
                &current.learners
            } else {
                &current.voters
            }
        };
        listed.len() == current.voters.len() + current.learners.len()
            && listed.iter().all(|it| role(it).contains(&it.id))
    }

    /// Returns the reason why a recovery from `survivor` is unsafe, from the true state.
    fn recovery_hazard(&mut self, survivor: &Survivor, hosts: &Hosts) -> Option<String> {
        let is_available =
            |id| id == survivor.own().id || hosts.get(&id).is_some_and(|it| it.1.is_some());
        if !self.knows_membership(survivor) {
            self.checks.coverage.count(exemptions::OUTDATED_MEMBERS);
        } else if self.checks.raft.history.last().have_quorum(is_available) {
            return Some("the running voters can still form a quorum".to_owned());
        }
        let own_last = (survivor.summary().last_term, survivor.summary().last);
        survivor.others().iter().find_map(|other| {
            let ((Host { access, .. }, status), name) = (&hosts[&other.id], name(other.id));
            if matches!(access, Access::Reused { .. }) {
                return Some(format!("another server runs at the address of {name}"));
            }
            let status = status.as_ref()?;
            if status.leader == Some(other.id) {
                Some(format!("{name} is still the leader"))
            } else if status
                .leader
                .is_some_and(|id| survivor.summary().members.iter().all(|it| it.id != id))
            {
                Some(format!("{name} follows a leader that was not probed"))
            } else if (status.last.1, status.last.0) > own_last {
                Some(format!("{name} runs with a newer log"))
            } else {
                (*access != Access::Direct)
                    .then(|| format!("{name} runs, and its status is unknown ({access:?})"))
            }
        })
    }
}

fn outcome(decision: &Result<(), Refusal>) -> &'static str {
    match decision {
        Ok(()) => "proceeds",
        Err(Refusal::Replaced(..)) => "refused: address reused",
        Err(Refusal::QuorumIntact { .. }) => "refused: quorum intact",
        Err(Refusal::HasLeader(_)) => "refused: leader",
        Err(Refusal::Unidentified(_)) => "refused: status unknown",
        Err(Refusal::NewerLog(..)) => "refused: newer log",
        Err(_) => "refused: unreachable",
    }
}
