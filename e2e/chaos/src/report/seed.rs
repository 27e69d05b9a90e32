//! The result of one seed, and its text form.

use std::collections::BTreeSet;
use std::path::PathBuf;

use quorate_sim::scenario::chaos::{Fault, Trigger};
use quorate_sim_search::output::printable;

use crate::command::Exit;
use crate::outcome::{Failure, Outcome};
use crate::plan::Plan;
use crate::shrink::Shrunk;
use crate::verdict::{Finding, Severity};

/// The number of lines of the command's output to show if it fails.
const OUTPUT_LINES: usize = 8;
const LINE_CHARACTERS_MAX: usize = 200;
/// The number of faults that one line of text lists.
const LISTED_FAULTS_MAX: usize = 12;

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) plan: Plan,
    pub(crate) outcome: Outcome,
    pub(crate) shrunk: Option<Shrunk>,
    /// The shell command that runs the seed again.
    pub(super) reproduce: String,
    /// The path of the HTML report, if one was written.
    pub(super) page: Option<PathBuf>,
}

impl Report {
    pub(crate) fn new(plan: Plan, outcome: Outcome, reproduce: String) -> Self {
        Self {
            plan,
            outcome,
            shrunk: None,
            reproduce,
            page: None,
        }
    }

    /// Returns the smallest set of planned faults that is known to cause the result.
    pub(super) fn needed_faults(&self) -> Vec<Fault> {
        let started = self.outcome.trace.faults.iter().filter_map(|it| it.planned);
        let is_kept = |index: &usize| {
            self.shrunk
                .as_ref()
                .is_none_or(|it| it.faults.contains(index))
        };
        let needed = BTreeSet::from_iter(started.filter(is_kept)).into_iter();
        needed
            .map(|index| self.plan.faults[index].clone())
            .collect()
    }

    /// Returns the first planned fault, and the others whose time came before the run ended.
    pub(super) fn due_faults(&self) -> impl Iterator<Item = &Fault> {
        let start = |fault: &Fault| match fault.trigger {
            Trigger::At(time) => time,
            _ => fault.since,
        };
        let mut faults = self.plan.faults.iter();
        let first = faults.next().into_iter();
        first.chain(faults.filter(move |it| start(it) <= self.outcome.trace.end))
    }

    /// Returns a label and a description of the faults behind the result.
    pub(super) fn cause(&self) -> (&'static str, String) {
        let is_relevant = |planned: Option<usize>| match (&self.shrunk, planned) {
            (Some(shrunk), Some(index)) => shrunk.faults.contains(&index),
            _ => true,
        };
        let faults = self.outcome.trace.faults.iter();
        let faults = faults.filter(|it| is_relevant(it.planned));
        let mut names: Vec<_> = faults.map(ToString::to_string).collect();
        if names.len() > LISTED_FAULTS_MAX {
            let more = format!("{} more", names.len() - LISTED_FAULTS_MAX);
            names.splice(LISTED_FAULTS_MAX.., [more]);
        }
        let list = names.join(", then ");
        match &self.shrunk {
            Some(it) if it.is_confirmed && names.is_empty() => (
                "Needs",
                "no faults; the command also fails without them".to_owned(),
            ),
            _ if names.is_empty() => ("Faults", "none".to_owned()),
            Some(it) if it.is_minimal => ("Needs", list),
            Some(it) if it.is_confirmed => ("Needs at most", list),
            Some(_) => (
                "Faults",
                format!("{list} (no rerun failed in the same way)"),
            ),
            None => ("Faults", list),
        }
    }

    /// Returns why the seed failed, in a few words.
    pub(super) fn reasons(&self) -> String {
        let reasons = self.outcome.failures().map(|failure| match failure {
            Failure::Verdict(verdict) => verdict.id().to_owned(),
            Failure::Exit(exit) => exit.to_string(),
        });
        reasons.collect::<Vec<_>>().join(", ")
    }

