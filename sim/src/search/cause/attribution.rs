//! Attributes a failure to a phase of a member's work, and to the modules that run in that phase.
//!
//! The analysis replays the step at which the run first went wrong (its [`Origin`]) and uses the
//! strongest evidence that it finds:
//!
//! 1. *Damage:* a part of the state matched the reference model before a phase, and not after it.
//! 2. *Response:* applying an entry left the state correct, but produced the wrong response.
//! 3. *Panic:* the cause is in the module that panicked, or in a module that gave it its input.
//! 4. *Elimination:* all stored state is correct, which leaves the code between that state and the
//!    checked behavior.
//!
//! Without any of these, the module is unknown.

use std::fmt;

use quorate_core::primitives::types::MemberId;

use super::damage::{Damage, Part, panic_site};
use super::origin::{self, Located, Origin};
use super::phases::{self, EntryKind, Phases};
use super::suspects::Suspects;
use super::tables::Table;
use crate::case::options::Case;
use crate::engine::check::auth::is_auth_error;
use crate::engine::check::ledger::Ledger;
use crate::engine::check::source_hints::modules::*;
use crate::engine::check::source_hints::{Hint, LEASE_TIMER, Module};
use crate::engine::check::symptoms::Symptom;
use crate::engine::run::{Failure, PANICKED, start_panic_capture};
use crate::runtime::budget::Budget;
use crate::runtime::initial_members::name;

const ELIMINATION: &str = "elimination";
const IN_SIMULATOR: &str = "The simulator's own code panicked, not a member's.";

/// The phase and the modules that caused a failure, as far as a replay can show.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Attribution {
    /// The step at which the run first went wrong.
    pub origin: Origin,
    /// The phase, such as "compaction", or `None` if it is unknown.
    pub phase: Option<&'static str>,
    /// The modules that can contain the bug, the most likely first. Empty if unknown.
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
    /// A member that was damaged after the step. If the run failed during the step, this is only
    /// known for the restart in a drill.
    damaged: Option<(MemberId, Damage)>,
    /// Whether that member's process started in the step.
    has_started: bool,
    is_drill: bool,
    /// Whether any member was the leader before the step.
    has_leader: bool,
    /// Whether the latest committed lease revocation was denied.
    is_revocation_denied: bool,
}

/// The kind of evidence, the suspects that it leaves, and a sentence that states it.
type Evidence = (&'static str, Suspects, String);

impl Attribution {
    /// Replays `case` a few times to attribute its failure. Returns `None` if the run passes.
    pub fn find(case: &Case) -> Option<Self> {
        Self::find_within(case, Budget::UNLIMITED)
    }

    /// Like [`Self::find`], but also returns `None` if `budget` is stopped. Running out of
    /// events does not stop the analysis, because no other result of a report is worth as much.
    pub fn find_within(case: &Case, budget: Budget<'_>) -> Option<Self> {
        let located = origin::locate(case, budget)?;
        let replay = Replay::of_step(case, &located, budget);
        let origin = located.origin;
        if budget.is_stopped() {
            return None;
        }
        let (basis, suspects, reason) = match replay.evidence(&origin) {
            _ if origin.damage.is_simulator_panic() => ("none", None, IN_SIMULATOR.to_owned()),
            Some((basis, suspects, reason)) => (basis, Some(suspects), reason),
            None => ("none", None, why_unknown(&origin).to_owned()),
        };
        Some(Self {
            origin,
            phase: suspects.as_ref().map(|it| it.phase),
            modules: suspects.map(|it| it.modules).unwrap_or_default(),
            basis,
            reason,
        })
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
            ELIMINATION => " (inferred from the symptom)",
            _ => "",
        };
        write!(f, "event {event}, {phase}{how}: {}", modules.join(" or "))
    }
}

impl Replay {
    fn of_step(case: &Case, located: &Located, budget: Budget<'_>) -> Self {
        let (mut replay, mut done, mut was_running) = (Self::default(), 0, false);
        let (step, member) = (located.step, located.member);
        origin::run_while(case, |world| {
            let is_running = member.is_some_and(|it| world.node(it).is_some());
            if done + 1 == step {
                was_running = is_running;
                replay.is_drill = world.is_drill_next();
                replay.has_leader = world.has_leader();
                replay.is_revocation_denied = is_revocation_denied(world.reference().ledger);
                if replay.is_drill {
                    // A drill restarts a member, so it also trips over bugs in a plain restart.
                    let damage = |it| Some((it, Damage::after_restart(world, it)?));
                    replay.damaged = world.members().into_iter().find_map(damage);
                    replay.has_started = true;
                    // The checks have ended the capture of panics for the enclosing run.
                    start_panic_capture(true);
                }
                if let Some(finished) = &located.finished {
                    phases::begin(world, finished);
                }
            } else if done == step {
                replay.has_started = is_running && !was_running;
                replay.damaged = member.and_then(|it| Some((it, Damage::of_member(world, it)?)));
            }
            done += 1;
            done <= step && !budget.is_stopped()
        });
        replay.phases = phases::end();
        replay
    }

