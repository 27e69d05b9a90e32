//! Implements three commands that test the simulator's failure analysis by injecting known bugs:
//!
//! - `injected-bugs --causes` measures how accurately the simulator finds the cause of a failure.
//! - `injected-bugs --modules` measures how often a report names the module that contains the bug.
//! - `injected-bugs --groups` measures how accurately it groups failures by cause.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_sim::case::options::Suite;
use quorate_sim::runtime::budget;
use quorate_sim::search::bugs::{
    BugTarget, Detection, Diagnosis, Grouping, Runs, SEARCH_SEED_STRIDE, Verdict,
    parallel_for_each, site,
};
use quorate_sim::search::cause::Attribution;
use quorate_sim::search::parallel::parallel_map;

use super::case_source::CaseSource;
use super::output::ProgressTimer;
use super::{artifacts, emit, exit_code};

/// The approximate CPU time allowed for minimizing one failing run.
const SHRINK_LIMIT: Duration = Duration::from_secs(60);
/// The same limit for `injected-bugs --modules`. It is small, because the module must be right
/// for a run of any length.
const MODULES_SHRINK_LIMIT: Duration = Duration::from_millis(200);
/// The percentage of the bugs for which `injected-bugs --modules` must name the right module.
const RIGHT_PERCENT_MIN: usize = 80;
/// The tolerance of the test for root-cause analysis. The analysis names the simulation event at
/// which a failure originated. That result counts as correct if it is within this many events of
/// the event at which the injected bug triggered.
const DISTANCE_MAX: u64 = 10;

/// The pass threshold for `injected-bugs --groups`. That command injects known bugs, and groups the
/// resulting failures by diagnosed cause. At least this percentage of the failures must be in the
/// correct group.
const CORRECT_PERCENT_MIN: usize = 95;

struct Row<'a> {
    target: &'a BugTarget,
    diagnosis: Option<Diagnosis>,
}

