//! When a failure was decided, and the nearest run that passes.
//!
//! From some event on chance decides anew: of many such continuations some fail. That share over the run is a curve, and
//! where it rises the failure was decided.
//!
//! The nearest run that passes is the one with the latest single decision that comes out otherwise: a message is lost or
//! late, a client does something else. Where no single one helps, the last event from which a continuation still passes
//! leads there; of its decisions only those are kept without which it fails.

use super::{Share, branch, event_budget, fails_same_way};
use crate::decisions::{Decision, Edits, Resample, SOURCES};
use crate::options::Case;
use crate::random::Purpose;
use crate::record::record;
use crate::shrink::{Failing, parallel_map, without_faults};

use super::ablation::{Necessity, Need};

/// Moments of the curve.
const CURVE_POINTS: u64 = 24;
/// Continuations from each of them.
const BRANCHES_PER_POINT: u64 = 16;
/// Runs that may be spent on leaving decisions as they were.
const RUNS_MAX: u64 = 150;
/// Events that may be spent on each of the two.
const EVENTS_MAX: u64 = 6_000_000;

/// How likely a failure is at a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Likelihood {
    /// The number of the event after which chance decides anew.
    pub event: u64,
    /// How many continuations fail in the same way.
    pub share: Share,
}

/// A run that is nearly the same and passes.
#[derive(Clone, Debug)]
pub struct Nearest {
    /// What it is made of.
    pub case: Case,
    /// The decisions that come out otherwise.
    pub edits: Edits,
    /// What was changed, in words.
    pub change: String,
    /// The last event before the first of these decisions.
    pub after: Option<u64>,
}

/// The run with the latest decision without which it passes. One after the event at which it went wrong could only hide that.
pub(super) fn by_single_choice(failing: &Failing, origin_event: u64) -> Option<Nearest> {
    let mut case = failing.case.clone();
    // Any message may be lost then, and none is.
    let loss_ppm = &mut case.options.network.loss_ppm;
    *loss_ppm = (*loss_ppm).max(1);
    let run = |edits: &Edits| branch(&case, edits, None, event_budget(failing)).0;
    let (trial, record) = record(|| run(&Edits::new()));
    if trial.events != failing.events || !fails_same_way(&trial, &failing.failure) {
        return None;
    }
    let runs_max = EVENTS_MAX / event_budget(failing);
    // A run that is looked at later, or not at all, is not better for it.
    let is_inspection = |purpose: u64| {
        let inspections = [Purpose::Audit, Purpose::Compare, Purpose::Backup];
        inspections.iter().any(|look| *look as u64 == purpose)
    };
    let draws = record.draws.iter().rev();
    let is_late = |after: usize| {
        record
            .events
            .get(after)
            .is_some_and(|it| it.number > origin_event)
    };
    let draws = draws.filter(|draw| !is_inspection(draw.purpose) && !is_late(draw.after));
    let others = draws.flat_map(|draw| {
        let values = [0, u64::MAX].into_iter();
        values.map(move |value| (draw, value))
    });
    let mut others = others.take(runs_max as usize);
    others.find_map(|(draw, value)| {
        let decision = Decision {
            purpose: draw.purpose,
            node: draw.node,
            counter: draw.counter,
        };
        let edits = Edits::from([(decision, value)]);
        run(&edits).failure.is_none().then(|| Nearest {
            case: case.clone(),
            change: describe(&edits),
            edits,
            after: record.events.get(draw.after).map(|event| event.number),
        })
    })
}

/// Lets chance decide anew after an event. Its decisions, if the run passes then.
fn try_passing_branch(failing: &Failing, event: u64, salt: u64) -> Option<Edits> {
    let fresh = Resample {
        events: event..u64::MAX,
        salt: salt + 1,
    };
    let (trial, log) = branch(
        &failing.case,
        &Edits::new(),
        Some(fresh),
        event_budget(failing),
    );
    (!fails_same_way(&trial, &failing.failure)).then_some(log.edits)
}

/// The curve of a run.
pub(super) fn curve(failing: &Failing, jobs: usize) -> Vec<Likelihood> {
    let runs = EVENTS_MAX / event_budget(failing);
    let moments = CURVE_POINTS
        .min(failing.events)
        .min((runs / BRANCHES_PER_POINT).max(4));
    let event_of = |moment: u64| failing.events * moment / moments;
    let passed = parallel_map(jobs, moments * BRANCHES_PER_POINT, |number| {
        try_passing_branch(
            failing,
            event_of(number / BRANCHES_PER_POINT),
            number % BRANCHES_PER_POINT,
        )
        .is_some()
    });
    passed
        .chunks(BRANCHES_PER_POINT as usize)
        .zip(0..)
        .map(|(passed, moment)| Likelihood {
            event: event_of(moment),
            share: Share {
                failed: passed.iter().filter(|passed| !**passed).count() as u64,
                of: BRANCHES_PER_POINT,
            },
        })
        .collect()
}

