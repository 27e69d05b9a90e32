//! Property-test driver: runs a test over many seeds, then shrinks and reports the first failure.

use std::any::Any;
use std::cell::Cell;
use std::io::{self, Write as _};
use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use super::case::Case;
use super::report::{Report, command, warn_of_other_build};
use super::shrink::{FailingRun, Shrinker};
use super::trial::{self, EventLimitExceeded};
use super::{Cluster, Options, environment};
use crate::budget;
use crate::record::{Record, record};
use crate::run::{ASSERTED, Failure, Panic, catch_panics};

/// Approximate time limit for minimizing a failing run. The limit is not measured with a clock. It
/// is converted to the number of events that one CPU core simulates in this time.
const SHRINK_BUDGET: Duration = Duration::from_secs(30);
/// Maximum number of test runs while shrinking a failure. This limit is needed because
/// `SHRINK_BUDGET` is enforced by counting simulation events, which ignores the time spent in the
/// test's own code.
const SHRINK_RUNS_MAX: u64 = 2_000;
/// How long to wait for a new cluster's first leader, in virtual time. An election takes far less.
const ELECTION_DEADLINE: Duration = Duration::from_secs(60);
/// Minimum interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Runs `test` once per seed, each time on a new cluster that has already elected a leader.
///
/// If the test panics, `check` writes an HTML report, shrinks the failure to a minimal case, prints
/// the command that reproduces it, and then propagates the panic.
///
/// ```
/// use quorate_sim::embedded;
///
/// embedded::check("put_is_readable", 0..5, |cluster| {
///     cluster.inject_faults(std::time::Duration::from_secs(1));
///     let client = cluster.client();
///     cluster.block_on(async move {
///         if client.put("k", "v").await.is_ok() {
///             let found = client.get("k").await;
///             assert!(found.is_err() || found.unwrap().is_some(), "lost write");
///         }
///     });
/// });
/// ```
///
/// `name` appears in the reproduction command and in the report's directory name, so it should be
/// unique within a test binary. The test must be deterministic for a given seed: it must not keep
/// state between calls, read a real clock or depend on `HashMap` iteration order. Use
/// [`Cluster::draw`] for random test parameters.
///
/// Setting `QUORATE_SEEDS=0..10000` in the environment overrides `seeds`.
pub fn check(name: &str, seeds: impl IntoIterator<Item = u64>, test: impl Fn(&mut Cluster)) {
    check_seeds(name, seeds, |seed| test(&mut cluster_with_leader(seed)));
}

/// Creates a cluster with default options and runs it until it has elected a leader.
fn cluster_with_leader(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, Options::default());
    cluster.run_until(ELECTION_DEADLINE, |cluster| cluster.leader().is_some());
    cluster
}

/// Like [`check`], but `test` receives the seed instead of a running cluster, and must create its
/// own clusters.
pub fn check_seeds(name: &str, seeds: impl IntoIterator<Item = u64>, test: impl Fn(u64)) {
    catch_panics();
    let test = Test { name, run: &test };
    if let Some(case) = environment::case(name) {
        warn_of_other_build();
        return test.check_case(case);
    }
    let run = |seeds: &mut dyn Iterator<Item = u64>| {
        let mut last_progress = Instant::now();
        for (passed, seed) in seeds.enumerate() {
            if last_progress.elapsed() >= PROGRESS_INTERVAL {
                last_progress = Instant::now();
                eprintln!("{name}: {passed} seeds passed");
            }
            if let Some((failing, payload)) = test.try_case(Case::from(seed)) {
                test.report(&failing, |failing| test.shrink(failing), payload);
            }
        }
    };
    match environment::seeds() {
        Some(mut seeds) => run(&mut seeds),
        None => run(&mut seeds.into_iter()),
    }
}

/// Runs `test` once, with the seed and settings in `case`. `case` is the string that [`check`]
/// prints for a failure, so this function turns that failure into a regression test.
///
/// # Panics
/// Panics if the test panics or if `case` cannot be parsed.
pub fn check_case(name: &str, case: &str, test: impl Fn(&mut Cluster)) {
    catch_panics();
    let run = |seed| test(&mut cluster_with_leader(seed));
    let case = case.parse();
    let case = case.unwrap_or_else(|error| panic!("invalid case for {name}: {error}"));
    Test { name, run: &run }.check_case(case);
}

type Payload = Box<dyn Any + Send>;

struct Test<'t> {
    name: &'t str,
    run: &'t dyn Fn(u64),
}

