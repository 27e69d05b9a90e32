//! `museum --causes` and `museum --groups`: measure the accuracy of cause analysis and failure
//! grouping against injected bugs, whose causes are known.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_sim::budget;
use quorate_sim::cause::Origin;
use quorate_sim::museum::{
    BugTarget, Detection, Diagnosis, Grouping, SEARCH_SEED_STRIDE, parallel_for_each,
};

use super::{artifacts, emit};
use crate::cli::case_source::CaseSource;

/// The budget for shrinking one run, in CPU time.
const SHRINK_LIMIT: Duration = Duration::from_secs(60);
/// The time between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A reported origin counts as correct if it is within this many events of where the bug triggered.
const DISTANCE_MAX: u64 = 10;

/// The minimum percentage of failures that must be grouped correctly.
const CORRECT_PERCENT_MIN: usize = 95;

struct Row<'a> {
    target: &'a BugTarget,
    found: Option<(Detection, Diagnosis)>,
}

/// Analyzes one failure of each bug and compares the result with the bug's known cause.
pub(super) fn check_causes(
    targets: &[BugTarget],
    from: u64,
    seeds_max: u64,
    jobs: usize,
    out: Option<&Path>,
) -> ExitCode {
    let mut rows: Vec<_> = Vec::new();
    let explain = |index: usize| {
        let target = &targets[index];
        let detection = target.find_failure(from, seeds_max)?;
        let diagnosis = target.diagnose(&detection, budget::events_in(SHRINK_LIMIT))?;
        if let Some(out) = out {
            write_reports(out, target, &detection, &diagnosis);
        }
        Some((detection, diagnosis))
    };
    parallel_for_each(jobs, targets.len(), explain, |index, found| {
        let target = &targets[index];
        let row = Row { target, found };
        eprintln!("{}/{} {}", rows.len() + 1, targets.len(), row.to_line());
        rows.push((index, row));
    });
    rows.sort_by_key(|(index, _)| *index);
    emit(
        "     ------- minimization -------  ------- fault analysis -------  ----- origin event ----\n\
         bug   before  after  ratio  seconds  faults needed            seconds  actual  found  seconds  property",
    );
    rows.iter().for_each(|(_, row)| emit(row.to_line()));
    let rows: Vec<_> = rows.into_iter().map(|(_, row)| row).collect();
    ExitCode::from(u8::from(!summarize(&rows)))
}

/// Writes the scenario, regression test and reports that a user would get for this failure.
fn write_reports(out: &Path, target: &BugTarget, detection: &Detection, diagnosis: &Diagnosis) {
    let source = match &target.scenario {
        Some(scenario) => CaseSource::Scenario(Box::new(scenario.clone())),
        None => CaseSource::Random,
    };
    let directory = out.join(target.exhibit.id);
    let Diagnosis {
        before,
        small,
        cause,
        ..
    } = diagnosis;
    target.with_bug(|| {
        let original = source.repro(detection.seed);
        if let Err(error) = artifacts::write_analysis(&directory, small, cause, before.0, &original)
        {
            eprintln!("cannot write into {}: {error}", directory.display());
        }
    });
}

impl Row<'_> {
    fn to_line(&self) -> String {
        let bug_info = self.target.exhibit;
        let Some((_, it)) = &self.found else {
            return format!("{}   no reproducible failure found", bug_info.id);
        };
        let [shrinking, needs, all] = it.took.map(|elapsed| elapsed.as_secs_f64());
        let needed = describe_faults(&it.cause.needed());
        let note = if it.has_expected_faults(bug_info) {
            ""
        } else {
            " (wrong)"
        };
        let number = |event: Option<u64>| event.map_or("-".to_owned(), |it| it.to_string());
        format!(
            "{}  {:>7}  {:>5}  {:>5.1}  {shrinking:>7.1}  {:<23}  {needs:>7.1}  {:>6}  {:>5}  {all:>7.1}  {}",
            bug_info.id,
            it.before.1,
            it.small.events,
            it.ratio(),
            needed + note,
            number(it.struck),
            it.reported_event(),
            it.small.failure.checker,
        )
    }
}

