//! Groups the failed runs of a batch of seeds by root cause, and shrinks one run from each group to
//! a minimal test case.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_sim::runtime::version;
use quorate_sim::search::cause::{Attribution, Cause, Headline, Origin, group, text};
use quorate_sim::search::shrink::Failing;
use serde_json::{Value, json};

use super::arguments::cores;
use super::failures::{Failed, Finding, by_property};
use super::limit::{self, Limit};
use super::{artifacts, emit, interrupt};

/// The time allowed for minimizing one run, however large `--shrink-limit` is.
const SHRINK_LIMIT_PER_GROUP: Duration = Duration::from_secs(60);
/// The percentage of `--shrink-limit` after which no further run starts. The rest is for the runs in
/// progress and for writing reports.
const ANALYSIS_PERCENT: u32 = 90;
/// The percentage of the limit after which no further failure is grouped.
const GROUPING_PERCENT: u32 = 25;
/// The percentage of the remaining limit that a group may use if other groups follow it. The groups
/// are analyzed from largest to smallest.
const GROUP_PERCENT: u32 = 60;
/// The percentage of a group's limit that minimizing may use.
const SHRINK_PERCENT: u32 = 65;

/// Failures with the same origin.
struct Group {
    /// Indexes into the list of all failures. Only the first failure is minimized.
    failures: Vec<usize>,
    /// The attribution of the first failure, before it was minimized.
    attribution: Attribution,
    /// The analysis, or the reason why the group was not analyzed.
    analysis: Result<Analysis, String>,
}

/// The cause analysis of a minimized run.
struct Analysis {
    headline: Headline,
    smallest: Failing,
    cause: Cause,
    attribution: Attribution,
    /// The scenario file of the minimized run.
    file: PathBuf,
}

/// Groups the failures by cause, and writes a report for the first seed of each group. Failures that
/// cannot be replayed within `limit` belong to no group.
fn analyze(failures: &[Failed], out: &Path, limit: Limit) -> Vec<Group> {
    let attributions = attribute(failures, limit);
    let groups = group(
        attributions
            .iter()
            .map(|(number, it)| (*number, it.origin.clone())),
    );
    let last = groups.len().saturating_sub(1);
    let groups = groups.into_iter().enumerate().map(|(position, group)| {
        let limit = limit.share(if position < last { GROUP_PERCENT } else { 100 });
        let first = group.failures[0];
        Group {
            analysis: analyze_failure(&failures[first], out, limit),
            attribution: attributions[&first].clone(),
            failures: group.failures,
        }
    });
    groups.collect()
}

/// Groups the failures by cause, analyzes each group, and returns one printable [`Finding`] per
/// group.
pub(super) fn find<'a>(failed: &'a [Failed], out: &Path, time: Duration) -> Vec<Finding<'a>> {
    let mut ungrouped: BTreeMap<_, _> = failed.iter().enumerate().collect();
    let mut findings = Vec::new();
    let limit = Limit::new(time);
    for group in analyze(failed, out, limit.share(ANALYSIS_PERCENT)) {
        let seeds = group.failures.iter().filter_map(|it| ungrouped.remove(it));
        let seeds: Vec<_> = seeds.collect();
        findings.push(match group.analysis {
            Ok(it) => Finding {
                minimized: artifacts::describe_minimized(
                    &seeds[0].source.describe(seeds[0].seed),
                    seeds[0].events,
                    &it.smallest,
                ),
                headline: it.headline,
                attribution: Some(it.attribution),
                rule: text::rule(&it.smallest.failure),
                directory: Ok(it.file.parent().unwrap_or(out).to_owned()),
                seeds,
            },
            Err(reason) => limit.apply(|budget| {
                Finding::unanalyzed(seeds, Some(group.attribution), out, &reason, budget)
            }),
        });
    }
    let reason = match interrupt::is_requested() {
        true => "interrupted",
        false => "the seed passed when it was rerun, or --shrink-limit was reached",
    };
    findings
        .extend(limit.apply(|budget| by_property(ungrouped.into_values(), out, reason, budget)));
    limit::report_timeout("--shrink-limit");
    findings
}

/// Analyzes the failures and prints one JSON object per cause.
pub(super) fn print_json(failures: &[Failed], out: &Path, time: Duration) {
    for group in analyze(failures, out, Limit::new(time).share(ANALYSIS_PERCENT)) {
        emit(to_json(&group, failures));
    }
    limit::report_timeout("--shrink-limit");
}

