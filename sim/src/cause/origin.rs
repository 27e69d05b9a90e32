//! Where a run went wrong: the step since which a member has held something that it should not.
//!
//! A lost sector shows at the next start, a wrong cursor at the next event, and which property breaks then is a matter of
//! chance. So the run is made again with inspections: one before its last step and, if that finds damage, ever closer ones
//! back to the step that did it. Where nothing is damaged, the failure is its own origin.
//!
//! ```text
//!   sound   sound   sound │ damaged   damaged   fails
//!                 ┌───────┴──┐
//!                 s  s  s  d  d        again, between these two
//! ```

use quorate_core::types::MemberId;

use crate::options::Case;
use crate::record::Record;
use crate::run::{Failure, failure_of};
use crate::world::{StepKind, World};
use crate::{budget, decisions};

/// Inspections in each further run.
const INSPECTIONS: u64 = 16;

/// What went wrong first, of all that led to a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The event at which it did.
    pub event: u64,
    /// What was being done.
    pub occasion: StepKind,
    /// What was wrong then.
    pub damage: Failure,
    /// Whether it lay hidden until a later step.
    pub is_latent: bool,
}

/// A run after one of its steps.
struct Inspection {
    step: u64,
    /// The first event of that step.
    event: u64,
    occasion: StepKind,
    damaged: Vec<(MemberId, Failure)>,
}

impl Origin {
    /// `None` if the run holds.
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

    /// When, and what was wrong then, with the names of the run's record.
    pub fn sentence(&self, record: &Record) -> String {
        let Self {
            event,
            occasion,
            damage,
            is_latent,
        } = self;
        let intro = match is_latent {
            true => "Before any check noticed, the state first became invalid",
            false => "The failure was detected",
        };
        let damage = record.simplify(&damage.message);
        format!("{intro} at event {event}, {occasion}: {damage}")
    }

    /// Whether the same went wrong in the same way, while the same was done.
    pub fn is_like(&self, other: &Self) -> bool {
        self.occasion == other.occasion && self.damage.is_equivalent(&other.damage)
    }
}

/// The oldest damage of those that are there after this step.
fn find_latent_damage(case: &Case, step: u64) -> Option<Origin> {
    let last = inspect(case, &[step]).pop();
    let mut earliest = last.filter(|it| !it.damaged.is_empty())?;
    let mut last_clean_step = 0;
    while last_clean_step + 1 < earliest.step {
        let stride = (earliest.step - last_clean_step).div_ceil(INSPECTIONS);
        let steps = (last_clean_step + stride..earliest.step).step_by(stride as usize);
        for mut earlier in inspect(case, &steps.collect::<Vec<_>>()).into_iter().rev() {
            // What has healed since has not led to the failure.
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

/// Makes the run, and inspects it after each of these steps, which ascend.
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

/// The members that hold something wrong, and what.
fn damaged_members(world: &mut World) -> Vec<(MemberId, Failure)> {
    let damaged = world.members().into_iter().filter_map(|member| {
        let damage = failure_of(|| world.inspect(member).err())?;
        Some((member, damage))
    });
    damaged.collect()
}

/// Makes the run for as long as that is wanted. What it failed with, and its events.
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
        let origin = Origin::find(&Case::new(0, options)).expect("its timers overflow");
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
