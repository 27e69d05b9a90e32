//! A run on one page: a file that a browser opens without any network, to see why it failed.
//!
//! Everything that the page shows is in it as data; what draws it is written in `web` (TypeScript, compiled to `page.js`
//! there). Texts of users are data like all others: the page makes text of them, never markup.

mod encode;
mod select;
pub use crate::compat::page::*;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

use serde_json::json;

use crate::cause::{Headline, Origin, list_faults};
use crate::evidence::Evidence;
use crate::record::Record;
use crate::run::Failure;

const BASE_STYLE: &str = include_str!("look.css");
const STYLE: &str = include_str!("web/page.css");
const SCRIPT: &str = include_str!("web/page.js");
/// What a browser may do with the page: run what is in it, and load nothing.
const CONTENT_SECURITY_POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:";

/// What a page is about.
#[derive(Clone, Debug)]
pub struct HtmlReport<'a> {
    /// Scenario and seed.
    pub title: &'a str,
    /// The command that makes the run again.
    pub command: &'a str,
    /// The concrete schedule: what the seed makes of the scenario.
    pub schedule: &'a str,
    /// The run.
    pub record: &'a Record,
    /// Why it failed, if it did.
    pub failure: Option<&'a Failure>,
    /// What is known beyond the run itself.
    pub findings: Findings<'a>,
}

/// What further runs have shown.
#[derive(Clone, Debug, Default)]
pub struct Findings<'a> {
    /// Where the run went wrong, if that was before it failed.
    pub origin: Option<&'a Origin>,
    /// Which faults the failure needs.
    pub faults: Vec<Fault>,
    /// The smallest scenario that fails in the same way, as a file has it.
    pub shrunk: Option<String>,
    /// The nearest run that passes.
    pub other: Option<PassingRun<'a>>,
}

/// Whether the failure needs a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// What the fault is, and which members it hits when.
    pub name: String,
    /// Whether the run fails without it, too.
    pub need: FaultRole,
}

/// What a fault has to do with a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultRole {
    /// Without it nothing fails.
    Needed,
    /// It fails without it, too.
    NotNeeded,
    /// It is needed, and must not come earlier or later than another one.
    InThisOrder,
}

/// A run that is nearly the same, and does not fail.
#[derive(Clone, Debug)]
pub struct PassingRun<'a> {
    /// In which it differs: the change that was made.
    pub change: String,
    /// It.
    pub record: &'a Record,
    /// The first event of either run that differs by more than the change itself, in this run and in that one.
    pub differs: Option<(usize, usize)>,
    /// The first state that differs, in words.
    pub first_difference: String,
}

/// The page as a file has it.
pub fn html(report: &HtmlReport<'_>) -> String {
    render(report, default_headline(report).as_ref())
}

/// The headline of a failed run, from the findings in the page itself.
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

fn render(report: &HtmlReport<'_>, headline: Option<&Headline>) -> String {
    let evidence = report
        .failure
        .map(|failure| report.record.evidence(failure));
    let Evidence {
        rule,
        seen: observed,
        moments: mut event_indexes,
        members,
    } = evidence.unwrap_or_default();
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
        "run": run,
        "other": other,
    });
    // Nothing in it can end the element that holds it.
    let data = data.to_string().replace('<', "\\u003c");
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{CONTENT_SECURITY_POLICY}\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>Quorate simulation report</title>\n<style>\n{BASE_STYLE}\n{STYLE}</style>\n</head>\n<body>\n\
         <noscript>This report needs JavaScript. It is self-contained and loads nothing from the network.</noscript>\n\
         <script type=\"application/json\" id=\"data\">{data}</script>\n<script>\n{SCRIPT}</script>\n</body>\n</html>\n"
    )
}

/// Writes the page to a file; what was there before is replaced at once, so that no browser opens a half of it.
pub fn write(path: &Path, report: &HtmlReport<'_>) -> io::Result<()> {
    replace_file(path, &html(report))
}

/// Like [`write()`], but starts the report of a failed run with the given headline.
pub fn write_with_headline(
    path: &Path,
    report: &HtmlReport<'_>,
    headline: &Headline,
) -> io::Result<()> {
    replace_file(path, &render(report, Some(headline)))
}

fn replace_file(path: &Path, html: &str) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    std::fs::write(&temporary, html)?;
    std::fs::rename(&temporary, path)
}