/// Replays the failures in order until their share of `limit` is spent, to find where each first went wrong.
/// The keys of the result are indexes into `failures`.
fn attribute(failures: &[Failed], limit: Limit) -> BTreeMap<usize, Attribution> {
    if failures.len() > 1 {
        let count = failures.len();
        eprintln!("grouping {count} failures by cause (Ctrl-C to stop early)");
    }
    let attribute = |number: u64| limit.apply(|budget| failures[number as usize].attribute(budget));
    let share = limit.share(GROUPING_PERCENT);
    let found = share.apply(|budget| budget.map(cores(), failures.len() as u64, attribute));
    let numbered = found.into_iter().enumerate();
    numbered
        .filter_map(|(number, it)| Some((number, it?)))
        .collect()
}

/// Minimizes a failing run and analyzes the cause of the failure. Writes a scenario file, a
/// regression test, a text report and an HTML report to `out`.
fn analyze_failure(failed: &Failed, out: &Path, limit: Limit) -> Result<Analysis, String> {
    let (source, seed) = (&failed.source, failed.seed);
    if limit.apply(|budget| budget.is_spent()) {
        return Err(why_stopped().to_owned());
    }
    let name = source.describe(seed);
    eprintln!("minimizing {name} (Ctrl-C to stop early)");
    let shrink_limit = limit.share(SHRINK_PERCENT);
    let shrink_limit = shrink_limit.min(Limit::new(SHRINK_LIMIT_PER_GROUP));
    let failing = shrink_limit.apply(|budget| {
        Failing::find_within(source.case(seed), &failed.failure, budget).ok_or_else(|| match budget
            .is_spent()
        {
            true => why_stopped(),
            false => "the failure does not recur when the run is written as a scenario",
        })
    })?;
    let smallest = artifacts::shrink(failing, cores(), shrink_limit);
    let directory = artifacts::directory(out, source, seed);
    let write_error = |error| artifacts::write_error(&directory, &error);
    let Some((cause, attribution)) = artifacts::analyze(&smallest, cores(), limit) else {
        let file = artifacts::write_minimized(&directory, &smallest).map_err(write_error)?;
        let (reason, file) = (why_stopped(), file.display());
        return Err(format!(
            "{reason}; the smallest failing scenario so far is {file}"
        ));
    };
    let faults = source.case(seed).options.plan.len();
    let results = (&cause, &attribution);
    let written =
        artifacts::write_analysis(&directory, &smallest, results, faults, &source.repro(seed));
    let (file, headline) = written.map_err(write_error)?;
    Ok(Analysis {
        file,
        headline,
        smallest,
        cause,
        attribution,
    })
}

fn why_stopped() -> &'static str {
    match interrupt::is_requested() {
        true => "interrupted",
        false => "--shrink-limit was reached",
    }
}

fn to_json(group: &Group, failures: &[Failed]) -> Value {
    let seeds = group.failures.iter().map(|number| {
        let Failed { source, seed, .. } = &failures[*number];
        json!({"scenario": source.scenario().map(|it| &it.name), "seed": seed})
    });
    let (mut line, attribution) = match &group.analysis {
        Ok(analysis) => (analysis_to_json(analysis), &analysis.attribution),
        Err(reason) => (json!({"unexplained": reason}), &group.attribution),
    };
    line["failures"] = seeds.collect();
    line["origin"] = origin_to_json(&attribution.origin);
    line["diagnosis"] = super::json::diagnosis(attribution);
    line["simulator"] = version::current().into();
    line["timed_out"] = limit::has_timed_out().into();
    line
}

fn analysis_to_json(analysis: &Analysis) -> Value {
    let (smallest, cause) = (&analysis.smallest, &analysis.cause);
    json!({
        "cause": smallest.failure.checker,
        "way": smallest.failure.signature(),
        "needs": cause.needed(),
        "untested_faults": smallest.case.options.plan.len() - cause.faults.len(),
        "first_difference": cause.difference.as_ref().map(|it| it.sentence()),
        "events": smallest.events,
        "smallest": analysis.file.display().to_string(),
        "repro": analysis.headline.command,
        "headline": analysis.headline.to_string(),
    })
}

fn origin_to_json(origin: &Origin) -> Value {
    json!({
        "event": origin.event,
        "property": origin.damage.checker,
        "message": origin.damage.message,
    })
}