    fn evidence(&self, origin: &Origin) -> Option<Evidence> {
        let failure = &origin.damage;
        if let Some((member, part, suspects)) = self.damage(origin) {
            let (part, member, phase) = (describe(part), name(member), suspects.phase);
            let reason = format!(
                "The {part} of {member} passed its checks before the {phase}, and failed them \
                 afterward."
            );
            Some(("damage", suspects, reason))
        } else if origin.is_latent {
            None
        } else if let Some(phase) = self.phases.with_wrong_response() {
            let reason = format!(
                "Applying entry {} left the state of {} correct, but the response differs from the \
                 model's.",
                phase.entry.as_ref()?.index,
                name(phase.member),
            );
            Some(("response", Suspects::of_phase(phase), reason))
        } else if failure.checker == PANICKED {
            self.panic(origin, failure)
        } else {
            let suspects = self.remaining(failure)?;
            let reason = "The members' WALs, checkpoints and replicated state passed their checks. \
                          The modules were inferred from the symptom, not observed to fail.";
            Some((ELIMINATION, suspects, reason.to_owned()))
        }
    }

    fn damage(&self, origin: &Origin) -> Option<(MemberId, Part, Suspects)> {
        let in_file = |it: &Damage| matches!(it.part, Part::Wal | Part::Checkpoint);
        let is_in_file = self.damaged.iter().any(|(_, it)| in_file(it));
        if let Some((phase, damage)) = self.phases.damaging().filter(|_| !is_in_file) {
            let suspects = Suspects::of_damage_in_node(phase, damage);
            return Some((phase.member, damage.part, suspects));
        }
        let (member, damage) = self.damaged.as_ref()?;
        // Permission decisions are checked only between steps.
        let phase = self.phases.last_to_change(EntryKind::Auth);
        let suspects = match phase.filter(|_| damage.part == Part::Auth) {
            Some(phase) => Suspects::of_damage_in_node(phase, damage),
            None => Suspects::of_damage_outside_node(damage, origin.occasion, self.has_started)?,
        };
        Some((*member, damage.part, suspects))
    }

    fn panic(&self, origin: &Origin, failure: &Failure) -> Option<Evidence> {
        let in_node = self.phases.interrupted().map(Suspects::of_phase);
        let drill = || Suspects::new("offline tool", &[OFFLINE, NODE_FORCE_NEW_CLUSTER]);
        // A library can panic on behalf of its caller. Outside a node, that can be the simulator.
        let site = panic_site(failure).or(in_node.as_ref().map(|it| it.modules[0]))?;
        let running = in_node.or_else(|| self.is_drill.then(drill));
        let running = running.or_else(|| Suspects::of_step(origin.occasion));
        let suspects = Suspects::of_panic(site, running);
        let reason = format!(
            "The panic is at {} during the {}. The checks found no earlier damage, but the cause \
             can also be wrong input from another module.",
            failure.signature().trim_end_matches(':'),
            suspects.phase,
        );
        Some(("panic", suspects, reason))
    }

    /// Returns the suspects that remain if all stored state is correct.
    fn remaining(&self, failure: &Failure) -> Option<Suspects> {
        if failure.checker == "converge.live" && !self.has_leader {
            // Every other condition for convergence depends on a leader.
            return Some(Suspects::new("election", &[CONSENSUS, NODE, REPLICA]));
        }
        let Hint { phase, modules } = failure.hint()?;
        // A stale read in a step without any node work never waited for a read index.
        let is_stale_read = failure.symptom() == Some(Symptom::StaleRead);
        let suspects = Suspects::new(phase, modules);
        Some(if is_stale_read && self.phases.is_empty() {
            Suspects::new("choice of read consistency", &[REQUEST])
        } else if phase == LEASE_TIMER && self.is_revocation_denied {
            // The leader revokes an expired lease with credentials that `auth` supplies.
            suspects.led_by(AUTH)
        } else {
            suspects
        })
    }
}

fn is_revocation_denied(ledger: &Ledger) -> bool {
    let mut entries = (1..=ledger.last()).rev().filter_map(|it| ledger.get(it));
    let latest = entries.find(|it| it.applied.is_some() && it.revoked().is_some());
    let result = latest.and_then(|it| it.applied.as_ref());
    matches!(result, Some((_, Err(error))) if is_auth_error(error))
}

fn why_unknown(origin: &Origin) -> &'static str {
    match origin.is_latent {
        true => "A member's state became invalid in this step, but no known phase changed it.",
        false => "The checks found no damaged state, and too many modules can cause this symptom.",
    }
}

fn describe(part: Part) -> String {
    let text = match part {
        Part::Wal => "WAL",
        Part::Checkpoint => "checkpoint file",
        Part::Term => "Raft term",
        Part::History => "key history",
        Part::Index => "key index",
        Part::Table(Table::Leases) => "lease table",
        Part::Table(Table::Alarms) => "alarm list",
        Part::Table(Table::Members) => "member list",
        Part::Auth => "auth state",
        Part::Configuration => "Raft configuration",
        Part::Watches => "watch state",
        Part::Invariant(module) => return format!("internal {} state", module.name()),
        Part::Other => "state",
    };
    text.to_owned()
}
