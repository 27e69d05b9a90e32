//! The body of a failure report, which follows its five-line summary
//! ([`Headline`](super::Headline)).

use quorate_etcd_cli::table::Table;
use quorate_sim_search::Details;

use super::ablation::Verdict;
use super::damage::panic_site;
use super::{Cause, Need, fault_label, seconds};
use crate::engine::run::{ASSERTED, Failure};
use crate::runtime::record::{EventKind, Record, record};
use crate::search::shrink::{Failing, run_case};

/// The width in characters of a 100% bar in the chart of the failure probability.
const BAR_WIDTH: u64 = 40;

/// Returns a sentence that states the property that `failure` violates.
pub fn rule(failure: &Failure) -> &'static str {
    match failure.property() {
        Some(property) => property.description(),
        None if failure.checker == ASSERTED => "Every assertion in the test holds.",
        None if failure.is_missed_bound() => {
            "Every run meets the bounds in the scenario's [expect]."
        }
        None if failure.is_simulator_panic() => {
            "The simulator never panics. Please report this bug."
        }
        None if panic_site(failure).is_some() => "A member never panics.",
        // A library can panic on behalf of either.
        None => "Neither a member nor the simulator panics.",
    }
}

/// Formats the part of a failure report that needs no reruns: the violated property, the injected
/// faults, and the last events or those of the outage.
pub fn first_look(failure: &Failure, record: &Record) -> String {
    let (detected, events) = match record.outage() {
        Some(outage) => (None, outage.events()),
        None => {
            let last = record.events.last();
            let detected = last.map_or((0, 0), |event| (event.number, event.at_ns));
            let first = record.events.len().saturating_sub(Details::RECENT_EVENTS);
            (Some(detected), (first..record.events.len()).collect())
        }
    };
    let details = Details {
        rule: rule(failure).to_owned(),
        evidence: record.simplify(&failure.message),
        detected,
        faults: injected_faults(record),
        events: events.into_iter().map(|it| record.event_line(it)).collect(),
    };
    details.to_string()
}

fn injected_faults(record: &Record) -> Vec<String> {
    let mut lines = Vec::new();
    for event in &record.events {
        let at = seconds(event.at_ns);
        match event.what {
            EventKind::FaultBegins(fault, kind) => {
                let (kind, location) = (fault_label(kind), record.location_name(event.place));
                lines.push((fault, format!("{kind} ({location}) at {at}")));
            }
            EventKind::FaultEnds(fault) => {
                if let Some((_, line)) = lines.iter_mut().rfind(|(it, _)| *it == fault) {
                    *line += &format!(", ended at {at}");
                }
            }
            _ => {}
        }
    }
    lines.into_iter().map(|(_, line)| line).collect()
}

/// Formats `cause`, the root-cause analysis of the run `minimized`. `faults_before` is the number
/// of scheduled faults that the run had before it was minimized.
pub fn explain(cause: &Cause, minimized: &Failing, faults_before: usize) -> String {
    let (_, record) = record(|| run_case(&minimized.case, u64::MAX));
    let mut text = format!("{}.\n", cause.origin.sentence(&record));
    text += &format!(
        "Scheduled faults: {faults_before} in the original run, {} shown to be needed",
        cause.needed().len()
    );
    text += &match minimized
        .case
        .options
        .plan
        .len()
        .saturating_sub(cause.faults.len())
    {
        0 => ".\n".to_owned(),
        untested => format!(", {untested} not tested within the time limit.\n"),
    };
    text += &format!("{}\n", turning_point(cause, minimized));
    if let (Some(nearest), Some(difference)) = (&cause.nearest, &cause.difference) {
        text += &format!("\nClosest passing run: {}.\n", nearest.change);
        text += &format!("First difference: {}.\n", difference.sentence());
        let [before, fails, passes] = difference.side_by_side();
        let parts = [
            ("Last events that both runs share:", before),
            ("The failing run continues:", fails),
            ("The passing run continues:", passes),
        ];
        for (title, lines) in parts {
            text += &format!("\n{title}\n{}\n", lines.join("\n"));
        }
    }
    if !cause.faults.is_empty() {
        text += &fault_table(cause);
    }
    // Show the chart of the failure probability only if that probability rises sharply at some
    // event. Otherwise the chart would show nothing useful.
    if cause.deciding().is_none() {
        return text;
    }
    text +=
        "\nShare of reruns that fail when they replay up to an event and then use a new seed:\n";
    text += "  event failing\n";
    for it in &cause.curve {
        let percent = it.share.percent();
        let bar = "#".repeat((percent * BAR_WIDTH / 100) as usize);
        let row = format!("{:>7} {percent:>6}% {bar}", it.event);
        text += &format!("{}\n", row.trim_end());
    }
    text
}

fn turning_point(cause: &Cause, minimized: &Failing) -> String {
    match cause.deciding() {
        Some((before, after)) => format!(
            "The chance of failure rises most between events {} and {} of {}, from {}% to {}%.",
            before.event,
            after.event,
            minimized.events,
            before.share.percent(),
            after.share.percent()
        ),
        None => match cause.curve.first().map(|first| first.share.percent()) {
            Some(percent @ 80..) => format!(
                "The failure hardly depends on the seed: with the same faults, {percent}% of other seeds fail too."
            ),
            None => "The chance of failure was not measured within the time limit.".to_owned(),
            _ => "No single event makes the failure much more likely.".to_owned(),
        },
    }
}

fn fault_table(cause: &Cause) -> String {
    let table = Table::new(&cause.faults)
        .left("fault", |it| &it.fault)
        .right("unchanged", |it| it.with)
        .right("removed", |it| it.without)
        .right("earlier", |it| it.sooner)
        .right("later", |it| it.later)
        .right("swapped", |it| {
            it.swapped.map_or("n/a".to_owned(), |it| it.to_string())
        })
        .left("verdict", |it| match it.verdict() {
            Verdict::Needed if it.need == Need::InThisOrder => "needed before the next fault",
            Verdict::Needed => "needed",
            Verdict::Contributes => "makes the failure more likely",
            Verdict::NotNeeded => "not needed",
            Verdict::Inconclusive => "unknown: too few seeds fail",
        });
    format!(
        "\nSeeds that still fail when one fault is removed, moved, or swapped with the next fault:\n{}",
        table.text()
    )
}
