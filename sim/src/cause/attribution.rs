//! Attributes a failure to a phase of a member's work, and to the modules that run in that phase.
//!
//! The analysis replays the step at which the run first went wrong (its [`Origin`]) and uses the
//! strongest evidence that it finds:
//!
//! 1. *Damage:* a part of the state matched the reference model before a phase, and not after it.
//! 2. *Response:* applying an entry left the state correct, but produced the wrong response.
//! 3. *Panic:* the cause is in the module that panicked, or in the module that gave it its input.
//! 4. *Elimination:* all stored state is correct, which leaves the code between that state and the
//!    checked behavior.
//!
//! The result names at most two modules. If the evidence allows more, it names none.

use std::fmt;

use quorate_core::node::Phase;
use quorate_core::types::MemberId;

use super::damage::{Damage, Part, panic_site};
use super::origin::{self, Origin};
use super::phases::{self, Dispute, EntryKind, ObservedPhase, Phases};
use crate::check::source_hints::modules::{
    APPLY, AUTH, CHECKPOINT, CONSENSUS, CORRUPTION, LEASE, MEMBER, MVCC, NODE, POLICY, READS,
    REPLICA, REQUEST, WAL, WATCH,
};
use crate::check::source_hints::{Module, by_elimination};
use crate::initial_members::name;
use crate::options::Case;
use crate::run::Failure;
use crate::world::StepKind;

/// The phase and the modules that caused a failure, as far as a replay can show.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Attribution {
    /// The step at which the run first went wrong.
    pub origin: Origin,
    /// The phase, such as "compaction", or `None` if it is unknown.
    pub phase: Option<&'static str>,
    /// One or two modules that can contain the bug, the more likely first. Empty if unknown.
    pub modules: Vec<Module>,
    /// The kind of evidence: "damage", "response", "panic", "elimination" or "none".
    pub basis: &'static str,
    /// A sentence that states the evidence.
    pub reason: String,
}

/// The observations from replaying the step at which a run first went wrong.
#[derive(Default)]
struct Replay {
    phases: Phases,
    /// A member that was damaged after the step. `None` if the run failed during the step.
    damaged: Option<(MemberId, Damage)>,
    /// Whether that member's process started in the step.
    has_started: bool,
}

/// A phase, and the module that does its work.
#[derive(Clone, Copy)]
struct Activity(&'static str, Module);

impl Attribution {
    /// Replays `case` a few times to attribute its failure. Returns `None` if the run passes.
    pub fn find(case: &Case) -> Option<Self> {
        let located = origin::locate(case)?;
        let replay = Replay::of_step(case, located.step, located.member);
        let unknown = Self {
            origin: located.origin,
            phase: None,
            modules: Vec::new(),
            basis: "none",
            reason: "The checks of the members' state found no damage, and too many modules can \
                     cause this symptom."
                .to_owned(),
        };
        Some(unknown.with_evidence(&replay))
    }

    fn with_evidence(self, replay: &Replay) -> Self {
        let (failure, step_kind) = (&self.origin.damage, self.origin.occasion);
        let in_file = |part| matches!(part, Part::Wal | Part::Checkpoint);
        let is_in_file = replay.damaged.iter().any(|(_, it)| in_file(it.part));
        if let Some((phase, damage)) = replay.phases.damaging().filter(|_| !is_in_file) {
            let modules = damaged_in_node(phase, damage);
            self.with_damage(phase.member, activity(phase).0, damage.part, modules)
        } else if let Some((member, damage)) = &replay.damaged {
            match damaged_outside_node(replay, step_kind, damage) {
                Some((phase, modules)) => self.with_damage(*member, phase, damage.part, modules),
                None => self.with_unexplained_damage(),
            }
        } else if self.origin.is_latent {
            self.with_unexplained_damage()
        } else if let Some(phase) = replay.phases.with_wrong_response() {
            let reason = format!(
                "Applying entry {} left the state of {} correct, but the response differs from the \
                 model's.",
                phase.entry.as_ref().map_or(0, |it| it.index),
                name(phase.member),
            );
            let modules = [APPLY, entry_module(phase)];
            self.with("response", activity(phase).0, &modules, reason)
        } else if let Some(site) = panic_site(failure) {
            self.with_panic(site, replay.phases.interrupted())
        } else if let Some((phase, modules)) = remaining(failure, &replay.phases) {
            let reason = format!(
                "The checks of the members' WALs, checkpoints and memory found no damage. By \
                 elimination, the wrong behavior comes from the {phase}."
            );
            self.with("elimination", phase, modules, reason)
        } else {
            self
        }
    }

    fn with_damage(
        self,
        member: MemberId,
        phase: &'static str,
        part: Part,
        modules: [Module; 2],
    ) -> Self {
        let (part, member) = (describe(part), name(member));
        let reason = format!(
            "The {part} of {member} passed its checks before the {phase}, and failed them afterward."
        );
        self.with("damage", phase, &modules, reason)
    }

    fn with_unexplained_damage(self) -> Self {
        let reason = "A member's state became invalid in this step, but no known phase changed it.";
        Self {
            reason: reason.to_owned(),
            ..self
        }
    }

    fn with_panic(self, site: Module, interrupted: Option<&ObservedPhase>) -> Self {
        let running = interrupted.map(activity);
        let running = running.or_else(|| activity_of_step(self.origin.occasion));
        let Activity(phase, caller) = running.unwrap_or(Activity("call from the driver", site));
        let other = if caller == site {
            site.supplier()
        } else {
            caller
        };
        let reason = format!(
            "The panic is at {} during the {phase}. The checks found no earlier damage, but the \
             cause can also be the input from {}.",
            self.origin.damage.signature().trim_end_matches(':'),
            other.paths()[0],
        );
        self.with("panic", phase, &[site, other], reason)
    }

    fn with(
        self,
        basis: &'static str,
        phase: &'static str,
        modules: &[Module],
        reason: String,
    ) -> Self {
        let mut modules = modules.to_vec();
        modules.dedup();
        Self {
            phase: Some(phase),
            modules,
            basis,
            reason,
            ..self
        }
    }
}

/// Prints the text of a report's "Where to look" line.
impl fmt::Display for Attribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (event, step_kind) = (self.origin.event, self.origin.occasion);
        let Some(phase) = self.phase else {
            return write!(f, "event {event}, {step_kind}; the module is unknown");
        };
        let modules: Vec<_> = self.modules.iter().map(Module::to_string).collect();
        let how = match self.basis {
            "elimination" => " (by elimination)",
            _ => "",
        };
        write!(f, "event {event}, {phase}{how}: {}", modules.join(" or "))
    }
}

