//! Finds the simulation step that first made a member's state invalid, by bisecting over
//! deterministic replays. That step is the *origin* of the failure.
//!
//! A member's state is often invalid ("damaged") before any symptom appears. For example, a lost
//! disk sector shows only at the next restart, and a wrong watch cursor only at the next watch
//! event. The property that finally fails therefore depends on chance.
//!
//! The search first replays the run until just before its last step, and checks every member's WAL,
//! checkpoint and in-memory state. If no member is damaged, the origin is the step at which the run
//! failed. Otherwise, the origin lies between the last step known to be clean and the first step
//! known to be damaged. Each further replay narrows this interval by checking the members at evenly
//! spaced steps, until the two ends are adjacent.

use std::rc::Rc;

use quorate_core::primitives::types::MemberId;

use super::damage::Damage;
use crate::case::options::Case;
use crate::engine::run::{Failure, failure_of};
use crate::engine::world::{StepKind, World};
use crate::runtime::budget;
use crate::runtime::budget::Budget;
use crate::runtime::decisions;
use crate::runtime::record::Record;

/// The maximum number of times that one replay of a failing run checks the state of all members.
/// The checks are spaced evenly over the range of steps in which the state might first have become
/// invalid. Each replay therefore shrinks that range by about this factor.
const INSPECTIONS: u64 = 16;

/// The point at which a failing run first went wrong. Normally this is the simulation step that
/// made a member's state invalid. If no step did, it is the point at which the failure was
/// detected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The number of the simulation event that first made a member's state invalid. If no event did
    /// so, this is the number of the event at which the run failed.
    pub event: u64,
    /// The kind of step, such as a WAL append, that the simulator was executing when the run first
    /// went wrong.
    pub occasion: StepKind,
    /// The failure (a property violation or a panic) that results from checking the members' state
    /// right after `event`.
    pub damage: Failure,
    /// Whether the bug was latent: a member's state became invalid at an earlier simulation step
    /// than the one at which the run failed.
    pub is_latent: bool,
}

/// The result of checking every member's WAL, checkpoint and in-memory state. One such check is
/// made after a single step of the simulation.
struct Inspection {
    step: u64,
    /// The sequence number of the first event that occurred in the simulation step `step`.
    event: u64,
    step_kind: StepKind,
    damaged: Vec<(MemberId, Failure)>,
}

impl Origin {
    /// Replays `case` to find the simulation step that first made a member's state invalid. If
    /// there is no such step, returns the point at which the failure was detected. Returns `None`
    /// if the run passes.
    pub fn find(case: &Case) -> Option<Self> {
        locate(case, Budget::UNLIMITED).map(|it| it.origin)
    }

    /// Describes when and how the run first went wrong, using the member names in `record`.
    pub fn sentence(&self, record: &Record) -> String {
        let (event, step_kind) = (self.event, self.occasion);
        let intro = match self.is_latent {
            true => "Before any check noticed, the state first became invalid",
            false => "The failure was detected",
        };
        let damage = record.simplify(&self.damage.message);
        format!("{intro} at event {event}, {step_kind}: {damage}")
    }

    /// Returns whether two failing runs probably hit the same bug. This requires that both runs
    /// first went wrong in the same kind of simulator step, such as a WAL append, and that the
    /// failures in those steps are equivalent.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.occasion == other.occasion && self.damage.is_equivalent(&other.damage)
    }
}

/// An [`Origin`], and the details that are needed to replay its step.
pub(super) struct Located {
    pub(super) origin: Origin,
    /// The one-based number of the step.
    pub(super) step: u64,
    /// The member that the step damaged, if the damage was latent.
    pub(super) member: Option<MemberId>,
    /// The run at its failure, unless it failed during setup.
    pub(super) finished: Option<Rc<World>>,
}

/// Returns `None` if the run passes. If `budget` is stopped, the result is meaningless.
pub(super) fn locate(case: &Case, budget: Budget<'_>) -> Option<Located> {
    let (mut steps, mut step_kind) = (0_u64, StepKind::Other);
    let (failure, finished) = run_while(case, |world| {
        steps += 1;
        step_kind = world.next_step_kind();
        !budget.is_stopped()
    });
    let failure = failure?;
    let mut located = Located {
        origin: Origin {
            event: finished.as_ref().map_or(0, World::events),
            occasion: step_kind,
            damage: failure,
            is_latent: false,
        },
        step: steps,
        member: None,
        finished: finished.map(Rc::new),
    };
    let before_failure = steps.checked_sub(1);
    if let Some(mut earliest) = before_failure.and_then(|it| find_latent_damage(case, it, budget)) {
        let (member, damage) = earliest.damaged.swap_remove(0);
        located.step = earliest.step;
        located.member = Some(member);
        located.origin = Origin {
            event: earliest.event,
            occasion: earliest.step_kind,
            damage,
            is_latent: true,
        };
    }
    Some(located)
}

