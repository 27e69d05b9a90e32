//! The five-line summary at the top of every failure report: the anomaly, the evidence, the faults
//! needed, where to look, and how to reproduce the failure.

use std::fmt;

use quorate_sim_search::output::list;
use quorate_sim_search::{NOT_ANALYZED, Report};

use super::ablation::Verdict;
use super::{Attribution, Cause, Need, Origin, describe, fault_label, seconds};
use crate::case::options::Options;
use crate::engine::run::{ASSERTED, Failure, PANICKED};
use crate::runtime::record::outage::Outage;
use crate::runtime::record::{EventKind, Record};
use crate::search::shrink::Failing;

/// The maximum length of the "Evidence" line, in characters. The full text appears later in the
/// report.
const EVIDENCE_CHARS_MAX: usize = 220;

/// Introduces the faults for which the analysis has no result.
const UNTESTED: &str = "Not ruled out";

/// The five lines that start every failure report. `Display` prints them with their labels and
/// without a final newline.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Headline {
    /// The usual name of the anomaly, and the id of the violated property.
    pub anomaly: String,
    /// The observation that violates the property.
    pub evidence: String,
    /// The faults that are needed to reproduce the failure, or a note that the run was not
    /// analyzed.
    pub faults: String,
    /// Where to start debugging.
    pub hint: String,
    /// The shell command that reproduces the failure.
    pub command: String,
}

impl Headline {
    /// Creates the summary of a failure whose root cause has not been analyzed. `record` supplies
    /// the member names and the injected faults.
    pub fn new(failure: &Failure, record: &Record, command: impl Into<String>) -> Self {
        let anomaly = match failure.property() {
            Some(property) => format!("{} ({})", failure.anomaly(), property.id()),
            None => failure.anomaly().to_owned(),
        };
        let evidence = match &*failure.checker {
            // The message comes from an assertion in the user's own test, so it is shown unchanged.
            ASSERTED => failure.message.clone(),
            _ => record.simplify(&failure.message),
        };
        let (faults, hint) = match record.outage() {
            Some(outage) => (faults_during(record, &outage), outage.summary()),
            None => {
                let hint = panic_location(failure).unwrap_or_else(|| NOT_ANALYZED.to_owned());
                (not_analyzed(record), hint)
            }
        };
        Self {
            anomaly,
            evidence: one_line(&evidence),
            faults,
            hint,
            command: command.into(),
        }
    }

    /// Fills in two lines of the report from `cause`: the faults that are needed to reproduce the
    /// failure, and the debugging hint. `cause` must be the root-cause analysis of `minimized`, the
    /// failing run after shrinking.
    #[must_use]
    pub fn with_cause(mut self, cause: &Cause, minimized: &Failing) -> Self {
        let names = |verdict| -> Vec<_> {
            let faults = cause.faults.iter().filter(|it| it.verdict() == verdict);
            faults.map(|it| it.fault.as_str()).collect()
        };
        let options = &minimized.case.options;
        let untested = options.plan.iter().skip(cause.faults.len());
        let untested: Vec<_> = untested.map(describe).collect();
        let mut open = names(Verdict::Inconclusive);
        open.extend(untested.iter().map(String::as_str));
        let (needed, background) = (names(Verdict::Needed), background_faults(options));
        let contributing = names(Verdict::Contributes);
        // The list is in plan order, which is not always the order in time.
        let is_ordered = options.plan.is_sorted_by_key(|it| it.from.latest_ns())
            && cause.faults.iter().any(|it| it.need == Need::InThisOrder);
        self.faults = if !needed.is_empty() {
            list_faults(&needed, is_ordered)
        } else if !open.is_empty() {
            "not determined".to_owned()
        } else if !contributing.is_empty() {
            "no single fault".to_owned()
        } else if !background.is_empty() {
            "no scheduled fault".to_owned()
        } else {
            "none".to_owned()
        };
        for (label, names) in [
            ("More likely with", contributing),
            (UNTESTED, [open, background].concat()),
        ] {
            if !names.is_empty() {
                self.faults += &format!(". {label}: {}", names.join(", "));
            }
        }
        self.with_origin(&cause.origin)
    }

    /// Sets the "Where to look" line to the event at which the run first went wrong.
    #[must_use]
    pub(crate) fn with_origin(mut self, origin: &Origin) -> Self {
        let (event, step_kind) = (origin.event, origin.occasion);
        let location = panic_location(&origin.damage);
        let location = location.as_deref().unwrap_or("the module is unknown");
        self.hint = format!("event {event}, {step_kind}; {location}");
        self
    }

    /// Sets the "Where to look" line to the phase and the modules that caused the failure.
    #[must_use]
    pub fn with_attribution(mut self, attribution: &Attribution) -> Self {
        if attribution.modules.is_empty() {
            return self.with_origin(&attribution.origin);
        }
        self.hint = attribution.to_string();
        self
    }

