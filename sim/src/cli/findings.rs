//! What a failure leaves in its folder: at once a report with what happened last, and after more runs a small scenario, a
//! test that fails, the cause, and the page.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_sim::cause::{Cause, Need, text};
use quorate_sim::page::{self, Findings, Page};
use quorate_sim::record::record;
use quorate_sim::run::Failure;
use quorate_sim::scenario::{Scenario, write};
use quorate_sim::shrink::{Failing, Shrinker, run_case};

use super::stop;
use crate::explain::explain;
use crate::subject::Subject;

/// How often progress is shown.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// The page of a failure, in its folder.
pub(super) const PAGE: &str = "page.html";

/// Where failures are kept that no folder is named for.
pub(super) fn usual_folder() -> PathBuf {
    let target = Path::new("target");
    match target.is_dir() {
        true => target.join("quorate-sim"),
        false => PathBuf::from("quorate-sim"),
    }
}

/// The folder of a failure.
pub(super) fn folder(out: &Path, subject: &Subject, seed: u64) -> PathBuf {
    out.join(format!("{}-{seed}", subject.name()))
}

/// Runs the seed again and leaves what can be said at once. The file to read.
pub(super) fn leave_first_report(
    folder: &Path,
    subject: &Subject,
    seed: u64,
) -> io::Result<PathBuf> {
    let (report, record) = record(|| subject.run(seed, false));
    let Some(failure) = &report.failure else {
        return Err(io::Error::other("the run holds when it is made again"));
    };
    fs::create_dir_all(folder)?;
    let command = subject.repro(seed);
    let file = folder.join("report.txt");
    let text = text::first_look(failure, &record);
    let schedule = explain(subject, seed);
    fs::write(&file, format!("{text}\nThe run:\n{schedule}\n{command}\n"))?;
    page::write(
        &folder.join(PAGE),
        &Page {
            title: &format!("{}, seed {seed}", subject.name()),
            command: &command,
            schedule: &schedule,
            record: &record,
            failure: Some(failure),
            findings: Findings::default(),
        },
    )?;
    Ok(file)
}

/// What a seed came to, as a case that can be made smaller. `None` if it holds.
pub(super) fn failing(subject: &Subject, seed: u64) -> Option<Failing> {
    let failure = subject.run(seed, false).failure?;
    Failing::find(subject.case(seed), &failure)
}

/// Makes it smaller until so many events have been simulated or the user wants what was found, and says on stderr how far
/// it is.
pub(super) fn shrink(failing: Failing, jobs: usize, events_max: u64) -> Failing {
    let (first, left) = (failing.events, AtomicU64::new(failing.events));
    let shown = Mutex::new(Instant::now());
    let show = || {
        let mut shown = shown.lock().unwrap_or_else(PoisonError::into_inner);
        if shown.elapsed() >= PROGRESS_EVERY {
            *shown = Instant::now();
            let left = left.load(Ordering::Relaxed);
            eprintln!("shrinking: {left} of {first} events are left; Ctrl-C takes that");
        }
    };
    let mut shrinker = Shrinker {
        run: &run_case,
        jobs,
        events_max,
        is_stopped: &|| {
            show();
            stop::is_wanted()
        },
        tell: &mut |failing| left.store(failing.events, Ordering::Relaxed),
    };
    shrinker.shrink(failing)
}

/// The name of the scenario that shows a failure.
pub(super) fn name(failing: &Failing) -> String {
    let property = failing.failure.checker.replace('.', "-");
    format!("{property}-{}", failing.case.seed)
}

/// The small case as a scenario.
pub(super) fn as_scenario(name: &str, failing: &Failing) -> String {
    let about = format!(
        "Breaks {}: {}.",
        failing.failure.checker,
        text::rule(&failing.failure),
    );
    write(name, &about, &failing.case)
}

/// A test that fails for as long as the scenario does.
pub(super) fn as_test(name: &str, scenario: &str, failure: &Failure) -> String {
    let function = name.replace('-', "_");
    let seed = scenario
        .lines()
        .find_map(|line| line.strip_prefix("seed = "));
    let seed = seed.unwrap_or("0");
    format!(
        r##"//! {checker}: {rule}.

use quorate_sim::run::run_scenario;
use quorate_sim::scenario::Scenario;

const SCENARIO: &str = r#"{scenario}"#;

#[test]
fn {function}() {{
    let scenario = Scenario::parse("{name}.toml", SCENARIO).expect("a scenario");
    let report = run_scenario(&scenario, {seed}, false);
    assert_eq!(report.failure.map(|failure| failure.to_string()), None);
}}
"##,
        checker = failure.checker,
        rule = text::rule(failure),
    )
}

/// Leaves the small scenario and its test, before the cause is looked for. The scenario's file.
pub(super) fn leave_smallest(folder: &Path, small: &Failing) -> io::Result<PathBuf> {
    fs::create_dir_all(folder)?;
    let name = name(small);
    let scenario = as_scenario(&name, small);
    let file = folder.join(format!("{name}.toml"));
    fs::write(&file, &scenario)?;
    let test = as_test(&name, &scenario, &small.failure);
    fs::write(folder.join(format!("{}.rs", name.replace('-', "_"))), test)?;
    Ok(file)
}

/// Replaces the first report by everything that is known. The scenario's file.
pub(super) fn leave_cause(
    folder: &Path,
    small: &Failing,
    cause: &Cause,
    faults_before: usize,
    original: &str,
) -> io::Result<PathBuf> {
    let file = leave_smallest(folder, small)?;
    let name = name(small);
    let scenario = as_scenario(&name, small);
    let parsed = Scenario::parse(&file.display().to_string(), &scenario);
    let parsed = parsed.map_err(|error| io::Error::other(error.to_string()))?;
    let subject = Subject::Scenario(Box::new(parsed));
    let seed = small.case.seed;
    let (report, record) = record(|| subject.run(seed, false));
    let failure = report.failure.as_ref();
    let failure = failure.ok_or_else(|| io::Error::other("the small scenario holds"))?;
    let (why, last) = (
        text::explain(cause, small, faults_before),
        text::first_look(failure, &record),
    );
    let command = subject.repro(seed);
    let report = format!(
        "{why}\n{last}\nThe smallest scenario that fails so ({}):\n\n{scenario}\nIt was made from\n{original}\n\n{command}\n",
        file.display()
    );
    fs::write(folder.join("report.txt"), report)?;
    page::write(
        &folder.join(PAGE),
        &Page {
            title: &format!("{name}, seed {seed}"),
            command: &command,
            schedule: &explain(&subject, seed),
            record: &record,
            failure: Some(failure),
            findings: findings(cause, scenario),
        },
    )?;
    Ok(file)
}

/// The cause, as the page shows it.
fn findings(cause: &Cause, scenario: String) -> Findings<'_> {
    let faults = cause.faults.iter().map(|it| page::Fault {
        name: it.fault.clone(),
        need: match it.need {
            Need::Needed => page::Need::Needed,
            Need::InThisOrder => page::Need::InThisOrder,
            Need::NotNeeded => page::Need::NotNeeded,
        },
    });
    let other = cause.nearest.as_ref().zip(cause.difference.as_ref());
    Findings {
        origin: Some(&cause.origin).filter(|it| it.is_latent),
        faults: faults.collect(),
        shrunk: Some(scenario),
        other: other.map(|(nearest, difference)| page::Other {
            change: nearest.change.clone(),
            record: &difference.passes,
            differs: Some(difference.moments()),
            first_difference: difference.sentence(),
        }),
    }
}