/// The run that parts from this one as late as chance alone lets one pass.
pub(super) fn by_last_passing_branch(
    failing: &Failing,
    curve: &[Likelihood],
    jobs: usize,
) -> Option<Nearest> {
    let continues = |event, salt| try_passing_branch(failing, event, salt);
    let can_pass = |it: &Likelihood| it.share.failed < it.share.of;
    let last = curve.iter().rposition(can_pass)?;
    // Between the last moment that leaves a way out and the next one that does not.
    let (mut passing_event, mut failing_event) = (
        curve[last].event,
        curve.get(last + 1).map_or(failing.events, |it| it.event),
    );
    while passing_event + 1 < failing_event {
        let middle = passing_event + (failing_event - passing_event) / 2;
        let passed = parallel_map(jobs, BRANCHES_PER_POINT, |salt| {
            continues(middle, salt).is_some()
        });
        match passed.contains(&true) {
            true => passing_event = middle,
            false => failing_event = middle,
        }
    }
    let edits = (0..BRANCHES_PER_POINT).find_map(|salt| continues(passing_event, salt));
    edits.map(|edits| {
        let edits = minimize_edits(failing, edits);
        Nearest {
            case: failing.case.clone(),
            change: describe(&edits),
            edits,
            after: None,
        }
    })
}

/// The fewest of these decisions with which the run still passes.
fn minimize_edits(failing: &Failing, edits: Edits) -> Edits {
    let passes = |edits: &[(Decision, u64)]| {
        let edits = edits.iter().copied().collect();
        let (trial, _) = branch(&failing.case, &edits, None, event_budget(failing));
        !fails_same_way(&trial, &failing.failure)
    };
    let mut kept: Vec<_> = edits.into_iter().collect();
    let runs_max = RUNS_MAX.min(EVENTS_MAX / event_budget(failing));
    let (mut size, mut runs) = (kept.len().div_ceil(2), 0);
    while size > 0 && runs < runs_max {
        let mut start = 0;
        while start < kept.len() && runs < runs_max {
            let end = (start + size).min(kept.len());
            let fewer = [&kept[..start], &kept[end..]].concat();
            runs += 1;
            if !fewer.is_empty() && passes(&fewer) {
                kept = fewer;
            } else {
                start = end;
            }
        }
        size = if size == 1 { 0 } else { size.div_ceil(2) };
    }
    kept.into_iter().collect()
}

/// What these decisions are about.
fn describe(edits: &Edits) -> String {
    let category_of = |purpose: u64| {
        let known = SOURCES.iter().find(|(_, purposes)| {
            let mut purposes = purposes.iter();
            purposes.any(|known| *known as u64 == purpose)
        });
        known.map_or("other", |(name, _)| *name)
    };
    let mut counts: Vec<(String, u64)> = Vec::new();
    for decision in edits.keys() {
        let category = match decision.purpose {
            client if client == Purpose::Client as u64 => format!("client {}", decision.node),
            purpose => category_of(purpose).to_owned(),
        };
        match counts.iter_mut().find(|(known, _)| *known == category) {
            Some((_, count)) => *count += 1,
            None => counts.push((category, 1)),
        }
    }
    let counts = counts.iter().map(|(category, count)| match count {
        1 => format!("one random choice ({category}) is different"),
        _ => format!("{count} random choices ({category}) are different"),
    });
    counts.collect::<Vec<_>>().join(" and ")
}

/// The same run without the last fault that it needs: the nearest one, where chance alone changes nothing.
pub(super) fn by_removing_fault(failing: &Failing, faults: &[Necessity]) -> Option<Nearest> {
    let plan = &failing.case.options.plan;
    let mut needed: Vec<_> = (0..plan.len())
        .filter(|index| faults[*index].need != Need::NotNeeded)
        .collect();
    needed.sort_by_key(|index| plan[*index].from.latest_ns());
    needed.into_iter().rev().find_map(|index| {
        let mut case = failing.case.clone();
        case.options.plan = without_faults(plan, |other| other == index);
        let (trial, _) = branch(&case, &Edits::new(), None, event_budget(failing));
        (!fails_same_way(&trial, &failing.failure)).then(|| Nearest {
            case,
            edits: Edits::new(),
            after: None,
            change: format!("the {} is left out", faults[index].fault),
        })
    })
}
