//! Resolves a scenario's `[[fault]]` tables into the fault plan for one seed: the list of concrete
//! faults that the run injects.

use super::calibrated;
use super::fault::{FaultSpec, Start, Until};
use super::sampler::Sampler;
use super::source::Parsed;
use super::table::Table;
use crate::case::plan::{
    Action, Comparison, FOREVER_NS, Fault, Field, KINDS, Predicate, Relation, Subject, Swarm,
    Target, Term, Trigger,
};
use crate::runtime::action::Arguments;
use crate::runtime::units::{Number, Unit};

const MILLISECOND: i64 = 1_000_000;
const SECOND: i64 = 1000 * MILLISECOND;

/// The `[swarm]` table of a scenario file. The table configures randomly generated faults, which
/// are injected in addition to the faults in the file's `[[fault]]` tables.
#[derive(Clone, Debug)]
pub(super) struct SwarmSpec {
    pub(super) kinds: Vec<&'static str>,
    every: Number,
    duration: Number,
}

impl SwarmSpec {
    pub(super) fn read(mut table: Table<'_>, is_production: bool) -> Parsed<Self> {
        let names: Vec<_> = KINDS.iter().map(|name| (*name, *name)).collect();
        let expected = "an array of fault kinds such as [\"crash\", \"partition\"]";
        let value = table.require("kinds", expected)?;
        let items = value.array(expected)?;
        if items.is_empty() {
            return Err(value.error("`kinds` is empty: list at least one fault kind"));
        }
        let kinds = items.iter().map(|item| item.one_of(&names));
        let kinds: Vec<_> = kinds.collect::<Result<_, _>>()?;
        for (item, kind) in items.iter().zip(&kinds).filter(|_| is_production) {
            calibrated::check_kind(*item, kind)?;
        }
        let every = table.number("every", Unit::Duration(MILLISECOND))?;
        let duration = table.number("lasts", Unit::Duration(MILLISECOND))?;
        table.finish()?;
        Ok(Self {
            kinds,
            every: every.unwrap_or(Number::Fixed(SECOND)),
            duration: duration.unwrap_or(Number::Fixed(500 * MILLISECOND)),
        })
    }

    pub(super) fn plan(&self, sampler: Sampler, members: u64, safety_ns: u64) -> Vec<Fault> {
        let swarm = Swarm {
            interval_ns: sampler.number("swarm.every", &self.every) as u64,
            length_ns: sampler.number("swarm.lasts", &self.duration) as u64,
            weights: self.kinds.iter().map(|kind| (*kind, 1)).collect(),
        };
        let stream = &mut sampler.stream("swarm");
        swarm.sample_faults(stream, members, safety_ns)
    }
}

/// Decides which of a scenario's faults to inject for one seed. Returns the faults to inject, and
/// the IDs of the omitted faults. Each fault is included with the probability that its `p` setting
/// gives. A fault that refers to an omitted fault is always omitted too. `endless_ns` is the length
/// of a fault that has no end.
pub(super) fn plan(
    faults: &[FaultSpec],
    sampler: Sampler,
    endless_ns: u64,
) -> (Vec<Fault>, Vec<String>) {
    let (mut plan, mut absent) = (Vec::new(), Vec::new());
    // One element for each `[[fault]]` table of the scenario file. A table can add its fault to the
    // schedule `plan` several times, and the element is the index of the first occurrence. The
    // element is `None` if the fault is omitted for this seed.
    let mut plan_indexes = Vec::new();
    for spec in faults {
        let name = format!("fault.{}", spec.id);
        let stream = &mut sampler.stream(&format!("{name}.p"));
        let first = plan.len();
        let mut add = || spec.add(sampler, &name, endless_ns, &plan_indexes, &mut plan);
        if stream.chance(spec.p_ppm as u32) && add().is_some() {
            plan_indexes.push(Some(first));
        } else {
            plan_indexes.push(None);
            absent.push(spec.id.clone());
        }
    }
    (plan, absent)
}

impl FaultSpec {
    pub(super) fn repeats(&self, sampler: Sampler) -> i64 {
        sampler.number(&format!("fault.{}.repeat", self.id), &self.repeat)
    }

    /// Appends one entry per repetition of this fault to `plan`, the list of faults to inject.
    ///
    /// This fault can refer to another fault, for example to target the same member. With some
    /// seeds, that other fault is left out of the run. This method then appends nothing and returns
    /// `None`.
    fn add(
        &self,
        sampler: Sampler,
        name: &str,
        endless_ns: u64,
        plan_indexes: &[Option<usize>],
        plan: &mut Vec<Fault>,
    ) -> Option<()> {
        let mut added = Vec::new();
        let mut shift_ns = 0;
        for round in 0..self.repeats(sampler) {
            let name = match round {
                0 => name.to_owned(),
                _ => format!("{name}.{round}"),
            };
            let previous = (round > 0).then(|| plan.len() + added.len() - 1);
            let from = self.from(sampler, &name, plan_indexes, previous, (round, shift_ns))?;
            // The `until` condition can refer to this fault itself, but `plan_indexes` lists only
            // the earlier faults. So append `own_index`, the position that the fault being built
            // will have in the fault schedule (`plan`).
            let own_index = Some(plan.len() + added.len());
            let with_own: Vec<_> = plan_indexes.iter().copied().chain([own_index]).collect();
            let until = self.until(sampler, &name, &with_own, &from, endless_ns)?;
            let target = match sampler.choice(&format!("{name}.node"), &self.node) {
                Target::SameAs(fault) => Target::SameAs(plan_indexes[fault]?),
                Target::NotSameAs(fault) => Target::NotSameAs(plan_indexes[fault]?),
                target => target,
            };
            let id = match round {
                0 => self.id.clone(),
                _ => format!("{}.{}", self.id, round + 1),
            };
            let action = self.action(sampler, &name);
            added.push(Fault {
                id,
                action,
                target,
                extent: self.extent.clone(),
                hits_clients: self.hits_clients,
                from,
                until,
            });
            shift_ns += sampler.number(&format!("{name}.every"), &self.every);
        }
        plan.extend(added);
        Some(())
    }