    /// Returns each line as a (label, text) pair, in the order in which the lines are printed.
    pub fn lines(&self) -> [(&'static str, &str); 5] {
        let texts = [
            &self.anomaly,
            &self.evidence,
            &self.faults,
            &self.hint,
            &self.command,
        ];
        std::array::from_fn(|line| (Report::LABELS[line], texts[line].as_str()))
    }

    /// Starts the report of a failure in `suite` with these lines.
    pub fn report(&self, suite: &str) -> Report {
        Report::new(suite, &self.anomaly, &self.evidence, &self.command)
            .faults(&self.faults)
            .hint(&self.hint)
    }
}

impl fmt::Display for Headline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.report("").headline())
    }
}

/// Joins the descriptions of the faults that are needed to reproduce a failure. If the order of the
/// faults matters, the result reads "A, then B". Otherwise, it reads "A and B".
pub(crate) fn list_faults(names: &[&str], is_ordered: bool) -> String {
    names.join(if is_ordered { ", then " } else { " and " })
}

fn one_line(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match text.char_indices().nth(EVIDENCE_CHARS_MAX) {
        Some((end, _)) => format!("{} ...", &text[..end]),
        None => text,
    }
}

/// Returns the text of the report's "Faults needed" line for a run without root-cause analysis. The
/// needed faults are unknown, so the text lists the kinds of faults that were injected before the
/// failure.
fn not_analyzed(record: &Record) -> String {
    let mut kinds = Vec::new();
    for event in &record.events {
        if let EventKind::FaultBegins(_, kind) = event.what
            && !kinds.contains(&fault_label(kind))
        {
            kinds.push(fault_label(kind));
        }
    }
    match kinds.is_empty() {
        true => NOT_ANALYZED.to_owned(),
        false => format!(
            "{NOT_ANALYZED} (injected before the failure: {})",
            kinds.join(", ")
        ),
    }
}

/// Returns the text of the "Faults needed" line for a run that has missed a bound.
fn faults_during(record: &Record, outage: &Outage) -> String {
    let events = outage.faults.iter().map(|it| &record.events[*it]);
    let faults = events.filter_map(|event| {
        let EventKind::FaultBegins(_, kind) = event.what else {
            return None;
        };
        let (place, at) = (record.location_name(event.place), seconds(event.at_ns));
        Some(format!("{} ({place}) at {at}", fault_label(kind)))
    });
    match Vec::from_iter(faults) {
        faults if faults.is_empty() => "none was active during the outage".to_owned(),
        faults => format!("active during the outage: {}", list(&faults, 4)),
    }
}

/// Returns the names of the random faults, such as message loss, that `options` enables in addition
/// to the scheduled faults.
///
/// The failure might not need all of them. Test case minimization has disabled those that it found
/// unnecessary, but root-cause analysis does not test the remaining ones.
fn background_faults(options: &Options) -> Vec<&'static str> {
    let (network, disk) = (&options.network, &options.disk);
    let all = [
        (network.loss_ppm > 0, "random message loss"),
        (network.repeat_ppm > 0, "message duplication"),
        (network.overtake_ppm > 0, "message reordering"),
        (disk.stall_ppm > 0, "random disk stalls"),
        (disk.torn_ppm > 0, "torn writes"),
        (options.clocks.forget, "a wall clock that resets on restart"),
        (
            options.core_first,
            "a minority that stays down for a while after the faults end",
        ),
        (
            options.final_power_loss,
            "a final power loss on all members",
        ),
    ];
    let enabled = all.into_iter().filter(|(is_on, _)| *is_on);
    enabled.map(|(_, name)| name).collect()
}

/// Returns the source location of a panic or a failed assertion.
fn panic_location(failure: &Failure) -> Option<String> {
    let kind = [PANICKED, ASSERTED]
        .into_iter()
        .find(|it| *it == failure.checker)?;
    let signature = failure.signature();
    let location = Some(signature.trim_end_matches(':')).filter(|it| !it.is_empty())?;
    Some(format!("{location} (location of the {kind})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headline(checker: &str, message: &str) -> Headline {
        let failure = Failure::new(checker, message);
        Headline::new(&failure, &Record::default(), "quorate-sim repro 1")
    }

    #[test]
    fn long_multiline_evidence_still_gives_five_short_lines() {
        let text = headline("raft.confirmed", &"größer\n".repeat(200)).to_string();
        assert_eq!(text.lines().count(), 5, "{text}");
        assert!(text.lines().all(|it| it.chars().count() < 240), "{text}");
        assert!(text.contains("Faults needed: unknown, because"), "{text}");
        assert!(text.contains("Where to look: unknown, because"), "{text}");
    }

    #[test]
    fn a_panic_points_to_its_source_location() {
        let headline = headline(
            PANICKED,
            "panicked at core/src/machine/node/mod.rs:1:2: oops",
        );
        assert_eq!(headline.anomaly, "Panic");
        assert_eq!(
            headline.hint,
            "core/src/machine/node/mod.rs:1:2 (location of the panic)"
        );
    }
}
