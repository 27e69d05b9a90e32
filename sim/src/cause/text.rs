//! What is known about a failure, in plain sentences first and in tables after them.

use std::fmt::Write as _;

use super::difference::line;
use super::{Cause, Need, seconds};
use crate::check::PROPERTIES;
use crate::check::places::decided_in;
use crate::record::{Record, What, record};
use crate::run::Failure;
use crate::shrink::{Failing, run_case};

/// Events before the failure that are shown.
const EVENTS: u64 = 25;
/// How long a bar of the curve is at a hundred in a hundred.
const BAR: u64 = 40;

/// The rule that was broken.
pub fn rule(failure: &Failure) -> &'static str {
    let known = PROPERTIES.iter().find(|(name, _)| *name == failure.checker);
    known.map_or("a member never panics", |(_, rule)| rule)
}

/// What can be said at once: the last events before the failure, and which faults were active.
pub fn first_look(failure: &Failure, record: &Record) -> String {
    let mut text = format!(
        "{} does not hold: {}.\n{}\n\n",
        failure.checker,
        rule(failure),
        record.plain(&failure.message)
    );
    let places = decided_in(&failure.checker);
    if !places.is_empty() {
        add(
            &mut text,
            format_args!("That is decided in {}.", places.join(" and ")),
        );
    }
    let mut active = Vec::new();
    for event in &record.events {
        match event.what {
            What::FaultBegins(fault, kind) => active.push((fault, kind, event.at_ns, event.place)),
            What::FaultEnds(fault) => active.retain(|(it, ..)| *it != fault),
            _ => {}
        }
    }
    let last = record.events.last();
    let (end, at_ns) = last.map_or((0, 0), |event| (event.number, event.at_ns));
    add(
        &mut text,
        format_args!("It failed after event {end}, at {}.", seconds(at_ns)),
    );
    let active = active.iter().map(|(_, kind, at_ns, place)| {
        format!(
            "{kind} of {} since {}",
            record.place(*place),
            seconds(*at_ns)
        )
    });
    let active: Vec<_> = active.collect();
    match active.is_empty() {
        true => add(&mut text, "No fault was active then."),
        false => add(
            &mut text,
            format_args!("Active then: {}.", active.join("; ")),
        ),
    }
    add(&mut text, "\nThe last events before it:");
    for number in end.saturating_sub(EVENTS).max(1)..=end {
        text.extend(line(record, number).map(|line| line + "\n"));
    }
    text
}

/// Why it failed, as far as more runs have shown it.
pub fn explain(cause: &Cause, small: &Failing, faults_before: usize) -> String {
    let failure = &small.failure;
    let mut text = format!("{} broke: {}.\n", failure.checker, rule(failure));
    let (_, record) = record(|| run_case(&small.case, u64::MAX));
    add(
        &mut text,
        format_args!("{}.", cause.origin.sentence(&record)),
    );
    add(&mut text, needed(cause, faults_before));
    let decided = match cause.deciding() {
        Some((before, after)) => format!(
            "It was decided between events {} and {} of {}: before that {} in 100 continuations fail, after it {}.",
            before.event,
            after.event,
            small.events,
            before.share.percent(),
            after.share.percent()
        ),
        None => match cause.curve.first() {
            Some(first) if first.share.percent() >= 80 => {
                "It fails whatever chance decides: no single moment matters.".to_owned()
            }
            _ => "No single moment decided it.".to_owned(),
        },
    };
    add(&mut text, decided);
    if let (Some(nearest), Some(difference)) = (&cause.nearest, &cause.difference) {
        add(
            &mut text,
            format_args!(
                "The nearest run that passes differs in this: {}.",
                nearest.change
            ),
        );
        add(
            &mut text,
            format_args!("First difference: {}.", difference.sentence()),
        );
        let [before, fails, passes] = difference.side_by_side();
        let parts = [
            ("Both runs:", before),
            ("The run that fails goes on:", fails),
            ("The run that passes goes on:", passes),
        ];
        for (title, lines) in parts {
            add(&mut text, format_args!("\n{title}\n{}", lines.join("\n")));
        }
    }
    if !cause.faults.is_empty() {
        add(&mut text, "\nFailing runs, of several seeds each:");
        add(
            &mut text,
            format_args!(
                "{:<44} {:>10} {:>10} {:>10} {:>10} {:>10}  verdict",
                "fault", "with it", "without", "sooner", "later", "swapped"
            ),
        );
        for it in &cause.faults {
            let swapped = it
                .swapped
                .map_or_else(|| "-".to_owned(), |it| it.to_string());
            let verdict = match it.need {
                Need::Needed => "needed",
                Need::InThisOrder => "needed, before the next one",
                Need::NotNeeded => "not needed",
            };
            let shares = [it.with, it.without, it.sooner, it.later].map(|share| share.to_string());
            let [with, without, sooner, later] = shares;
            add(
                &mut text,
                format_args!(
                    "{:<44} {with:>10} {without:>10} {sooner:>10} {later:>10} {swapped:>10}  {verdict}",
                    it.fault
                ),
            );
        }
    }
    add(
        &mut text,
        "\nHow many continuations fail if chance decides anew after an event:",
    );
    for it in &cause.curve {
        let percent = it.share.percent();
        let bar = "#".repeat((percent * BAR / 100) as usize);
        add(
            &mut text,
            format_args!("{:>7} {percent:>4} % {bar}", it.event),
        );
    }
    text
}

fn needed(cause: &Cause, faults_before: usize) -> String {
    let is_needed = |it: &&super::Necessity| it.need != Need::NotNeeded;
    let needed: Vec<_> = cause.faults.iter().filter(is_needed).collect();
    let others = match faults_before - needed.len().min(faults_before) {
        0 => String::new(),
        1 => "; the other fault of the run is not needed".to_owned(),
        others => format!("; the {others} other faults of the run are not needed"),
    };
    let names: Vec<_> = needed.iter().map(|it| it.fault.as_str()).collect();
    let is_ordered = needed.iter().any(|it| it.need == Need::InThisOrder);
    match names.is_empty() {
        true => format!("It needs no fault{others}."),
        false if is_ordered => format!(
            "It needs, in this order: {}{others}.",
            names.join(", then ")
        ),
        false => format!("It needs: {}{others}.", names.join(" and ")),
    }
}

fn add(text: &mut String, line: impl std::fmt::Display) {
    writeln!(text, "{line}").expect("a string takes everything");
}
