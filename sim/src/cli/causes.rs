//! Groups the failed runs of a batch of seeds by root cause, and shrinks one run from each group to
//! a minimal test case.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_sim::budget;
use quorate_sim::cause::{Cause, Group, Headline, Origin, group, text};
use quorate_sim::shrink::{Failing, parallel_map};
use serde_json::{Value, json};

use super::arguments::cores;
use super::failures::{Failed, Finding, by_property};
use super::{artifacts, emit, interrupt};

/// The approximate CPU time allowed for minimizing a run from one group of failures. The limit
/// keeps a single group from using up all of `--shrink-limit`.
const SHRINK_LIMIT_PER_GROUP: Duration = Duration::from_secs(60);
/// The number of failures to process between progress lines while grouping.
const PROGRESS_BATCH: usize = 50;

/// The cause analysis for a group of similar failures. Only the group's first failure is analyzed.
struct Analysis {
    headline: Headline,
    events_before: u64,
    smallest: Failing,
    cause: Cause,
    /// The scenario file of the minimized run.
    file: PathBuf,
}

/// The analysis of a group of failures, or the reason why the group was not analyzed.
type AnalysisResult = Result<Analysis, String>;

/// Groups the failures by cause, and writes a report for the first seed of each group. Once
/// `events_max` events have been simulated in total, the remaining groups are not analyzed.
fn analyze(failures: &[Failed<'_>], out: &Path, events_max: u64) -> Vec<(Group, AnalysisResult)> {
    let end = budget::spent().saturating_add(events_max);
    let analysis = group(origins(failures)).into_iter().map(|group| {
        let remaining = end.saturating_sub(budget::spent());
        let budget = remaining.min(budget::events_in(SHRINK_LIMIT_PER_GROUP));
        let analysis = analyze_failure(&failures[group.failures[0]], out, budget);
        (group, analysis)
    });
    analysis.collect()
}

/// Groups the failures by cause, analyzes each group, and returns one printable [`Finding`] per
/// group.
pub(super) fn find<'a>(failed: &'a [Failed<'a>], out: &Path, events_max: u64) -> Vec<Finding<'a>> {
    let mut ungrouped: BTreeSet<_> = (0..failed.len()).collect();
    let mut findings = Vec::new();
    for (group, analysis) in analyze(failed, out, events_max) {
        for number in &group.failures {
            ungrouped.remove(number);
        }
        let seeds: Vec<_> = group.failures.iter().map(|it| &failed[*it]).collect();
        findings.push(match analysis {
            Ok(it) => Finding {
                minimized: artifacts::describe_minimized(
                    &seeds[0].source.describe(seeds[0].seed),
                    it.events_before,
                    &it.smallest,
                ),
                headline: it.headline,
                rule: text::rule(&it.smallest.failure),
                directory: Ok(it.file.parent().unwrap_or(out).to_owned()),
                seeds,
            },
            Err(reason) => Finding::unanalyzed(seeds, out, &reason),
        });
    }
    let reason = match interrupt::is_requested() {
        true => "interrupted",
        false => "the seed passed when it was rerun",
    };
    let rest = ungrouped.into_iter().map(|it| &failed[it]);
    findings.extend(by_property(rest, out, reason));
    findings
}

/// Analyzes the failures and prints one JSON object per cause.
pub(super) fn print_json(failures: &[Failed<'_>], out: &Path, events_max: u64) {
    for (group, analysis) in analyze(failures, out, events_max) {
        emit(to_json(&group, &analysis, failures));
    }
}

/// Replays each failure to find its origin, which is the first event that left the cluster in an
/// incorrect state. Returns pairs of an index into `failures` and the origin. Stops early on
/// Ctrl-C.
fn origins(failures: &[Failed<'_>]) -> Vec<(usize, Origin)> {
    let mut origins = Vec::new();
    let total = failures.len();
    for batch in failures.chunks(PROGRESS_BATCH) {
        if interrupt::is_requested() {
            break;
        }
        if total > PROGRESS_BATCH {
            let done = origins.len();
            eprintln!("grouping failures by cause: {done} of {total} done");
        }
        origins.extend(parallel_map(cores(), batch.len() as u64, |number| {
            let failed = &batch[number as usize];
            Origin::find(&failed.source.case(failed.seed))
        }));
    }
    let numbered = origins.into_iter().enumerate();
    numbered
        .filter_map(|(number, it)| Some((number, it?)))
        .collect()
}

/// Minimizes a failing run and analyzes the cause of the failure. Writes a scenario file, a
/// regression test, a text report and an HTML report to `out`.
fn analyze_failure(failed: &Failed<'_>, out: &Path, events_max: u64) -> AnalysisResult {
    let (source, seed) = (failed.source, failed.seed);
    if interrupt::is_requested() {
        return Err("interrupted".to_owned());
    }
    if events_max == 0 {
        return Err("--shrink-limit was reached".to_owned());
    }
    let name = source.describe(seed);
    eprintln!("minimizing {name} (Ctrl-C to stop early)");
    let failing = artifacts::reproduce(source, seed)
        .ok_or("the failure does not recur when the run is written as a scenario")?;
    let events_before = failing.events;
    let smallest = artifacts::shrink(failing, cores(), events_max);
    let directory = artifacts::directory(out, source, seed);
    let write_error = |error| artifacts::write_error(&directory, &error);
    if interrupt::is_requested() {
        let file = artifacts::write_minimized(&directory, &smallest).map_err(write_error)?;
        return Err(format!(
            "interrupted; the smallest failing scenario so far is {}",
            file.display()
        ));
    }
    let cause = Cause::find(&smallest, cores());
    let faults = source.resolve(seed).options.plan.len();
    let written =
        artifacts::write_analysis(&directory, &smallest, &cause, faults, &source.repro(seed));
    let (file, headline) = written.map_err(write_error)?;
    Ok(Analysis {
        file,
        headline,
        events_before,
        smallest,
        cause,
    })
}

fn to_json(group: &Group, result: &AnalysisResult, failures: &[Failed<'_>]) -> Value {
    let seeds = group.failures.iter().map(|number| {
        let Failed { source, seed, .. } = &failures[*number];
        json!({"scenario": source.scenario().map(|it| &it.name), "seed": seed})
    });
    let seeds: Vec<_> = seeds.collect();
    let analysis = match result {
        Ok(analysis) => analysis,
        Err(reason) => {
            let origin = origin_to_json(&group.origin);
            return json!({"unexplained": reason, "origin": origin, "failures": seeds});
        }
    };
    let (smallest, cause) = (&analysis.smallest, &analysis.cause);
    json!({
        "cause": smallest.failure.checker,
        "way": smallest.failure.signature(),
        "origin": origin_to_json(&cause.origin),
        "needs": cause.needed(),
        "first_difference": cause.difference.as_ref().map(|it| it.sentence()),
        "failures": seeds,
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
