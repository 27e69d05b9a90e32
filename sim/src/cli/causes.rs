//! Groups the failures of a batch by cause, and minimizes one run of each group.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_sim::cause::{Cause, Group, Headline, Origin, group, text};
use quorate_sim::effort;
use quorate_sim::shrink::{Failing, map};
use serde_json::{Value, json};

use super::arguments::cores;
use super::failures::{Failed, Finding, by_property};
use super::{findings, say, stop};

/// Making one run small takes no more events than one core simulates in this time, if there are others.
const ONE_MAX: Duration = Duration::from_secs(60);
/// Failures whose origins are looked for between two lines of progress.
const BATCH: usize = 50;

/// What was found out about a group, from its first failure.
struct Explained {
    headline: Headline,
    events_before: u64,
    smallest: Failing,
    cause: Cause,
    /// The smallest run as a scenario.
    file: PathBuf,
}

/// That, or why nothing was.
type Explanation = Result<Explained, String>;

/// Groups the failures by cause, and writes a report for the first seed of each group. No further
/// group is analyzed after `events_max` events.
fn analyze(failures: &[Failed<'_>], out: &Path, events_max: u64) -> Vec<(Group, Explanation)> {
    let end = effort::spent().saturating_add(events_max);
    let explained = group(origins(failures)).into_iter().map(|group| {
        let left = end.saturating_sub(effort::spent());
        let budget = left.min(effort::worth(ONE_MAX));
        let explained = explain(&failures[group.failures[0]], out, budget);
        (group, explained)
    });
    explained.collect()
}

/// Analyzes the failures and returns one finding per cause.
pub(super) fn find<'a>(failed: &'a [Failed<'a>], out: &Path, events_max: u64) -> Vec<Finding<'a>> {
    let mut ungrouped: BTreeSet<_> = (0..failed.len()).collect();
    let mut findings = Vec::new();
    for (group, explained) in analyze(failed, out, events_max) {
        for number in &group.failures {
            ungrouped.remove(number);
        }
        let seeds: Vec<_> = group.failures.iter().map(|it| &failed[*it]).collect();
        findings.push(match explained {
            Ok(it) => Finding {
                minimized: findings::describe_minimized(
                    &seeds[0].subject.describe(seeds[0].seed),
                    it.events_before,
                    &it.smallest,
                ),
                headline: it.headline,
                rule: text::rule(&it.smallest.failure),
                folder: Ok(it.file.parent().unwrap_or(out).to_owned()),
                seeds,
            },
            Err(reason) => Finding::unanalyzed(seeds, out, &reason),
        });
    }
    let reason = match stop::is_wanted() {
        true => "interrupted",
        false => "the seed passed when it was rerun",
    };
    let rest = ungrouped.into_iter().map(|it| &failed[it]);
    findings.extend(by_property(rest, out, reason));
    findings
}

/// Analyzes the failures and prints one JSON object per cause.
pub(super) fn print_json(failures: &[Failed<'_>], out: &Path, events_max: u64) {
    for (group, explained) in analyze(failures, out, events_max) {
        say(to_json(&group, &explained, failures));
    }
}

/// Where each run went wrong, until the user wants what is known.
fn origins(failures: &[Failed<'_>]) -> Vec<(usize, Origin)> {
    let mut origins = Vec::new();
    for batch in failures.chunks(BATCH).take_while(|_| !stop::is_wanted()) {
        if failures.len() > BATCH {
            eprintln!(
                "grouping failures by cause: {} of {} done",
                origins.len(),
                failures.len()
            );
        }
        origins.extend(map(cores(), batch.len() as u64, |number| {
            let failed = &batch[number as usize];
            Origin::find(&failed.subject.case(failed.seed))
        }));
    }
    let numbered = origins.into_iter().enumerate();
    numbered
        .filter_map(|(number, it)| Some((number, it?)))
        .collect()
}

/// Makes a run small, and writes its scenario, test, report and page.
fn explain(failed: &Failed<'_>, out: &Path, events_max: u64) -> Explanation {
    let (subject, seed) = (failed.subject, failed.seed);
    if stop::is_wanted() {
        return Err("interrupted".to_owned());
    }
    if events_max == 0 {
        return Err("--shrink-limit was reached".to_owned());
    }
    eprintln!(
        "minimizing {} (Ctrl-C to stop early)",
        subject.describe(seed)
    );
    let failing = findings::failing(subject, seed)
        .ok_or("the failure does not recur when the run is written as a scenario")?;
    let events_before = failing.events;
    let smallest = findings::shrink(failing, cores(), events_max);
    let folder = findings::folder(out, subject, seed);
    let unwritten = |error| format!("cannot write into {}: {error}", folder.display());
    if stop::is_wanted() {
        let file = findings::leave_smallest(&folder, &smallest).map_err(unwritten)?;
        return Err(format!(
            "interrupted; the smallest failing scenario so far is {}",
            file.display()
        ));
    }
    let cause = Cause::find(&smallest, cores());
    let faults = subject.concrete(seed).options.plan.len();
    let left = findings::leave_cause(&folder, &smallest, &cause, faults, &subject.repro(seed));
    let (file, headline) = left.map_err(unwritten)?;
    Ok(Explained {
        file,
        headline,
        events_before,
        smallest,
        cause,
    })
}

fn to_json(group: &Group, explanation: &Explanation, failures: &[Failed<'_>]) -> Value {
    let seeds = group.failures.iter().map(|number| {
        let Failed { subject, seed, .. } = &failures[*number];
        json!({"scenario": subject.scenario().map(|it| &it.name), "seed": seed})
    });
    let seeds: Vec<_> = seeds.collect();
    let explained = match explanation {
        Ok(explained) => explained,
        Err(why) => {
            let origin = origin_to_json(&group.origin);
            return json!({"unexplained": why, "origin": origin, "failures": seeds});
        }
    };
    let Explained {
        smallest,
        cause,
        file,
        headline,
        ..
    } = explained;
    json!({
        "cause": smallest.failure.checker,
        "way": smallest.failure.way(),
        "origin": origin_to_json(&cause.origin),
        "needs": cause.needed(),
        "first_difference": cause.difference.as_ref().map(|it| it.sentence()),
        "failures": seeds,
        "events": smallest.events,
        "smallest": file.display().to_string(),
        "repro": headline.command,
        "headline": headline.to_string(),
    })
}

fn origin_to_json(origin: &Origin) -> Value {
    json!({
        "event": origin.event,
        "property": origin.damage.checker,
        "message": origin.damage.message,
    })
}
