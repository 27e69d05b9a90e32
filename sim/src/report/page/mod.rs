//! Renders a recorded run as a self-contained HTML report, which needs no network access.
//!
//! The report contains the run as JSON, and a script that displays it. The script is written in
//! TypeScript in the `web` directory, and compiled to `web/page.js`. The script inserts
//! user-controlled strings as text, never as markup.

mod encode;
mod select;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

use serde_json::json;

use crate::engine::run::Failure;
use crate::report::evidence::Evidence;
use crate::report::timeline;
use crate::runtime::record::Record;
use crate::search::cause::{Headline, Origin, list_faults};

pub(super) const BASE_STYLE: &str = include_str!("look.css");
const STYLE: &str = include_str!("web/page.css");
const SCRIPT: &str = include_str!("web/page.js");
/// Content Security Policy that allows the report's inline script and styles, and blocks all
/// external resources.
const CONTENT_SECURITY_POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:";

/// The contents of an HTML report.
#[derive(Clone, Debug)]
pub struct HtmlReport<'a> {
    /// The report's title, usually the scenario and seed.
    pub title: &'a str,
    /// The command that reproduces the run.
    pub command: &'a str,
    /// A description of the parameters and faults that the run's seed selected.
    pub schedule: &'a str,
    /// The recorded run.
    pub record: &'a Record,
    /// The failure, or `None` if the run passed.
    pub failure: Option<&'a Failure>,
    /// Results of further analysis, such as shrinking.
    pub findings: Findings<'a>,
}

/// Analysis results obtained by rerunning a failure.
#[derive(Clone, Debug, Default)]
pub struct Findings<'a> {
    /// The event at which a member's state first became incorrect, if that happened before the
    /// failure was detected.
    pub origin: Option<&'a Origin>,
    /// The faults that were injected in the run. Each element also records whether the failure
    /// depends on that fault.
    pub faults: Vec<Fault>,
    /// The smallest scenario or test that fails in the same way, as source text.
    pub shrunk: Option<String>,
    /// Of the reruns that passed, the one that is most similar to the failing run.
    pub other: Option<PassingRun<'a>>,
}

/// An injected fault and its role in a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// A description of the fault, including its target members and its timing.
    pub name: String,
    /// Whether the failure depends on this fault.
    pub need: FaultRole,
}

/// Whether a failure depends on a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultRole {
    /// The run passes without the fault.
    Needed,
    /// The run still fails without the fault.
    NotNeeded,
    /// The run passes without this fault. The failure also depends on whether this fault comes
    /// before or after another fault.
    InThisOrder,
}

/// A passing run that is almost identical to the failing run, shown for comparison.
#[derive(Clone, Debug)]
pub struct PassingRun<'a> {
    /// A description of the change that makes the run pass.
    pub change: String,
    /// The recorded events and state changes of the passing run.
    pub record: &'a Record,
    /// The first event at which the two runs diverge, as (index in the failing run, index in the
    /// passing run). The deliberate difference that `change` describes does not count as a
    /// divergence.
    pub differs: Option<(usize, usize)>,
    /// A description of the first difference in state between the failing run and the passing run.
    pub first_difference: String,
}

/// Renders the report as an HTML document.
pub fn html(report: &HtmlReport<'_>) -> String {
    render(
        report,
        default_headline(report).as_ref(),
        evidence(report),
        None,
    )
}

/// Builds a five-line summary from `report.findings`, for the top of a failed run's report. Returns
/// `None` if the run passed.
fn default_headline(report: &HtmlReport<'_>) -> Option<Headline> {
    let mut headline = Headline::new(report.failure?, report.record, report.command);
    let Findings { origin, faults, .. } = &report.findings;
    let needed = faults.iter().filter(|it| it.need != FaultRole::NotNeeded);
    let names: Vec<_> = needed.map(|it| it.name.as_str()).collect();
    if !names.is_empty() {
        let is_ordered = faults.iter().any(|it| it.need == FaultRole::InThisOrder);
        headline.faults = list_faults(&names, is_ordered);
    } else if !faults.is_empty() {
        headline.faults = "none of the faults listed below".to_owned();
    }
    Some(match origin {
        Some(origin) => headline.with_origin(origin),
        None => headline,
    })
}

fn evidence(report: &HtmlReport<'_>) -> Evidence {
    let evidence = report.failure.map(|it| report.record.evidence(it));
    evidence.unwrap_or_default()
}