impl Replay {
    /// Replays `case` through step number `step`. `member` is the member that the step damaged.
    fn of_step(case: &Case, step: u64, member: Option<MemberId>) -> Self {
        let (mut replay, mut done, mut was_running) = (Self::default(), 0, false);
        origin::run_while(case, |world| {
            let is_running =
                member.is_some_and(|it| world.members().contains(&it) && world.node(it).is_some());
            if done + 1 == step {
                was_running = is_running;
                phases::begin(world);
            } else if done == step {
                replay.has_started = is_running && !was_running;
                replay.damaged = member.and_then(|it| Some((it, Damage::of_member(world, it)?)));
            }
            done += 1;
            done <= step
        });
        replay.phases = phases::end();
        replay
    }
}

/// Returns the suspects for damage that a phase of the node caused.
fn damaged_in_node(phase: &ObservedPhase, damage: &Damage) -> [Module; 2] {
    let Activity(_, worker) = activity(phase);
    let Some(owner) = owner(damage.part) else {
        return [worker; 2];
    };
    let entry = phase.entry.as_ref();
    match damage.part {
        // The history is right, so the store was given the right changes.
        Part::Index => [MVCC; 2],
        Part::History | Part::Leases if entry.is_some_and(|it| it.dispute.is_some()) => {
            [entry_module(phase), APPLY]
        }
        Part::History if entry.is_some() => [APPLY, entry_module(phase)],
        _ => [owner, worker],
    }
}

/// Returns the phase and the suspects for damage that no phase of the node caused.
fn damaged_outside_node(
    replay: &Replay,
    step_kind: StepKind,
    damage: &Damage,
) -> Option<(&'static str, [Module; 2])> {
    let (owner, is_start) = (owner(damage.part)?, step_kind == StepKind::Start);
    Some(match damage.part {
        Part::Wal if is_start => ("WAL recovery", [WAL, REPLICA]),
        // The node only requests writes, so the WAL cannot have changed in this step.
        Part::Wal | Part::Checkpoint if step_kind == StepKind::Turn => return None,
        Part::Wal if step_kind == StepKind::Image => ("checkpoint write", [CHECKPOINT, WAL]),
        Part::Wal => ("WAL write", [WAL, REPLICA]),
        Part::Checkpoint if is_start => ("recovery", [CHECKPOINT, REPLICA]),
        Part::Checkpoint if step_kind == StepKind::Image => {
            // Memory is right, so the file's contents went wrong on their way out of it.
            let source = match &*damage.failure.checker {
                "snapshot.rows" => MVCC,
                "snapshot.content" => APPLY,
                _ => REPLICA,
            };
            ("checkpoint write", [CHECKPOINT, source])
        }
        Part::Checkpoint => ("snapshot install", [CHECKPOINT, REPLICA]),
        Part::Term if replay.has_started => ("recovery", [REPLICA, CONSENSUS]),
        Part::Term => ("Raft step", [CONSENSUS; 2]),
        // The files are right, or they would have been reported first.
        _ if replay.has_started => ("checkpoint load", [owner, CHECKPOINT]),
        _ if owner == WATCH => ("watch delivery", [WATCH; 2]),
        // Outside the node, only the compressor and the offloader change the store.
        _ if owner == MVCC => ("compression", [MVCC, REPLICA]),
        _ => return None,
    })
}

