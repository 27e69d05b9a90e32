//! The details of a failure report, which follow its [`Headline`](super::Headline).

use std::fmt::Write as _;

use super::{Cause, Need, fault_label, seconds};
use crate::record::{EventKind, Record, record};
use crate::run::{ASSERTED, Failure};
use crate::shrink::{Failing, run_case};

/// How many events before the failure are shown.
const RECENT_EVENTS: usize = 25;
/// The length of a bar that stands for 100%.
const BAR_WIDTH: u64 = 40;

/// The violated property as a sentence.
pub fn rule(failure: &Failure) -> &'static str {
    match failure.property() {
        Some(property) => property.description(),
        None if failure.checker == ASSERTED => "Every assertion in the test holds.",
        None => "A member never panics.",
    }
}

/// The details that need no analysis: the property, the active faults and the last events.
pub fn first_look(failure: &Failure, record: &Record) -> String {
    let mut text = format!(
        "Violated property: {}\nFull evidence: {}\n",
        rule(failure),
        record.simplify(&failure.message)
    );
    let last = record.events.last();
    let (end, at_ns) = last.map_or((0, 0), |event| (event.number, event.at_ns));
    let at = seconds(at_ns);
    add_line(
        &mut text,
        format_args!("Detected after event {end}, at {at} of simulated time."),
    );
    add_injected_faults(&mut text, record);
    add_line(&mut text, "\nLast events before the failure:");
    add_line(&mut text, "   event     seconds  where      what");
    for moment in record.events.len().saturating_sub(RECENT_EVENTS)..record.events.len() {
        add_line(&mut text, record.event_line(moment));
    }
    text
}

fn add_injected_faults(text: &mut String, record: &Record) {
    let mut lines = Vec::new();
    for event in &record.events {
        let at = seconds(event.at_ns);
        match event.what {
            EventKind::FaultBegins(fault, kind) => {
                let (kind, place) = (fault_label(kind), record.location_name(event.place));
                lines.push((fault, format!("  {kind} ({place}) at {at}")));
            }
            EventKind::FaultEnds(fault) => {
                if let Some((_, line)) = lines.iter_mut().rfind(|(it, _)| *it == fault) {
                    *line += &format!(", ended at {at}");
                }
            }
            _ => {}
        }
    }
    let none = if lines.is_empty() { " none" } else { "" };
    add_line(
        text,
        format_args!("Scheduled faults injected before the failure:{none}"),
    );
    for (_, line) in lines {
        add_line(text, line);
    }
}

/// The root-cause analysis of the minimized run `small`. The original run had `faults_before`
/// scheduled faults.
pub fn explain(cause: &Cause, small: &Failing, faults_before: usize) -> String {
    let (_, record) = record(|| run_case(&small.case, u64::MAX));
    let mut text = format!("{}.\n", cause.origin.sentence(&record));
    add_line(
        &mut text,
        format_args!(
            "Scheduled faults: {faults_before} in the original run, {} needed.",
            cause.needed().len()
        ),
    );
    add_line(&mut text, turning_point(cause, small));
    if let (Some(nearest), Some(difference)) = (&cause.nearest, &cause.difference) {
        add_line(
            &mut text,
            format_args!("\nClosest passing run: {}.", nearest.change),
        );
        add_line(
            &mut text,
            format_args!("First difference: {}.", difference.sentence()),
        );
        let [before, fails, passes] = difference.side_by_side();
        let parts = [
            ("Last events that both runs share:", before),
            ("The failing run continues:", fails),
            ("The passing run continues:", passes),
        ];
        for (title, lines) in parts {
            add_line(&mut text, format_args!("\n{title}\n{}", lines.join("\n")));
        }
    }
    if !cause.faults.is_empty() {
        add_fault_table(&mut text, cause);
    }
    // If no event changes the chance of failure, the chart is flat and says nothing.
    if cause.deciding().is_none() {
        return text;
    }
    add_line(
        &mut text,
        "\nShare of reruns that fail when they replay up to an event and then use a new seed:",
    );
    add_line(&mut text, "  event failing");
    for it in &cause.curve {
        let percent = it.share.percent();
        let bar = "#".repeat((percent * BAR_WIDTH / 100) as usize);
        let row = format!("{:>7} {percent:>6}% {bar}", it.event);
        add_line(&mut text, row.trim_end());
    }
    text
}

fn turning_point(cause: &Cause, small: &Failing) -> String {
    match cause.deciding() {
        Some((before, after)) => format!(
            "The chance of failure rises most between events {} and {} of {}, from {}% to {}%.",
            before.event,
            after.event,
            small.events,
            before.share.percent(),
            after.share.percent()
        ),
        None => match cause.curve.first().map(|first| first.share.percent()) {
            Some(percent @ 80..) => format!(
                "The failure hardly depends on the seed: with the same faults, {percent}% of other seeds fail too."
            ),
            _ => "No single event makes the failure much more likely.".to_owned(),
        },
    }
}

fn add_fault_table(text: &mut String, cause: &Cause) {
    add_line(
        text,
        "\nSeeds that still fail when one fault is removed, moved, or swapped with the next fault:",
    );
    let width = cause.faults.iter().map(|it| it.fault.len()).max();
    let width = width.unwrap_or_default();
    let mut row = |fault: &str, cells: [String; 5], verdict: &str| {
        let cells = cells.map(|cell| format!("{cell:>10}")).join(" ");
        add_line(text, format_args!("{fault:<width$} {cells}  {verdict}"));
    };
    let titles = ["unchanged", "removed", "earlier", "later", "swapped"];
    row("fault", titles.map(str::to_owned), "verdict");
    for it in &cause.faults {
        let verdict = match it.need {
            Need::Needed => "needed",
            Need::InThisOrder => "needed before the next fault",
            Need::NotNeeded => "not needed",
        };
        let shares = [it.with, it.without, it.sooner, it.later].map(|share| share.to_string());
        let [with, without, sooner, later] = shares;
        let swapped = it.swapped.map_or("n/a".to_owned(), |it| it.to_string());
        row(&it.fault, [with, without, sooner, later, swapped], verdict);
    }
}

fn add_line(text: &mut String, line: impl std::fmt::Display) {
    writeln!(text, "{line}").expect("writing to a string cannot fail");
}