/// Prints the totals over all bugs. Returns whether the required faults were identified correctly
/// for every bug.
fn summarize(rows: &[Row<'_>]) -> bool {
    let found: Vec<_> = rows
        .iter()
        .filter_map(|row| Some((row.target.exhibit, &row.found.as_ref()?.1)))
        .collect();
    let count = |predicate: &dyn Fn(&Diagnosis) -> bool| {
        found.iter().filter(|(_, it)| predicate(it)).count()
    };
    let mut ratios: Vec<_> = found.iter().map(|(_, it)| it.ratio()).collect();
    ratios.sort_by(f64::total_cmp);
    let median = ratios.get(ratios.len() / 2).copied().unwrap_or_default();
    let slowest = |index: usize| {
        found
            .iter()
            .map(|(_, it)| it.took[index].as_secs_f64())
            .fold(0.0, f64::max)
    };
    let correct = found
        .iter()
        .filter(|(bug_info, it)| it.has_expected_faults(bug_info))
        .count();
    let near = count(&|it| {
        it.distance()
            .is_some_and(|distance| distance <= DISTANCE_MAX)
    });
    let all = rows.len();
    emit(format_args!("{} of {all} bugs analyzed", found.len()));
    emit(format_args!(
        "minimization: {median:.1} times fewer events (median); slowest {:.1} s",
        slowest(0)
    ));
    let handwritten = found.iter().filter_map(|(bug_info, it)| {
        let ratio = it.small.events as f64 / it.written? as f64;
        Some(format!("{} {ratio:.1}", bug_info.id))
    });
    let handwritten: Vec<_> = handwritten.collect();
    emit(format_args!(
        "size relative to a scenario written directly for the bug: {}",
        handwritten.join(", ")
    ));
    emit(format_args!(
        "needed faults: correct for {correct} bugs; slowest {:.1} s",
        slowest(1)
    ));
    emit(format_args!(
        "origin: within {DISTANCE_MAX} events of where the bug triggered for {near} bugs; slowest {:.1} s",
        slowest(2)
    ));
    correct == all
}

/// Collects failures of all bugs, groups them by cause, and checks that each group corresponds to
/// one bug.
pub(super) fn check_groups(
    targets: &[BugTarget],
    failures: u64,
    seeds_max: u64,
    jobs: usize,
) -> ExitCode {
    let per_bug = failures.div_ceil(targets.len() as u64);
    let start = Instant::now();
    let mut last_progress = start;
    let grouping = Grouping::find(
        targets,
        per_bug,
        SEARCH_SEED_STRIDE,
        seeds_max,
        jobs,
        |found| {
            if last_progress.elapsed() >= PROGRESS_INTERVAL {
                last_progress = Instant::now();
                eprintln!(
                    "collected {found} of {} failures",
                    per_bug * targets.len() as u64
                );
            }
        },
    );
    emit("bug, failures   first violation in the group");
    for (index, group) in grouping.groups.iter().enumerate() {
        let bugs = grouping.bugs_of(index).into_iter();
        let bugs: Vec<_> = bugs.map(|(id, count)| format!("{id} {count}")).collect();
        let Origin {
            damage, occasion, ..
        } = &group.origin;
        emit(format_args!(
            "{:<14}  {} ({} ...) {occasion}",
            bugs.join(", "),
            damage.checker,
            damage.signature()
        ));
    }
    let (correct, all) = (grouping.correct_count(), grouping.bugs.len());
    emit(format_args!(
        "{correct} of {all} failures were grouped correctly (one group per bug) in {:.0} s",
        start.elapsed().as_secs_f64()
    ));
    ExitCode::from(u8::from(correct * 100 < all * CORRECT_PERCENT_MIN))
}

fn describe_faults(kinds: &[&str]) -> String {
    match kinds {
        [] => "no fault".to_owned(),
        kinds => kinds.join(", "),
    }
}
