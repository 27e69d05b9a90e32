//! A test over many seeds. One that fails is repeated: for its page, and to make it smaller.

use std::any::Any;
use std::cell::Cell;
use std::io::{self, Write as _};
use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use super::case::Case;
use super::report::{Report, command};
use super::shrink::{Failing, Shrinker};
use super::trial::{self, TakesTooLong};
use super::{Cluster, Options, asked};
use crate::effort;
use crate::record::{Record, record};
use crate::run::{ASSERTED, Failure, Panic, catch_panics};

/// Smaller cases are looked for with as many events as one core simulates in this time.
const SHRINKS_FOR: Duration = Duration::from_secs(30);
/// And with so many runs, since a test may take longer than its cluster.
const RUNS_MAX: u64 = 2_000;
/// A new cluster has a leader long before that.
const BEGINS_WITHIN: Duration = Duration::from_secs(60);
/// How often progress is shown.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// Runs a test with a new cluster, which has a leader, for each seed. The first seed with which it panics makes the check panic likewise, after
/// it has left a page of the run, has looked for the smallest case that fails so, and has printed the command that repeats
/// it.
///
/// ```
/// use quorate_sim::embedded;
///
/// embedded::check("a_put_is_kept", 0..5, |cluster| {
///     cluster.inject_faults(std::time::Duration::from_secs(1));
///     let client = cluster.client();
///     cluster.block_on(async move {
///         if client.put("k", "v").await.is_ok() {
///             let found = client.get("k").await;
///             assert!(found.is_err() || found.unwrap().is_some(), "it is gone");
///         }
///     });
/// });
/// ```
///
/// The name stands in the command and in the folder of the page; each check of a program should have its own. The test must
/// do the same whenever it is called with the same seed: nothing may be left from one call to the next, and neither the
/// clock nor the order of a `HashMap` may matter. What the cluster does not decide, [`Cluster::draw`] can.
///
/// `QUORATE_SEEDS=0..10000` in the environment runs other seeds than those that the test names.
pub fn check(name: &str, seeds: impl IntoIterator<Item = u64>, test: impl Fn(&mut Cluster)) {
    check_seeds(name, seeds, |seed| test(&mut begun(seed)));
}

/// A cluster that has a leader.
fn begun(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, Options::default());
    cluster.run_until(BEGINS_WITHIN, |cluster| cluster.leader().is_some());
    cluster
}

/// Like [`check`], for a test that makes its clusters itself.
pub fn check_seeds(name: &str, seeds: impl IntoIterator<Item = u64>, test: impl Fn(u64)) {
    catch_panics();
    let test = Test { name, run: &test };
    if let Some(case) = asked::case(name) {
        return test.check_case(case);
    }
    let run = |seeds: &mut dyn Iterator<Item = u64>| {
        let mut shown = Instant::now();
        for (held, seed) in seeds.enumerate() {
            if shown.elapsed() >= PROGRESS_EVERY {
                shown = Instant::now();
                eprintln!("{name}: {held} seeds passed");
            }
            if let Some((failing, payload)) = test.try_case(Case::from(seed)) {
                test.report(&failing, |failing| test.shrink(failing), payload);
            }
        }
    };
    match asked::seeds() {
        Some(mut seeds) => run(&mut seeds),
        None => run(&mut seeds.into_iter()),
    }
}

/// Runs one case of a test, as [`check`] has named it: for a test of what was wrong once.
///
/// # Panics
///
/// As the test does, and if there is no such case.
pub fn check_case(name: &str, case: &str, test: impl Fn(&mut Cluster)) {
    catch_panics();
    let run = |seed| test(&mut begun(seed));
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
            self.report(&failing, Failing::clone, payload);
        }
    }

    /// Runs a case as any test runs. Nothing if it holds.
    fn try_case(&self, case: Case) -> Option<(Failing, Payload)> {
        let (result, seen) = trial::run(&case, u64::MAX, false, || (self.run)(case.seed));
        let Panic { said, payload } = result.err()?;
        let failure = failure(said, &payload);
        let failing = Failing {
            case,
            seen,
            failure,
        };
        Some((failing, payload))
    }

    /// Runs a case without a word. `None` if it holds, or goes on for too long.
    fn fails(&self, case: &Case, events_max: u64) -> Option<Failing> {
        let (result, seen) = trial::run(case, events_max, true, || (self.run)(case.seed));
        let panic = result.err().filter(|it| !it.payload.is::<TakesTooLong>())?;
        Some(Failing {
            case: case.clone(),
            seen,
            failure: failure(panic.said, &panic.payload),
        })
    }

    fn record(&self, failing: &Failing) -> Option<(Failing, Record)> {
        let (again, mut record) = record(|| self.fails(&failing.case, u64::MAX));
        let again = again.filter(|it| it.failure.is_like(&failing.failure))?;
        record.fail(ASSERTED, &again.failure.message);
        Some((again, record))
    }

    fn shrink(&self, failing: &Failing) -> Failing {
        let end = effort::spent().saturating_add(effort::worth(SHRINKS_FOR));
        let (runs, shown) = (Cell::new(0), Cell::new(Instant::now()));
        let shrinker = Shrinker {
            run: &|case, events_max| {
                runs.set(runs.get() + 1);
                self.fails(case, events_max)
            },
            is_over: &|| effort::spent() >= end || runs.get() >= RUNS_MAX,
            // Who does not want to wait has the smallest run so far.
            tell: &|failing| {
                if shown.get().elapsed() >= PROGRESS_EVERY {
                    shown.set(Instant::now());
                    let command = command(Some(self.name), &failing.case);
                    let _ = writeln!(io::stderr(), "Smallest failing run so far: {command}");
                }
            },
        };
        shrinker.shrink(failing.clone())
    }

    /// Leaves a page at once, and a better one when a smaller case was found; then panics as the test did.
    fn report(&self, first: &Failing, smaller: impl FnOnce(&Failing) -> Failing, payload: Payload) {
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
        let report = |small, record| Report {
            name: Some(name),
            first,
            small,
            record,
        };
        match report(first, &record).leave() {
            // Tests are silent until they have ended, and that may take a while.
            Ok(page) => {
                let page = page.display();
                let seed = first.case.seed;
                let _ = writeln!(
                    io::stderr(),
                    "{name} failed with seed {seed}. HTML report: {page}"
                );
            }
            Err(error) => eprintln!("cannot write the HTML report: {error}"),
        }
        let small = smaller(first);
        match self.record(&small) {
            Some((small, record)) => {
                let report = report(&small, &record);
                eprintln!("\n{}", report.text());
                match report.leave() {
                    Ok(page) => eprintln!("HTML report: {}", page.display()),
                    Err(error) => eprintln!("cannot write the HTML report: {error}"),
                }
                eprintln!("To reproduce, run:\n{}", command(Some(name), &small.case));
            }
            None => eprintln!("To reproduce, run:\n{}", command(Some(name), &first.case)),
        }
        resume_unwind(payload);
    }
}

/// What a panic said, even if another hook listened.
fn failure(said: String, payload: &Payload) -> Failure {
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
        message: match said.is_empty() {
            true => text().unwrap_or_default(),
            false => said,
        },
    }
}