/// Finds the simulation step at which a member's state first became invalid. Considers only the
/// members whose state is still invalid after step number `step`. Returns `None` if there is no
/// such member.
fn find_latent_damage(case: &Case, step: u64, budget: Budget<'_>) -> Option<Inspection> {
    let last = inspect(case, &[step], budget).pop();
    let mut earliest = last.filter(|it| !it.damaged.is_empty())?;
    let mut last_clean_step = 0;
    while last_clean_step + 1 < earliest.step && !budget.is_stopped() {
        let stride = (earliest.step - last_clean_step).div_ceil(INSPECTIONS);
        let steps = (last_clean_step + stride..earliest.step).step_by(stride as usize);
        let steps: Vec<_> = steps.collect();
        for mut earlier in inspect(case, &steps, budget).into_iter().rev() {
            // This loop walks backward in time. `earliest` is the earliest step found so far at
            // which some member's state is invalid, and `earlier` is a step before it. If a
            // member's state is invalid at `earlier` but valid again at `earliest`, ignore that
            // member. Its problem was repaired, and so did not cause the failure.
            let is_still_damaged =
                |member: &MemberId| earliest.damaged.iter().any(|(it, _)| it == member);
            earlier
                .damaged
                .retain(|(member, _)| is_still_damaged(member));
            if earlier.damaged.is_empty() {
                last_clean_step = earlier.step;
                break;
            }
            earliest = earlier;
        }
    }
    Some(earliest)
}

/// Replays `case`, and checks the state of all members after each simulation step listed in
/// `steps`. The step numbers must be in ascending order.
fn inspect(case: &Case, steps: &[u64], budget: Budget<'_>) -> Vec<Inspection> {
    let mut inspected = Vec::new();
    let (mut step, mut event, mut step_kind) = (0, 0, StepKind::Other);
    run_while(case, |world| {
        if steps[inspected.len()] == step {
            inspected.push(Inspection {
                step,
                event: world.events().min(event),
                step_kind,
                damaged: damaged_members(world),
            });
        }
        step += 1;
        event = world.events() + 1;
        step_kind = world.next_step_kind();
        inspected.len() < steps.len() && !budget.is_stopped()
    });
    inspected
}

/// Checks each member's WAL, checkpoint and in-memory state. Returns the members that fail a check,
/// each paired with its failure.
fn damaged_members(world: &mut World) -> Vec<(MemberId, Failure)> {
    let damaged = world.members().into_iter().filter_map(|member| {
        let damage = Damage::of_member(world, member)?;
        Some((member, damage.failure))
    });
    damaged.collect()
}

/// Runs `case` while `should_continue` returns `true`. Returns the failure, if any, and the world,
/// unless its setup panicked.
pub(super) fn run_while(
    case: &Case,
    should_continue: impl FnMut(&mut World) -> bool,
) -> (Option<Failure>, Option<World>) {
    let mut world = None;
    let run = || {
        let new = World::new(case.seed, case.options.clone(), false);
        world
            .insert(new.with_policies(case.policies))
            .run_while(should_continue)
    };
    let failure = decisions::with_random_sources(case.chance, || failure_of(run));
    budget::on_run(world.as_ref().map_or(0, World::events));
    (failure, world)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::case::options::Options;
    use crate::engine::run::run_at_most;

    #[test]
    fn panic_during_setup_has_origin_at_event_zero() {
        let mut options = Options::sample(0);
        options.tick = std::time::Duration::MAX;
        let origin = Origin::find(&Case::new(0, options)).unwrap();
        assert_eq!((origin.event, &*origin.damage.checker), (0, "panic"));
    }

    #[test]
    fn inspections_of_correct_runs_find_no_damage_and_keep_the_trace() {
        for seed in 0..20 {
            let case = Case::sample(seed);
            let world = World::new(seed, case.options.clone(), false);
            let mut world = world.with_policies(case.policies);
            let mut steps = 0_u64;
            world.run_while(|world| {
                steps += 1;
                if steps.is_multiple_of(499) {
                    assert_eq!(damaged_members(world), [], "seed {seed}, step {steps}");
                }
                world.events() < 20_000
            });
            let plain = run_at_most(case, false, 20_000);
            assert_eq!(Some(world.finish().hash), plain.hash, "{seed}");
        }
    }
}
