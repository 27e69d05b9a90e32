//! Finds the step that first made a member's state invalid, by bisecting over deterministic
//! replays.
//!
//! Damage often precedes its symptom: a lost sector shows at the next restart and a wrong watch
//! cursor at the next event, and which property then fails is a matter of chance. The run is
//! therefore replayed with an inspection of every member before its last step. If that finds
//! damage, further replays inspect at ever closer steps until they isolate the step that caused it.
//! If no member is damaged, the origin is the failure itself.
//!
//! ```text
//!   clean   clean   clean │ damaged   damaged   fails
//!                 ┌───────┴──┐
//!                 c  c  c  d  d        next replay, between those two steps
//! ```

use quorate_core::types::MemberId;

use crate::options::Case;
use crate::record::Record;
use crate::run::{Failure, failure_of};
use crate::world::{StepKind, World};
use crate::{budget, decisions};

/// The number of inspections in each replay that narrows the search.
const INSPECTIONS: u64 = 16;

/// The first damage in the chain of events that led to a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The number of the event at which the damage occurred.
    pub event: u64,
    /// The activity that the simulator was executing at that event.
    pub occasion: StepKind,
    /// The violation that describes the damage.
    pub damage: Failure,
    /// Whether the damage went undetected until a later step.
    pub is_latent: bool,
}

/// The result of inspecting all members after one step of a run.
struct Inspection {
    step: u64,
    /// The number of the step's first event.
    event: u64,
    occasion: StepKind,
    damaged: Vec<(MemberId, Failure)>,
}

impl Origin {
    /// Replays `case` to find the origin of its failure. Returns `None` if the run passes.
    pub fn find(case: &Case) -> Option<Self> {
        let (mut steps, mut occasion) = (0_u64, StepKind::Other);
        let (failure, event) = run_while(case, |world| {
            (steps, occasion) = (steps + 1, world.next_step_kind());
            true
        });
        let at_failure = Self {
            event,
            occasion,
            damage: failure?,
            is_latent: false,
        };
        let latent = steps
            .checked_sub(1)
            .and_then(|step| find_latent_damage(case, step));
        Some(latent.unwrap_or(at_failure))
    }

    /// Describes when the damage occurred and what it was, using the member names in `record`.
    pub fn sentence(&self, record: &Record) -> String {
        let (event, occasion) = (self.event, self.occasion);
        let intro = match self.is_latent {
            true => "Before any check noticed, the state first became invalid",
            false => "The failure was detected",
        };
        let damage = record.simplify(&self.damage.message);
        format!("{intro} at event {event}, {occasion}: {damage}")
    }

    /// Returns whether both origins are the same kind of damage during the same activity.
    pub fn is_like(&self, other: &Self) -> bool {
        self.occasion == other.occasion && self.damage.is_equivalent(&other.damage)
    }
}

/// Finds the origin of the oldest damage that is still present after `step`, if there is any.
fn find_latent_damage(case: &Case, step: u64) -> Option<Origin> {
    let last = inspect(case, &[step]).pop();
    let mut earliest = last.filter(|it| !it.damaged.is_empty())?;
    let mut last_clean_step = 0;
    while last_clean_step + 1 < earliest.step {
        let stride = (earliest.step - last_clean_step).div_ceil(INSPECTIONS);
        let steps = (last_clean_step + stride..earliest.step).step_by(stride as usize);
        for mut earlier in inspect(case, &steps.collect::<Vec<_>>()).into_iter().rev() {
            // Ignore damage that was repaired later, because it did not cause the failure.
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
    Some(Origin {
        event: earliest.event,
        occasion: earliest.occasion,
        damage: earliest.damaged.swap_remove(0).1,
        is_latent: true,
    })
}

/// Replays `case` and inspects all members after each of `steps`, which must be in ascending order.
fn inspect(case: &Case, steps: &[u64]) -> Vec<Inspection> {
    let mut inspected = Vec::new();
    let (mut step, mut event, mut occasion) = (0, 0, StepKind::Other);
    run_while(case, |world| {
        if steps[inspected.len()] == step {
            inspected.push(Inspection {
                step,
                event: world.events().min(event),
                occasion,
                damaged: damaged_members(world),
            });
        }
        (step, event, occasion) = (step + 1, world.events() + 1, world.next_step_kind());
        inspected.len() < steps.len()
    });
    inspected
}

/// Returns each member whose state is invalid, with the violation that its inspection found.
fn damaged_members(world: &mut World) -> Vec<(MemberId, Failure)> {
    let damaged = world.members().into_iter().filter_map(|member| {
        let damage = failure_of(|| world.inspect(member).err())?;
        Some((member, damage))
    });
    damaged.collect()
}

/// Runs `case` while `should_continue` returns `true`. Returns the failure, if any, and the number
/// of events.
fn run_while(
    case: &Case,
    should_continue: impl FnMut(&mut World) -> bool,
) -> (Option<Failure>, u64) {
    let mut world = None;
    let run = || {
        let new = World::new(case.seed, case.options.clone(), false);
        world
            .insert(new.with_policies(case.policies))
            .run_while(should_continue)
    };
    let failure = decisions::with_random_sources(case.chance, || failure_of(run));
    let events = world.map_or(0, |world| world.events());
    budget::on_run(events);
    (failure, events)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use crate::run::run_at_most;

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
            let case = Case::new(seed, Options::sample(seed));
            let mut world = World::new(seed, case.options.clone(), false);
            let mut steps = 0_u64;
            let violation = world.run_while(|world| {
                steps += 1;
                if steps.is_multiple_of(499) {
                    assert_eq!(damaged_members(world), [], "seed {seed}, step {steps}");
                }
                world.events() < 20_000
            });
            let plain = run_at_most(case, false, 20_000);
            assert_eq!(Some(world.finish(violation).hash), plain.hash, "{seed}");
        }
    }
}
