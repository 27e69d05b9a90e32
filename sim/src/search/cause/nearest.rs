//! Reruns a failing run with new random choices. The reruns estimate the failure probability over
//! time, and find the most similar run that passes.
//!
//! A *branch* is a rerun that replays the failing run up to some event and then continues with a
//! new seed. Plotting the fraction of failing branches against that event shows when the failure
//! became likely.
//!
//! The search for the most similar passing run first tries to change a single random choice, as
//! late in the run as possible. For example, a message is lost or delayed, or a client sends
//! another request. If no single change avoids the failure, the search takes the passing branch
//! that starts latest, and minimizes the set of choices that this branch changes.

use super::{Share, branch, event_budget};
use crate::case::options::Case;
use crate::runtime::budget::Budget;
use crate::runtime::decisions::{Decision, Edits, Resample, SOURCES};
use crate::runtime::random::Purpose;
use crate::runtime::record::record;
use crate::search::shrink::{Failing, without_faults};

use super::ablation::{Necessity, Need};

/// The analysis picks several events of a failing run, and estimates how likely the failure is once
/// the run has reached each of them. This is the maximum number of events to pick.
const CURVE_POINTS: u64 = 24;
/// The number of reruns that are used to estimate how likely the failure is once the run has
/// reached a given event. Each rerun uses a different new seed.
const BRANCHES_PER_POINT: u64 = 16;
/// The maximum number of reruns in the search for the passing run that is most similar to the
/// failing run. The search starts from a passing run, and reduces the number of random choices in
/// which the two runs differ.
const RUNS_MAX: u64 = 150;
/// The budget of simulated events for each analysis in this module, summed over all of its reruns.
const EVENTS_MAX: u64 = 6_000_000;

/// The estimated probability of the failure once the run has reached a given event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Likelihood {
    /// The number of the event at which the estimate is made. Each rerun replays the failing run up
    /// to this event, and then makes new random choices.
    pub event: u64,
    /// The fraction of the reruns from `event` that fail in the same way as the original run.
    pub share: Share,
}

/// A passing run that differs as little as possible from the failing run.
#[derive(Clone, Debug)]
pub struct Nearest {
    /// The seed and options of the passing run.
    pub case: Case,
    /// The random choices that differ from the failing run.
    pub edits: Edits,
    /// A description of how this run differs from the failing run, for the failure report.
    pub change: String,
    /// The number of the last trace event before this run diverges from the failing run, if known.
    /// The runs diverge at the first random choice in `edits`.
    pub after: Option<u64>,
}

/// Searches the failing run for a single random choice that, when changed, makes the run pass. If
/// several choices do, uses the latest one.
///
/// `origin_event` is the event at which the simulated state first became invalid. The search
/// ignores choices after that event, because changing them could only hide the failure, not prevent
/// it.
pub(super) fn by_single_choice(
    failing: &Failing,
    origin_event: u64,
    budget: Budget<'_>,
) -> Option<Nearest> {
    if budget.is_spent() {
        return None;
    }
    let mut case = failing.case.clone();
    // Raise the message loss rate to at least one per million. At this rate, practically no message
    // is lost. But the simulator now makes a random drop-or-deliver choice for every message, and
    // the search can override that choice.
    let loss_ppm = &mut case.options.network.loss_ppm;
    *loss_ppm = (*loss_ppm).max(1);
    let run = |edits: &Edits| branch(&case, edits, None, event_budget(failing)).0;
    let (trial, record) = record(|| run(&Edits::new()));
    if trial.events != failing.events || !trial.fails_like(&failing.failure) {
        return None;
    }
    let runs_max = EVENTS_MAX / event_budget(failing);
    // Leave alone the random choices that schedule the simulator's own checks, hash comparisons and
    // backups. These activities only inspect the cluster. Delaying or skipping one of them would
    // hide the failure, not prevent it.
    let is_inspection = |purpose: u64| {
        let inspections = [Purpose::Audit, Purpose::Compare, Purpose::Backup];
        inspections
            .iter()
            .any(|inspection| *inspection as u64 == purpose)
    };
    let draws = record.draws.iter().rev();
    let event_of = |after: usize| record.events.get(after).map(|event| event.number);
    let is_late = |after| event_of(after).is_some_and(|event| event > origin_event);
    let draws = draws.filter(|draw| !is_inspection(draw.purpose) && !is_late(draw.after));
    let alterations = draws.flat_map(|draw| {
        let values = [0, u64::MAX].into_iter();
        values.map(move |value| (draw, value))
    });
    let mut alterations = alterations
        .take(runs_max as usize)
        .take_while(|_| !budget.is_spent());
    alterations.find_map(|(draw, value)| {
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
            after: event_of(draw.after),
        })
    })
}

/// Replays the failing run, but makes new random choices after `event`. Returns the new choices if
/// the failure does not recur.
fn try_passing_branch(failing: &Failing, event: u64, salt: u64) -> Option<Edits> {
    let fresh = Resample {
        events: event..u64::MAX,
        salt: salt + 1,
    };
    let events_max = event_budget(failing);
    let (trial, log) = branch(&failing.case, &Edits::new(), Some(fresh), events_max);
    (!trial.fails_like(&failing.failure)).then_some(log.edits)
}