impl Test<'_> {
    fn check_case(&self, case: Case) {
        if let Some((failing, payload)) = self.try_case(case) {
            self.report(&failing, FailingRun::clone, payload);
        }
    }

    /// Runs a case with normal panic output and no event limit. Returns `None` if the test passes.
    fn try_case(&self, case: Case) -> Option<(FailingRun, Payload)> {
        let (result, stats) = trial::run(&case, u64::MAX, false, || (self.run)(case.seed));
        let Panic { message, payload } = result.err()?;
        let failure = failure(message, &payload);
        let failing = FailingRun {
            case,
            stats,
            failure,
        };
        Some((failing, payload))
    }

    /// Runs a case with panic output suppressed. Returns `None` if the test passes, or if the run
    /// is aborted because it exceeds `events_max` simulation events.
    fn run_quietly(&self, case: &Case, events_max: u64) -> Option<FailingRun> {
        let (result, stats) = trial::run(case, events_max, true, || (self.run)(case.seed));
        let panic = result
            .err()
            .filter(|it| !it.payload.is::<EventLimitExceeded>())?;
        Some(FailingRun {
            case: case.clone(),
            stats,
            failure: failure(panic.message, &panic.payload),
        })
    }

    fn record(&self, failing: &FailingRun) -> Option<(FailingRun, Record)> {
        let (rerun, mut record) = record(|| self.run_quietly(&failing.case, u64::MAX));
        let rerun = rerun.filter(|it| it.failure.is_equivalent(&failing.failure))?;
        record.fail(ASSERTED, &rerun.failure.message);
        Some((rerun, record))
    }

    fn shrink(&self, failing: &FailingRun) -> FailingRun {
        let end = budget::spent().saturating_add(budget::events_in(SHRINK_BUDGET));
        let (runs, last_progress) = (Cell::new(0), Cell::new(Instant::now()));
        let shrinker = Shrinker {
            run: &|case, events_max| {
                runs.set(runs.get() + 1);
                self.run_quietly(case, events_max)
            },
            is_exhausted: &|| budget::spent() >= end || runs.get() >= SHRINK_RUNS_MAX,
            // Print the smallest case so far, so that the user can stop shrinking early.
            on_progress: &|failing| {
                if last_progress.get().elapsed() >= PROGRESS_INTERVAL {
                    last_progress.set(Instant::now());
                    let command = command(Some(self.name), &failing.case);
                    let _ = writeln!(io::stderr(), "Smallest failing run so far: {command}");
                }
            },
        };
        shrinker.shrink(failing.clone())
    }

    /// Reports a failed test. First writes an HTML report of the original failing run, `first`.
    /// Then calls `minimize` and overwrites the report with one for the minimized run. Finally,
    /// resumes the test's panic.
    fn report(
        &self,
        first: &FailingRun,
        minimize: impl FnOnce(&FailingRun) -> FailingRun,
        payload: Payload,
    ) {
        let name = self.name;
        let Some((_, record)) = self.record(first) else {
            eprintln!(
                "{name} failed with seed {}, but did not fail the same way on a second run, so the test is \
                 not deterministic. Check for HashMap iteration order, real clocks, threads, or state that \
                 survives from one run to the next.",
                first.case.seed
            );
            resume_unwind(payload);
        };
        let report = |minimized, record| Report {
            name: Some(name),
            first,
            minimized,
            record,
        };
        match report(first, &record).write_files() {
            // Write to stderr directly: the test harness captures `eprintln!` until the test ends,
            // and shrinking can take a while.
            Ok(path) => {
                let path = path.display();
                let seed = first.case.seed;
                let _ = writeln!(
                    io::stderr(),
                    "{name} failed with seed {seed}. HTML report: {path}"
                );
            }
            Err(error) => eprintln!("cannot write the HTML report: {error}"),
        }
        let minimized = minimize(first);
        match self.record(&minimized) {
            Some((minimized, record)) => {
                let report = report(&minimized, &record);
                eprintln!("\n{}", report.text());
                match report.write_files() {
                    Ok(path) => eprintln!("HTML report: {}", path.display()),
                    Err(error) => eprintln!("cannot write the HTML report: {error}"),
                }
                eprintln!(
                    "To reproduce, run:\n{}",
                    command(Some(name), &minimized.case)
                );
            }
            None => eprintln!("To reproduce, run:\n{}", command(Some(name), &first.case)),
        }
        resume_unwind(payload);
    }
}

/// Builds a `Failure` from `message`, which the simulator's panic hook captured. If another hook
/// has replaced ours, `message` is empty and the text of the panic payload is used instead.
fn failure(message: String, payload: &Payload) -> Failure {
    let text = || {
        let owned = payload.downcast_ref::<String>().cloned();
        owned.or_else(|| {
            payload
                .downcast_ref::<&str>()
                .map(|text| (*text).to_owned())
        })
    };
    Failure {
        checker: ASSERTED.to_owned(),
        message: match message.is_empty() {
            true => text().unwrap_or_default(),
            false => message,
        },
    }
}