    fn action(&self, sampler: Sampler, name: &str) -> Action {
        let key = |key: &str| format!("{name}.{key}");
        let numbers = self.numbers.iter();
        let numbers = numbers.map(|(it, number)| sampler.number(&key(it), number));
        let arguments = &mut Arguments {
            numbers: Vec::from_iter(numbers).into_iter(),
            shape: sampler.choice(&key("shape"), &self.shape),
            direction: sampler.choice(&key("way"), &self.direction),
            rot_target: sampler.choice(&key("place"), &self.rot_target),
            alteration: sampler.choice(&key("change"), &self.alteration),
        };
        (self.kind_spec.build)(arguments).expect("every parameter of the fault was parsed")
    }

    fn from(
        &self,
        sampler: Sampler,
        name: &str,
        plan_indexes: &[Option<usize>],
        previous: Option<usize>,
        (round, shift_ns): (i64, i64),
    ) -> Option<Trigger> {
        let name = format!("{name}.from");
        Some(match &self.from {
            // A fault can repeat. Its first occurrence starts at a time that is sampled from `at`.
            // For a later occurrence, `shift_ns` is the offset from that first start time.
            Start::At(at) if previous.is_none() => Trigger::At(sampler.number(&name, at) as u64),
            Start::At(at) => {
                let first = sampler.number(&format!("fault.{}.from", self.id), at);
                Trigger::At((first + shift_ns) as u64)
            }
            // Each repetition waits for the next occurrence.
            Start::After {
                points,
                occurrence,
                at_most,
            } => {
                let first = format!("fault.{}.from", self.id);
                let point = sampler.choice(&format!("{first}.after"), points);
                let occurrence = sampler.number(&format!("{first}.occurrence"), occurrence);
                Trigger::after(
                    point,
                    (occurrence + round) as u64,
                    limit(sampler, &name, at_most),
                )
            }
            Start::When(predicate, at_most) => {
                let mut predicate = remap_faults(predicate, plan_indexes)?;
                if let Some(previous) = previous {
                    predicate.comparisons.push(has_ended(previous));
                }
                Trigger::When {
                    predicate,
                    at_most_ns: limit(sampler, &name, at_most),
                }
            }
        })
    }

    fn until(
        &self,
        sampler: Sampler,
        name: &str,
        plan_indexes: &[Option<usize>],
        from: &Trigger,
        endless_ns: u64,
    ) -> Option<Trigger> {
        let name = format!("{name}.until");
        Some(match &self.until {
            _ if !self.kind_spec.duration.is_configurable() => Trigger::At(0),
            Until::End => Trigger::At(endless_ns),
            Until::For(length) => Trigger::At(sampler.number(&name, length) as u64),
            Until::At(at) => {
                let at = sampler.number(&name, at) as u64;
                Trigger::At(at.saturating_sub(from.latest_ns()).max(1))
            }
            Until::When(predicate, at_most) => Trigger::When {
                predicate: remap_faults(predicate, plan_indexes)?,
                at_most_ns: limit(sampler, &name, at_most),
            },
        })
    }
}

fn limit(sampler: Sampler, name: &str, at_most: &Option<Number>) -> u64 {
    let at_most = at_most.as_ref();
    at_most.map_or(FOREVER_NS, |at_most| sampler.number(name, at_most) as u64)
}

fn has_ended(fault: usize) -> Comparison {
    Comparison {
        left: Term::variable((Subject::TargetOf(fault), Field::Over), 0),
        relation: Relation::Equal,
        right: Term::constant(1),
    }
}

/// Returns a copy of `predicate` with its fault references renumbered. `predicate` refers to a
/// fault by its position in the scenario file, and the copy refers to it by its position in this
/// run's list of faults. The positions can differ because a run can repeat or omit faults. Returns
/// `None` if `predicate` refers to an omitted fault.
fn remap_faults(predicate: &Predicate, plan_indexes: &[Option<usize>]) -> Option<Predicate> {
    let mut predicate = predicate.clone();
    for comparison in &mut predicate.comparisons {
        for term in [&mut comparison.left, &mut comparison.right] {
            if let Some((Subject::TargetOf(fault), _)) = &mut term.shown {
                *fault = plan_indexes[*fault]?;
            }
        }
    }
    Some(predicate)
}