/// Estimates how the probability of the failure changes over the course of the run. Picks several
/// evenly spaced events. For each event, replays the run up to that event and continues with new
/// random choices. Repeats this several times per event, and counts how often the failure recurs.
pub(super) fn curve(failing: &Failing, jobs: usize, budget: Budget<'_>) -> Vec<Likelihood> {
    let runs = EVENTS_MAX.min(budget.remaining()) / event_budget(failing);
    let point_count = CURVE_POINTS
        .min(failing.events)
        .min((runs / BRANCHES_PER_POINT).max(4));
    let event_of = |point: u64| failing.events * point / point_count;
    let failed = budget.map_all(jobs, point_count * BRANCHES_PER_POINT, |number| {
        let (point, salt) = (number / BRANCHES_PER_POINT, number % BRANCHES_PER_POINT);
        u64::from(try_passing_branch(failing, event_of(point), salt).is_none())
    });
    let failed = failed.unwrap_or_default();
    let points = (0..).zip(failed.chunks(BRANCHES_PER_POINT as usize));
    let points = points.map(|(point, failed)| Likelihood {
        event: event_of(point),
        share: Share {
            failed: failed.iter().sum(),
            of: BRANCHES_PER_POINT,
        },
    });
    points.collect()
}

/// Finds a passing run that diverges from the failing run as late as possible. The two runs are
/// identical up to some event, and make different random choices after it.
///
/// `curve` holds the results of such reruns for a series of evenly spaced events. For each event,
/// it gives the fraction of the reruns that diverged there and still failed.
pub(super) fn by_last_passing_branch(
    failing: &Failing,
    curve: &[Likelihood],
    jobs: usize,
    budget: Budget<'_>,
) -> Option<Nearest> {
    let try_branch = |event, salt| try_passing_branch(failing, event, salt);
    let can_pass = |it: &Likelihood| it.share.failed < it.share.of;
    let last = curve.iter().rposition(can_pass)?;
    // A rerun replays the failing run up to some event and then continues with a new seed. `curve`
    // holds the results of such reruns at sampled events, and `curve[last]` is the last sample at
    // which a rerun passed. Bisect between that sample and the next one, to find the latest event
    // from which a rerun can still pass.
    let mut passing_event = curve[last].event;
    let mut failing_event = curve.get(last + 1).map_or(failing.events, |it| it.event);
    while passing_event + 1 < failing_event {
        let middle = passing_event + (failing_event - passing_event) / 2;
        let passed = budget.find_first(jobs, BRANCHES_PER_POINT, |salt| try_branch(middle, salt));
        match passed.is_some() {
            true => passing_event = middle,
            false => failing_event = middle,
        }
    }
    let (_, edits) = budget.find_first(jobs, BRANCHES_PER_POINT, |salt| {
        try_branch(passing_event, salt)
    })?;
    let edits = minimize_edits(failing, edits, budget);
    Some(Nearest {
        case: failing.case.clone(),
        change: describe(&edits),
        edits,
        after: None,
    })
}

/// Minimizes `edits` by delta debugging. Each edit overrides one random choice, and together the
/// edits turn the failing run into a passing one. This function keeps removing groups of edits, as
/// long as the run still passes without them.
fn minimize_edits(failing: &Failing, edits: Edits, budget: Budget<'_>) -> Edits {
    let passes = |edits: &[(Decision, u64)]| {
        let edits = edits.iter().copied().collect();
        let (trial, _) = branch(&failing.case, &edits, None, event_budget(failing));
        !trial.fails_like(&failing.failure)
    };
    let mut kept: Vec<_> = edits.into_iter().collect();
    let runs_max = RUNS_MAX.min(EVENTS_MAX / event_budget(failing));
    let (mut size, mut runs) = (kept.len().div_ceil(2), 0);
    while size > 0 && runs < runs_max {
        let mut start = 0;
        while start < kept.len() && runs < runs_max && !budget.is_spent() {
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

/// Summarizes `edits`, the random choices that were overridden, for the failure report. The summary
/// gives the number of choices in each category.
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

/// Searches for a passing run by removing one fault at a time from the failing run. Only faults
/// that the failure may depend on are tried, latest first. This search is the fallback if changing
/// the run's random choices does not make it pass.
pub(super) fn by_removing_fault(
    failing: &Failing,
    faults: &[Necessity],
    budget: Budget<'_>,
) -> Option<Nearest> {
    let plan = &failing.case.options.plan;
    let mut needed: Vec<_> = (0..faults.len())
        .filter(|index| faults[*index].need != Need::NotNeeded)
        .collect();
    needed.sort_by_key(|index| plan[*index].from.latest_ns());
    let mut needed = needed.into_iter().rev().take_while(|_| !budget.is_spent());
    needed.find_map(|index| {
        let mut case = failing.case.clone();
        case.options.plan = without_faults(plan, |other| other == index);
        let (trial, _) = branch(&case, &Edits::new(), None, event_budget(failing));
        (!trial.fails_like(&failing.failure)).then(|| Nearest {
            case,
            edits: Edits::new(),
            after: None,
            change: format!("the {} is left out", faults[index].fault),
        })
    })
}
