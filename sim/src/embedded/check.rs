//! Property-test driver: runs a test over many seeds, then shrinks and reports the first failure.

use std::cell::{Cell, RefCell};
use std::io::{self, Write as _};
use std::panic::resume_unwind;
use std::time::Duration;

use quorate_sim_search::output::ProgressTimer;

use super::case::Case;
use super::report::{TestFailure, command, warn_of_other_build};
use super::shrink::Shrinker;
use super::trial::{self, FailingRun};
use super::{Cluster, Options, environment};
use crate::engine::run::catch_panics;
use crate::runtime::budget;
use crate::runtime::record::{Record, record};

/// Approximate time limit for minimizing a failing run. The limit is not measured with a clock. It
/// is converted to the number of events that one CPU core simulates in this time.
const SHRINK_BUDGET: Duration = Duration::from_secs(30);
/// Maximum number of test runs while shrinking a failure. This limit is needed because
/// `SHRINK_BUDGET` is enforced by counting simulation events, which ignores the time spent in the
/// test's own code.
const SHRINK_RUNS_MAX: u64 = 2_000;
/// How long to wait for a new cluster's first leader, in virtual time. An election takes far less.
const ELECTION_DEADLINE: Duration = Duration::from_secs(60);
/// A case is reported only after this many reruns had the same trace. A single rerun would miss
/// half of the tests that depend on one coin flip.
const CONFIRMATIONS: usize = 8;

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
        return test.check(case, false);
    }
    let run = |seeds: &mut dyn Iterator<Item = u64>| {
        let mut progress = ProgressTimer::start();
        for (passed, seed) in seeds.enumerate() {
            if progress.is_due() {
                eprintln!("{name}: {passed} seeds passed");
            }
            test.check(seed.into(), true);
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
    Test { name, run: &run }.check(case, false);
}

struct Test<'t> {
    name: &'t str,
    run: &'t dyn Fn(u64),
}

impl Test<'_> {
    /// Runs a case. If the test panics, reports the failure and resumes the panic.
    fn check(&self, case: Case, shrinks: bool) {
        let Some((first, payload)) = trial::run(&case, u64::MAX, false, || (self.run)(case.seed))
        else {
            return;
        };
        if let Err(evidence) = self.report(&first, shrinks) {
            eprintln!(
                "\n{} failed, but the test is not deterministic, so no seed reproduces the failure: \
             {evidence}.\nCheck for HashMap iteration order, real clocks, random numbers, threads, \
             state that survives a run, and tokio's `select!` without `biased;`.",
                self.name
            );
        }
        resume_unwind(payload);
    }

    /// Prints and saves the report. An error is the evidence that the test is not deterministic.
    fn report(&self, first: &FailingRun, shrinks: bool) -> Result<(), &'static str> {
        let mut failure = TestFailure {
            name: Some(self.name),
            first,
            minimized: first.clone(),
            record: self.confirm(first)?,
        };
        if shrinks {
            // The test harness captures `eprintln!` until the test ends, and shrinking takes a while.
            let _ = writeln!(io::stderr(), "{} failed. {}", self.name, failure.save());
            failure.minimized = self.shrink(first);
            failure.record = self.confirm(&failure.minimized)?;
        }
        failure.print();
        Ok(())
    }

    /// Checks that a failure reproduces exactly, and records its run.
    fn confirm(&self, failing: &FailingRun) -> Result<Record, &'static str> {
        let rerun = || match self.run_quietly(&failing.case, u64::MAX) {
            None => Err("it passed when it was rerun with the same seed"),
            Some(it) if !it.failure.is_equivalent(&failing.failure) => {
                Err("it failed in another way when it was rerun with the same seed")
            }
            Some(it) if it.stats.trace_hash != failing.stats.trace_hash => {
                Err("its requests differed when it was rerun with the same seed")
            }
            Some(_) => Ok(()),
        };
        (1..CONFIRMATIONS).try_for_each(|_| rerun())?;
        let (result, mut record) = record(rerun);
        record.fail(&failing.failure.checker, &failing.failure.message);
        result.map(|()| record)
    }

    fn run_quietly(&self, case: &Case, events_max: u64) -> Option<FailingRun> {
        trial::run(case, events_max, true, || (self.run)(case.seed)).map(|(failing, _)| failing)
    }

    fn shrink(&self, failing: &FailingRun) -> FailingRun {
        let end = budget::spent().saturating_add(budget::events_in(SHRINK_BUDGET));
        let (runs, progress) = (Cell::new(0), RefCell::new(ProgressTimer::start()));
        let shrinker = Shrinker {
            run: &|case, events_max| {
                runs.set(runs.get() + 1);
                self.run_quietly(case, events_max)
            },
            is_exhausted: &|| budget::spent() >= end || runs.get() >= SHRINK_RUNS_MAX,
            // Print the smallest case so far, so that the user can stop shrinking early.
            on_progress: &|failing| {
                if progress.borrow_mut().is_due() {
                    let command = command(Some(self.name), &failing.case);
                    let _ = writeln!(io::stderr(), "Smallest failing run so far: {command}");
                }
            },
        };
        shrinker.shrink(failing.clone())
    }
}