fn render(
    report: &HtmlReport<'_>,
    headline: Option<&Headline>,
    evidence: Evidence,
    output: Option<&str>,
) -> String {
    let Evidence {
        rule,
        seen: observed,
        moments: mut event_indexes,
        members,
    } = evidence;
    let findings = &report.findings;
    let origin = findings
        .origin
        .map(|it| (it, report.record.at_number(it.event)));
    if let Some((_, event_index)) = origin
        && let Err(position) = event_indexes.binary_search(&event_index)
    {
        event_indexes.insert(position, event_index);
    }
    let (failing_event, passing_event) = findings.other.as_ref().and_then(|it| it.differs).unzip();
    let marked: Vec<_> = event_indexes.iter().copied().chain(failing_event).collect();
    let shown = select::select_events(report.record, &marked);
    let run = encode::encode_run(report.record, &shown);
    let find = |event_index: &usize| shown.binary_search(event_index).ok();
    let other = findings.other.as_ref().map(|other| {
        let other_shown = select::around(other.record, passing_event.unwrap_or(0));
        let run = encode::encode_run(other.record, &other_shown);
        json!({
            "change": other.change,
            "firstDifference": other.first_difference,
            "here": failing_event.as_ref().and_then(find),
            "there": passing_event.and_then(|passing_event| other_shown.binary_search(&passing_event).ok()),
            "run": run,
        })
    });
    let faults = findings.faults.iter().map(|fault| {
        let need = match fault.need {
            FaultRole::Needed => "needed",
            FaultRole::NotNeeded => "not needed",
            FaultRole::InThisOrder => "needed, in this order",
        };
        json!({"name": fault.name, "need": need})
    });
    let verdict = report.failure.zip(headline).map(|(failure, headline)| {
        json!({
            "anomaly": headline.anomaly,
            "faults": headline.faults,
            "hint": headline.hint,
            "property": failure.checker,
            "rule": rule,
            "seen": observed,
            "origin": origin.map(|(it, event_index)| json!({"text": it.sentence(report.record), "event": find(&event_index)})),
            "evidence": event_indexes.iter().filter_map(find).collect::<Vec<_>>(),
            "members": members.iter().map(|it| report.record.name(*it)).collect::<Vec<_>>(),
        })
    });
    let data = json!({
        "title": report.title,
        "command": report.command,
        "schedule": report.schedule,
        "verdict": verdict,
        "faults": faults.collect::<Vec<_>>(),
        "shrunk": findings.shrunk,
        "output": output,
        "run": run,
        "other": other,
    });
    // Escape `<`, so that the data cannot close its `<script>` element.
    let data = data.to_string().replace('<', "\\u003c");
    let charts = String::from_iter(report.record.timelines.iter().map(timeline::figure));
    let chart_style = timeline::STYLE;
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{CONTENT_SECURITY_POLICY}\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>Quorate simulation report</title>\n<style>\n{BASE_STYLE}\n{STYLE}\n{chart_style}</style>\n</head>\n<body>\n\
         <noscript>This report needs JavaScript. It is self-contained and loads nothing from the network.</noscript>\n\
         {charts}\
         <script type=\"application/json\" id=\"data\">{data}</script>\n<script>\n{SCRIPT}</script>\n</body>\n</html>\n"
    )
}

/// Writes the report to `path`. An existing file is replaced atomically, so a browser never loads a
/// partial report.
pub fn write(path: &Path, report: &HtmlReport<'_>) -> io::Result<()> {
    replace_file(path, &html(report))
}

/// Like [`write()`], but uses `headline` as the failure summary at the top of the report, instead
/// of deriving the summary from `report`.
pub fn write_with_headline(
    path: &Path,
    report: &HtmlReport<'_>,
    headline: &Headline,
) -> io::Result<()> {
    write_with_evidence(path, report, headline, evidence(report))
}

/// Like [`write_with_headline`], for a failure that a checker outside the simulator found. That
/// checker supplies the `evidence`.
pub(crate) fn write_with_evidence(
    path: &Path,
    report: &HtmlReport<'_>,
    headline: &Headline,
    evidence: Evidence,
) -> io::Result<()> {
    replace_file(path, &render(report, Some(headline), evidence, None))
}

/// Like [`write_with_evidence`], for the run of an external program. The report shows the program's
/// `output`, and its legend omits the Raft events that only the simulator records.
pub fn write_with_output(
    path: &Path,
    report: &HtmlReport<'_>,
    headline: &Headline,
    evidence: Evidence,
    output: &str,
) -> io::Result<()> {
    replace_file(
        path,
        &render(report, Some(headline), evidence, Some(output)),
    )
}

fn replace_file(path: &Path, html: &str) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    std::fs::write(&temporary, html)?;
    std::fs::rename(&temporary, path)
}