/// Returns the phase and the suspects that remain if all stored state is correct.
fn remaining(failure: &Failure, phases: &Phases) -> Option<(&'static str, &'static [Module])> {
    let found = by_elimination(&failure.checker, &failure.message)?;
    // A stale read in a step without any node work never waited for a read index.
    match found.1.first() == Some(&READS) && phases.is_empty() {
        true => Some(("choice of read consistency", &[REQUEST])),
        false => Some(found),
    }
}

fn activity(phase: &ObservedPhase) -> Activity {
    if let Some(entry) = &phase.entry {
        let name = match entry.kind {
            EntryKind::Kv => "apply of a KV entry",
            EntryKind::Compaction => "apply of a compaction entry",
            EntryKind::Lease => "apply of a lease entry",
            EntryKind::Auth => "apply of an auth entry",
            EntryKind::Alarm => "apply of an alarm entry",
            EntryKind::Membership => "apply of a membership entry",
            EntryKind::Empty => "apply of an empty entry",
        };
        return Activity(name, APPLY);
    }
    match phase.phase {
        Phase::Raft => Activity("Raft step", CONSENSUS),
        Phase::Request => Activity("request handling", NODE),
        Phase::Apply => Activity("apply of an entry", APPLY),
        Phase::ReadIndex => Activity("read index", NODE),
        Phase::Compaction => Activity("compaction", MVCC),
        Phase::Checkpoint => Activity("checkpoint scheduling", CHECKPOINT),
        Phase::Snapshot => Activity("snapshot install", CHECKPOINT),
        Phase::LeaseTimer => Activity("lease timer", LEASE),
        Phase::CorruptionCheck => Activity("corruption check", CORRUPTION),
        Phase::Policy => Activity("membership policy", POLICY),
        _ => Activity("node's background work", NODE),
    }
}

/// Returns the work that a step does outside the node.
fn activity_of_step(step_kind: StepKind) -> Option<Activity> {
    Some(match step_kind {
        StepKind::Start => Activity("recovery", REPLICA),
        StepKind::Append | StepKind::Sync | StepKind::FailedSync => Activity("WAL write", REPLICA),
        StepKind::Image => Activity("checkpoint write", CHECKPOINT),
        StepKind::Snapshot => Activity("checkpoint load", CHECKPOINT),
        StepKind::Pull => Activity("watch delivery", WATCH),
        StepKind::Turn | StepKind::Other => return None,
    })
}

/// Returns the module that decides the outcome of the entry that `phase` applied.
fn entry_module(phase: &ObservedPhase) -> Module {
    let Some(entry) = &phase.entry else {
        return APPLY;
    };
    match (entry.dispute, entry.kind) {
        (Some(Dispute::Permission), _) | (_, EntryKind::Auth) => AUTH,
        (Some(Dispute::Lease), _) | (_, EntryKind::Lease) => LEASE,
        (_, EntryKind::Kv | EntryKind::Compaction) => MVCC,
        (_, EntryKind::Membership) => MEMBER,
        (_, EntryKind::Alarm | EntryKind::Empty) => APPLY,
    }
}

/// Returns the module that maintains `part`.
fn owner(part: Part) -> Option<Module> {
    Some(match part {
        Part::Wal => WAL,
        Part::Checkpoint => CHECKPOINT,
        Part::Term | Part::Configuration => CONSENSUS,
        Part::History | Part::Index => MVCC,
        Part::Leases => LEASE,
        Part::Auth => AUTH,
        Part::Members => MEMBER,
        Part::Alarms => APPLY,
        Part::Watches => WATCH,
        Part::Invariant(module) => module,
        Part::Other => return None,
    })
}

fn describe(part: Part) -> String {
    let text = match part {
        Part::Wal => "WAL",
        Part::Checkpoint => "checkpoint file",
        Part::Term => "Raft term",
        Part::History => "key history",
        Part::Index => "key index",
        Part::Leases => "lease table",
        Part::Auth => "auth state",
        Part::Members => "member list",
        Part::Configuration => "Raft configuration",
        Part::Alarms => "alarm list",
        Part::Watches => "watch state",
        Part::Invariant(module) => return format!("internal {} state", module.name()),
        Part::Other => "state",
    };
    text.to_owned()
}