/// Tests the simulator's root cause analysis. For each injected bug, analyzes one failing run and
/// compares the reported cause with the bug's known cause.
pub(super) fn check_causes(
    targets: &[BugTarget],
    seeds_max: u64,
    jobs: usize,
    out: Option<&Path>,
) -> ExitCode {
    let mut rows: Vec<_> = Vec::new();
    let diagnose = |index: usize| {
        let target = &targets[index];
        let detection = target.find_failure(SEARCH_SEED_STRIDE, seeds_max)?;
        let diagnosis = target.analyze(&detection, budget::events_in(SHRINK_LIMIT))?;
        if let Some(out) = out {
            write_reports(out, target, &detection, &diagnosis);
        }
        Some(diagnosis)
    };
    parallel_for_each(jobs, targets.len(), diagnose, |index, diagnosis| {
        let target = &targets[index];
        let row = Row { target, diagnosis };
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
    exit_code(summarize(&rows))
}

/// Writes the files that a user would get for this failure: a scenario file that reproduces it, a
/// regression test and the failure reports.
fn write_reports(out: &Path, target: &BugTarget, detection: &Detection, diagnosis: &Diagnosis) {
    let source = match &target.runs {
        Runs::Scenario(scenario) => CaseSource::Scenario(scenario.clone()),
        Runs::Suite(suite) => CaseSource::Suite(*suite),
        Runs::RandomFrom(_) => CaseSource::Suite(Suite::Random),
    };
    let directory = out.join(target.bug.id());
    let (minimized, cause) = (&diagnosis.small, &diagnosis.cause);
    let written = target.with_bug(|| {
        let original = source.repro(detection.seed);
        let attribution = Attribution::find(&minimized.case).expect("the minimized run fails");
        artifacts::write_analysis(
            &directory,
            minimized,
            (cause, &attribution),
            diagnosis.before.0,
            &original,
        )
    });
    if let Err(error) = written {
        eprintln!("{}", artifacts::write_error(&directory, &error));
    }
}

impl Row<'_> {
    fn to_line(&self) -> String {
        let bug = self.target.bug;
        let Some(it) = &self.diagnosis else {
            return format!("{}   no reproducible failure found", bug.id());
        };
        let [shrinking, fault_analysis, origin_analysis] =
            it.took.map(|elapsed| elapsed.as_secs_f64());
        let needed = describe_faults(&it.cause.needed());
        let is_correct = it.has_expected_faults(bug);
        let note = if is_correct { "" } else { " (wrong)" };
        let number = |event: Option<u64>| event.map_or("-".to_owned(), |it| it.to_string());
        format!(
            "{}  {:>7}  {:>5}  {:>5.1}  {shrinking:>7.1}  {:<23}  {fault_analysis:>7.1}  {:>6}  {:>5}  {origin_analysis:>7.1}  {}",
            bug.id(),
            it.before.1,
            it.small.events,
            it.ratio(),
            needed + note,
            number(it.trigger_event),
            it.reported_event(),
            it.small.failure.checker,
        )
    }
}

/// Prints the totals over all injected bugs. Returns `true` if the root cause analysis was correct
/// for every bug, which means that it reported exactly the faults that are known to be needed to
/// trigger the bug.
fn summarize(rows: &[Row<'_>]) -> bool {
    let found = rows
        .iter()
        .filter_map(|row| Some((row.target.bug, row.diagnosis.as_ref()?)));
    let mut ratios: Vec<_> = found.clone().map(|(_, it)| it.ratio()).collect();
    ratios.sort_by(f64::total_cmp);
    let median = ratios.get(ratios.len() / 2).copied().unwrap_or_default();
    let [minimizing, ablating, locating] = [0, 1, 2].map(|phase| {
        let slowest = found.clone().map(|(_, it)| it.took[phase]).max();
        format!("slowest {:.1} s", slowest.unwrap_or_default().as_secs_f64())
    });
    let correct = found
        .clone()
        .filter(|(bug, it)| it.has_expected_faults(*bug));
    let distances = found.clone().filter_map(|(_, it)| it.distance());
    let near = distances.filter(|it| *it <= DISTANCE_MAX).count();
    let relative_sizes = found.filter_map(|(bug, it)| {
        let ratio = it.small.events as f64 / it.written? as f64;
        Some(format!("{} {ratio:.1}", bug.id()))
    });
    let relative_sizes = relative_sizes.collect::<Vec<_>>().join(", ");
    let (analyzed, correct, all) = (ratios.len(), correct.count(), rows.len());
    emit(format_args!(
        "{analyzed} of {all} bugs analyzed\n\
         minimization: {median:.1} times fewer events (median); {minimizing}\n\
         size relative to a scenario written directly for the bug: {relative_sizes}\n\
         needed faults: correct for {correct} bugs; {ablating}\n\
         origin: within {DISTANCE_MAX} events of where the bug triggered for {near} bugs; {locating}"
    ));
    correct == all
}

/// Compares the modules that a report names with the file that contains each bug. Fails if any
/// report is wrong, or if too few are right.
pub(super) fn check_modules(targets: &[BugTarget], seeds_max: u64, jobs: usize) -> ExitCode {
    emit(format_args!(
        "bug  verdict  {:<36}  {:<27}  phase (evidence)",
        "actual file", "named modules"
    ));
    let results = parallel_map(jobs, targets.len() as u64, |index| {
        let target = &targets[index as usize];
        let id = target.bug.id();
        let file = site(target.bug).expect("only bugs with a known site are selected");
        let detection = target.find_failure(SEARCH_SEED_STRIDE, seeds_max);
        let events_max = budget::events_in(MODULES_SHRINK_LIMIT);
        let Some(both) = detection.and_then(|it| target.attribute(&it, events_max)) else {
            emit(format_args!("{id}  no reproducible failure found"));
            return (Verdict::Unknown, 0);
        };
        let worse = both.iter().max_by_key(|it| Verdict::of(it, file));
        let worse = worse.expect("there are two attributions");
        let verdict = Verdict::of(worse, file);
        let modules: Vec<_> = worse.modules.iter().map(|it| it.name()).collect();
        emit(format_args!(
            "{id}  {:<7}  {file:<36}  {:<27}  {} ({}: {})",
            format!("{verdict:?}").to_lowercase(),
            modules.join(", "),
            worse.phase.unwrap_or("unknown"),
            worse.basis,
            worse.origin.damage.checker,
        ));
        (verdict, modules.len())
    });
    let count = |verdict| results.iter().filter(|it| it.0 == verdict).count();
    let (first, named) = (count(Verdict::First), count(Verdict::Named));
    let (right, unknown, wrong) = (
        first + named,
        count(Verdict::Unknown),
        count(Verdict::Wrong),
    );
    let modules: usize = results.iter().map(|it| it.1).sum();
    emit(format_args!(
        "{right} right ({first} named first), {unknown} unknown, {wrong} wrong; {:.1} modules per \
         answer",
        modules as f64 / (right + wrong).max(1) as f64
    ));
    exit_code(wrong == 0 && right * 100 >= results.len() * RIGHT_PERCENT_MIN)
}

/// Tests the grouping of failures by cause. Injects each bug in `targets` to collect failing runs,
/// groups those failures, and checks that each group corresponds to one bug.
pub(super) fn check_groups(
    targets: &[BugTarget],
    failures: u64,
    seeds_max: u64,
    jobs: usize,
) -> ExitCode {
    let per_bug = failures.div_ceil(targets.len() as u64);
    let start = Instant::now();
    let mut progress = ProgressTimer::start();
    let total = per_bug * targets.len() as u64;
    let show_progress = |found| {
        if progress.is_due() {
            eprintln!("collected {found} of {total} failures");
        }
    };
    let from = SEARCH_SEED_STRIDE;
    let grouping = Grouping::find(targets, per_bug, from, seeds_max, jobs, show_progress);
    emit("bug, failures   first violation in the group");
    for (index, group) in grouping.groups.iter().enumerate() {
        let bugs = grouping.bugs_of(index).into_iter();
        let bugs: Vec<_> = bugs.map(|(id, count)| format!("{id} {count}")).collect();
        let (damage, step_kind) = (&group.origin.damage, group.origin.occasion);
        emit(format_args!(
            "{:<14}  {} ({} ...) {step_kind}",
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
    exit_code(correct * 100 >= all * CORRECT_PERCENT_MIN)
}

fn describe_faults(kinds: &[&str]) -> String {
    match kinds {
        [] => "no fault".to_owned(),
        kinds => kinds.join(", "),
    }
}
