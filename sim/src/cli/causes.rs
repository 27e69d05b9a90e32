//! Groups the failed runs of a batch of seeds by root cause, and shrinks one run from each group to
//! a minimal test case.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_sim::cause::{Attribution, Cause, Headline, Origin, group, text};
use quorate_sim::shrink::Failing;
use quorate_sim::version;
use serde_json::{Value, json};

use super::arguments::cores;
use super::failures::{Failed, Finding, by_property};
use super::limit::{self, Limit};
use super::{artifacts, emit, interrupt};

/// The time allowed for minimizing one run, however large `--shrink-limit` is.
const SHRINK_LIMIT_PER_GROUP: Duration = Duration::from_secs(60);
/// The percentage of `--shrink-limit` that grouping may use.
const GROUPING_PERCENT: u32 = 25;
/// The percentage of the remaining limit that a group may use if other groups follow it. The groups
/// are analyzed from largest to smallest.
const GROUP_PERCENT: u32 = 60;
/// The percentage of a group's limit that minimizing may use.
const SHRINK_PERCENT: u32 = 65;
const LIMIT_REACHED: &str = "--shrink-limit was reached";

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
    events_before: u64,
    smallest: Failing,
    cause: Cause,
    attribution: Attribution,
    /// The scenario file of the minimized run.
    file: PathBuf,
}

/// Groups the failures by cause, and writes a report for the first seed of each group. Failures that
/// cannot be replayed within `time` belong to no group.
fn analyze(failures: &[Failed<'_>], out: &Path, time: Duration) -> Vec<Group> {
    let limit = Limit::new(time);
    let attributions = attribute(failures, limit.share(GROUPING_PERCENT));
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
    let groups = groups.collect();
    limit::report_timeout("--shrink-limit");
    groups
}

/// Groups the failures by cause, analyzes each group, and returns one printable [`Finding`] per
/// group.
pub(super) fn find<'a>(failed: &'a [Failed<'a>], out: &Path, time: Duration) -> Vec<Finding<'a>> {
    let mut ungrouped: BTreeMap<_, _> = failed.iter().enumerate().collect();
    let mut findings = Vec::new();
    for group in analyze(failed, out, time) {
        let seeds = group.failures.iter().filter_map(|it| ungrouped.remove(it));
        let seeds: Vec<_> = seeds.collect();
        findings.push(match group.analysis {
            Ok(it) => Finding {
                minimized: artifacts::describe_minimized(
                    &seeds[0].source.describe(seeds[0].seed),
                    it.events_before,
                    &it.smallest,
                ),
                headline: it.headline,
                attribution: Some(it.attribution),
                rule: text::rule(&it.smallest.failure),
                directory: Ok(it.file.parent().unwrap_or(out).to_owned()),
                seeds,
            },
            Err(reason) => Finding::unanalyzed(seeds, Some(group.attribution), out, &reason),
        });
    }
    let reason = match interrupt::is_requested() {
        true => "interrupted",
        false => "the seed passed when it was rerun, or --shrink-limit was reached",
    };
    findings.extend(by_property(ungrouped.into_values(), out, reason));
    findings
}

/// Analyzes the failures and prints one JSON object per cause.
pub(super) fn print_json(failures: &[Failed<'_>], out: &Path, time: Duration) {
    for group in analyze(failures, out, time) {
        emit(to_json(&group, failures));
    }
}

/// Replays the failures in order until `limit` is reached, to find where each first went wrong.
/// The keys of the result are indexes into `failures`.
fn attribute(failures: &[Failed<'_>], limit: Limit) -> BTreeMap<usize, Attribution> {
    if failures.len() > 1 {
        let count = failures.len();
        eprintln!("grouping {count} failures by cause (Ctrl-C to stop early)");
    }
    let found = limit.apply(|budget| {
        budget.map(cores(), failures.len() as u64, |number| {
            let failed = &failures[number as usize];
            Attribution::find(&failed.source.case(failed.seed))
        })
    });
    let numbered = found.into_iter().enumerate();
    numbered
        .filter_map(|(number, it)| Some((number, it?)))
        .collect()
}

/// Minimizes a failing run and analyzes the cause of the failure. Writes a scenario file, a
/// regression test, a text report and an HTML report to `out`.
fn analyze_failure(failed: &Failed<'_>, out: &Path, limit: Limit) -> Result<Analysis, String> {
    let (source, seed) = (failed.source, failed.seed);
    if interrupt::is_requested() {
        return Err("interrupted".to_owned());
    }
    if limit.apply(|budget| budget.is_spent()) {
        return Err(LIMIT_REACHED.to_owned());
    }
    let name = source.describe(seed);
    eprintln!("minimizing {name} (Ctrl-C to stop early)");
    let shrink_limit = limit.share(SHRINK_PERCENT);
    let shrink_limit = shrink_limit.min(Limit::new(SHRINK_LIMIT_PER_GROUP));
    let failing = shrink_limit.apply(|budget| {
        Failing::find_within(source.case(seed), &failed.failure, budget).ok_or_else(|| match budget
            .is_spent()
        {
            true => LIMIT_REACHED,
            false => "the failure does not recur when the run is written as a scenario",
        })
    })?;
    let events_before = failing.events;
    let smallest = artifacts::shrink(failing, cores(), shrink_limit);
    let directory = artifacts::directory(out, source, seed);
    let write_error = |error| artifacts::write_error(&directory, &error);
    if interrupt::is_requested() {
        let file = artifacts::write_minimized(&directory, &smallest).map_err(write_error)?;
        return Err(format!(
            "interrupted; the smallest failing scenario so far is {}",
            file.display()
        ));
    }
    let (cause, attribution) = artifacts::analyze(&smallest, cores(), limit);
    let faults = source.resolve(seed).options.plan.len();
    let results = (&cause, &attribution);
    let written =
        artifacts::write_analysis(&directory, &smallest, results, faults, &source.repro(seed));
    let (file, headline) = written.map_err(write_error)?;
    Ok(Analysis {
        file,
        headline,
        events_before,
        smallest,
        cause,
        attribution,
    })
}

fn to_json(group: &Group, failures: &[Failed<'_>]) -> Value {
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
    line["diagnosis"] = attribution_to_json(attribution);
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

fn attribution_to_json(attribution: &Attribution) -> Value {
    let modules = attribution.modules.iter();
    json!({
        "phase": attribution.phase,
        "modules": modules.clone().map(|it| it.name()).collect::<Vec<_>>(),
        "paths": modules.flat_map(|it| it.paths()).collect::<Vec<_>>(),
        "basis": attribution.basis,
        "reason": attribution.reason,
    })
}

fn origin_to_json(origin: &Origin) -> Value {
    json!({
        "event": origin.event,
        "property": origin.damage.checker,
        "message": origin.damage.message,
    })
}