    pub(crate) fn text(&self) -> String {
        let Outcome {
            trace, findings, ..
        } = &self.outcome;
        let requests = count(trace.calls.len(), "request");
        let status = match trace.injected().count() {
            _ if self.outcome.has_failed() => format!("FAILED ({})", self.reasons()),
            0 => format!("passed, but no fault was injected ({requests})"),
            faults => format!("passed ({requests}, {})", count(faults, "fault")),
        };
        let mut lines: Vec<_> = findings.iter().map(describe).collect();
        if self.outcome.exit == Exit::TimedOut {
            lines.push(TIMEOUT_HINT.to_owned());
        }
        if !self.outcome.exit.is_success() {
            lines.extend(last_lines(&self.outcome.output));
        }
        if self.outcome.restarts > 0 {
            let times = count(self.outcome.restarts, "time");
            lines.push(format!("The command was restarted {times}."));
        }
        if let Some(time) = trace.truncated {
            lines.push(format!(
                "The verdicts cover only the first {time:.0?}: the trace is full."
            ));
        }
        if self.outcome.has_failed() {
            let (label, faults) = self.cause();
            lines.push(format!("{label}: {faults}."));
            let errors = findings.iter().filter(|it| it.severity == Severity::Error);
            lines.extend(errors.map(|it| format!("Fix: {}", it.verdict.fix())));
        } else if trace.faults.is_empty() {
            let waiting = self.due_faults().take(LISTED_FAULTS_MAX);
            lines.extend(waiting.map(|it| format!("Not reached: {it}.")));
        } else {
            let failed = trace.faults.iter().filter(|it| it.error.is_some());
            lines.extend(
                failed
                    .take(LISTED_FAULTS_MAX)
                    .map(|it| format!("Note: {it}.")),
            );
        }
        if let Some(page) = &self.page {
            lines.push(format!("Report: {}", page.display()));
        }
        if self.outcome.has_failed() && !self.reproduce.is_empty() {
            lines.push(format!("Reproduce: {}", self.reproduce));
        }
        let lines = lines.iter().map(|line| format!("\n  {}", printable(line)));
        format!(
            "seed {}: {status}{}",
            self.plan.seed,
            lines.collect::<String>()
        )
    }
}

const TIMEOUT_HINT: &str = "The command did not exit. If it needs longer, raise --timeout; \
                            for a service, use --stop-after.";

/// Explains a run in which the command sent no request.
pub(crate) fn no_requests(outcome: &Outcome) -> String {
    let advice = match outcome.trace.connections.len() {
        0 => "Make it connect to the URLs in $ETCD_ENDPOINTS, or pass {endpoints} as an argument.",
        _ => "It did connect, so check that it uses TLS exactly if you pass --tls.",
    };
    let (exit, output) = (outcome.exit, quoted_output(outcome));
    format!("the command sent no request to the cluster ({exit}). {advice}{output}")
}

/// Explains a run in which the readiness probe never succeeded.
pub(crate) fn not_ready(outcome: &Outcome) -> String {
    let (exit, output) = (outcome.exit, quoted_output(outcome));
    format!("the command never became ready ({exit}). Check --ready, or raise --timeout.{output}")
}

fn quoted_output(outcome: &Outcome) -> String {
    let lines = last_lines(&outcome.output).into_iter();
    lines.map(|it| format!("\n  {}", printable(&it))).collect()
}

pub(super) fn count(number: usize, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

pub(super) fn last_lines(output: &str) -> Vec<String> {
    let lines = output.lines().rev().filter(|line| !line.trim().is_empty());
    let shorten = |line: &str| line.chars().take(LINE_CHARACTERS_MAX).collect::<String>();
    let lines = lines
        .take(OUTPUT_LINES)
        .map(|line| format!("| {}", shorten(line)));
    let mut lines: Vec<_> = lines.collect();
    lines.reverse();
    lines
}

fn describe(finding: &Finding) -> String {
    let (name, id, message) = (
        finding.verdict.name(),
        finding.verdict.id(),
        &finding.message,
    );
    match finding.severity {
        Severity::Error => format!("{name}: {message}."),
        Severity::Warning => format!("Warning ({id}): {message}."),
    }
}
