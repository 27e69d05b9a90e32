//! Runs one seed on a new simulated cluster and reports the result. A panic is caught and reported
//! as a failure of that seed.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use quorate_sim_search::output::printable;

use crate::case::options::{Case, Options};
use crate::engine::check::outcome::Diagnosis;
use crate::engine::check::source_hints::Hint;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{Facts, Property, Violation};
use crate::engine::world::{Feedback, World};
use crate::runtime::budget;
use crate::runtime::decisions;
use crate::runtime::record;
use crate::runtime::trace::TraceHash;
use crate::scenario::Scenario;
use crate::scenario::availability::Availability;
use crate::scenario::bounds::{self, AllBounds};

/// The maximum number of words of a failure's message that [`Failure::signature`] keeps. The
/// signature is used to recognize the same failure in another run.
const SIGNATURE_WORDS: usize = 5;
/// The value of [`Failure::checker`] for a panic.
pub const PANICKED: &str = "panic";
/// The value of [`Failure::checker`] for a failed assertion in an application's test that runs
/// against a simulated cluster.
pub const ASSERTED: &str = "assertion";

thread_local! {
    /// Receives the message of a panic on this thread. `None` while no panic is being captured.
    static PANIC: RefCell<Option<PanicCapture>> = const { RefCell::new(None) };
}

#[derive(Default)]
struct PanicCapture {
    text: String,
    /// Whether to keep the panic message off stderr. If set, the panic hook that [`catch_panics`]
    /// installs does not call the previous hook, which would print the message.
    is_quiet: bool,
}

/// A caught panic.
pub(crate) struct Panic {
    /// A line with the source location, followed by the panic message.
    pub(crate) message: String,
    /// The payload returned by `catch_unwind`.
    pub(crate) payload: Box<dyn Any + Send>,
}

/// The result of running one seed.
#[derive(Clone, Debug, Default)]
pub struct SeedReport {
    /// The seed of the run.
    pub seed: u64,
    /// The hash of all events in the run, or `None` if the run panicked.
    pub hash: Option<TraceHash>,
    /// The number of simulated events.
    pub events: u64,
    /// The simulated duration of the run, in nanoseconds.
    pub simulated_ns: u64,
    /// The number of times that each property was checked.
    pub facts: Facts,
    /// Counters of injected faults and other notable events, by name.
    pub counts: BTreeMap<&'static str, u64>,
    /// The failure, or `None` if the run passed.
    pub failure: Option<Failure>,
    /// The plan indexes of the faults that took effect.
    pub injected: Vec<usize>,
    /// The availability that the clients saw.
    pub availability: Availability,
    /// The number of operations that each group of the closed-loop workload started.
    pub operations: Vec<u64>,
}

impl SeedReport {
    /// Fails a run that has violated no property, if it misses one of `bounds`.
    pub(crate) fn check_bounds(&mut self, bounds: &AllBounds) {
        if self.failure.is_none()
            && let Some(miss) = bounds.check(&self.availability)
        {
            record::add(|record| {
                record.fail(miss.bound, &miss.evidence);
                record.focus = miss.focus;
            });
            self.failure = Some(Failure::new(miss.bound, miss.evidence));
        }
    }
}

/// Returns the first bound of `scenario` that clients have missed outside the simulator.
pub fn missed_bound(scenario: &Scenario, seen: &Availability) -> Option<Failure> {
    let miss = scenario.bounds.check(seen)?;
    Some(Failure::new(miss.bound, miss.evidence))
}

/// The reason why a seed failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The ID of the violated property. If the run failed in another way, this is [`PANICKED`],
    /// [`ASSERTED`] or the name of a scenario's bound.
    pub checker: String,
    /// A description of the observed violation.
    pub message: String,
    /// The checker's diagnosis, or `None` if no checker of this workspace reported the failure.
    pub diagnosis: Option<Diagnosis>,
}

impl Failure {
    /// Creates a failure that has no diagnosis.
    pub fn new(checker: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            checker: checker.into(),
            message: message.into(),
            diagnosis: None,
        }
    }

    /// Returns the violated property, or `None` for a panic or a failed assertion.
    pub fn property(&self) -> Option<&'static Property> {
        Property::find(&self.checker)
    }

    /// Returns the usual name of the anomaly, such as "Stale read".
    pub fn anomaly(&self) -> &str {
        self.known_anomaly().unwrap_or(&self.checker)
    }

    /// Like [`Self::anomaly`], but returns `None` for a checker that the simulator does not know.
    pub(crate) fn known_anomaly(&self) -> Option<&'static str> {
        match &*self.checker {
            PANICKED if self.is_simulator_panic() => Some("Simulator panic"),
            PANICKED => Some("Panic"),
            bound if self.is_missed_bound() => bounds::anomaly(bound),
            ASSERTED => Some("Failed assertion"),
            _ => self
                .symptom()
                .and_then(Symptom::anomaly)
                .or(self.property().map(Property::anomaly)),
        }
    }

    /// Returns whether the run violated no property, but missed a bound in its scenario's
    /// `[expect]`. Minimizing such a run would change the very settings that the bound tests.
    pub fn is_missed_bound(&self) -> bool {
        bounds::anomaly(&self.checker).is_some()
    }

    /// Returns whether this is a panic in the code of one of the simulator's tiers.
    pub(crate) fn is_simulator_panic(&self) -> bool {
        // The directory is an absolute path if this crate is another project's dependency.
        let directory = file!().trim_end_matches("src/engine/run.rs");
        self.checker == PANICKED && self.signature().starts_with(directory)
    }

    pub(crate) fn symptom(&self) -> Option<Symptom> {
        self.diagnosis.map(|it| it.symptom)
    }

    /// Returns the code that can cause the failure if all stored state is correct.
    pub(crate) fn hint(&self) -> Option<Hint> {
        self.diagnosis?.hint
    }

    /// Returns a signature that identifies the failure across runs: the first words of the message,
    /// without member names and numbers. For a panic or a failed assertion, the signature is the
    /// source location.
    pub fn signature(&self) -> String {
        if [PANICKED, ASSERTED].contains(&&*self.checker) {
            // The message looks like `panicked at core/src/machine/node/mod.rs:1:2: text`.
            let mut words = self.message.split_whitespace();
            let location = words.find(|word| word.contains(".rs:"));
            return location.unwrap_or_default().to_owned();
        }
        // Drop all bracketed text, which quotes data specific to the run.
        let mut depth = 0_usize;
        let mut unbracketed = String::new();
        for character in self.message.chars() {
            match character {
                '{' | '[' | '(' => depth += 1,
                '}' | ']' | ')' => depth = depth.saturating_sub(1),
                _ if depth == 0 => unbracketed.push(character),
                _ => {}
            }
        }
        let is_word = |word: &&str| {
            let word = word.trim_end_matches([',', ':', ';', '.']);
            !word.is_empty() && word.bytes().all(|it| matches!(it, b'a'..=b'z' | b'-'))
        };
        let words = unbracketed.split_whitespace().filter(is_word);
        words.take(SIGNATURE_WORDS).collect::<Vec<_>>().join(" ")
    }

    /// Returns whether `self` and `other` violate the same property and have the same
    /// [`signature`](Self::signature).
    pub fn is_equivalent(&self, other: &Self) -> bool {
        self.checker == other.checker && self.signature() == other.signature()
    }
}

impl From<Violation> for Failure {
    fn from(violation: Violation) -> Self {
        Self {
            diagnosis: Some(violation.diagnosis),
            ..Self::new(violation.property(), violation.detail)
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.checker, self.message)
    }
}

/// Installs a panic hook that captures panics during a run, so that they appear in the seed's
/// report instead of on stderr. Call this before running the first seed.
pub fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let is_quiet = PANIC.with_borrow_mut(|capture| {
                capture.as_mut().is_some_and(|capture| {
                    capture.text = info.to_string();
                    capture.is_quiet
                })
            });
            if !is_quiet {
                previous_hook(info);
            }
        }));
    });
}

/// Calls `run`, and returns any panic as an error. If `is_quiet` is set, the panic message is not
/// printed. That requires the panic hook that [`catch_panics`] installs.
pub(crate) fn with_panic_capture<T>(is_quiet: bool, run: impl FnOnce() -> T) -> Result<T, Panic> {
    start_panic_capture(is_quiet);
    let result = panic::catch_unwind(AssertUnwindSafe(run));
    let message = take_panic_message();
    result.map_err(|payload| Panic { message, payload })
}

/// Starts capturing the message of any panic on this thread. If `is_quiet` is set, the message is
/// not printed to stderr.
pub(crate) fn start_panic_capture(is_quiet: bool) {
    let text = String::new();
    PANIC.set(Some(PanicCapture { text, is_quiet }));
}

/// Stops capturing and returns the panic message, which is empty if there was no panic.
pub(crate) fn take_panic_message() -> String {
    PANIC.take().unwrap_or_default().text
}

/// Runs the random test case of `seed`. With `verbose`, prints the trace.
pub fn run_seed(seed: u64, verbose: bool) -> SeedReport {
    run_at_most(Case::sample(seed), verbose, u64::MAX)
}

/// Runs one seed of `scenario`. With `verbose`, prints the trace.
pub fn run_scenario(scenario: &Scenario, seed: u64, verbose: bool) -> SeedReport {
    let mut report = run_at_most(scenario.sample(seed), verbose, u64::MAX);
    report.check_bounds(&scenario.bounds);
    report
}

/// Runs `seed` with the given options. With `verbose`, prints the trace.
pub fn run_options(seed: u64, options: Options, verbose: bool) -> SeedReport {
    run_at_most(Case::new(seed, options), verbose, u64::MAX)
}

/// Runs `case` for at most `events_max` events. A run that reaches the limit without a violation
/// counts as passed.
pub fn run_at_most(case: Case, verbose: bool, events_max: u64) -> SeedReport {
    run_observed(case, verbose, events_max, &mut None)
}

/// Like [`run_at_most`], and adds the features that the run reaches to `feedback`.
pub(crate) fn run_observed(
    case: Case,
    verbose: bool,
    events_max: u64,
    feedback: &mut Option<Feedback>,
) -> SeedReport {
    let seed = case.seed;
    let mut world = None;
    let run = || {
        let mut new = World::new(seed, case.options, verbose).with_policies(case.policies);
        new.feedback = feedback.take();
        world.insert(new).run_until(events_max)
    };
    let failure = decisions::with_random_sources(case.chance, || failure_of(run));
    let has_panicked = failure.as_ref().is_some_and(|it| it.checker == PANICKED);
    if let Some(failure) = &failure {
        record::add(|record| record.fail(&failure.checker, &failure.message));
    }
    let mut report = SeedReport {
        seed,
        failure,
        ..SeedReport::default()
    };
    if let Some(mut world) = world {
        *feedback = world.feedback.take();
        report.injected = world.injected_faults();
        report.availability = world.availability();
        if world.cx.setup.options.is_measured() {
            record::add(|record| record.timelines = report.availability.timelines());
        }
        report.operations = world.operations();
        let outcome = world.finish();
        report.hash = (!has_panicked).then_some(outcome.hash);
        report.events = outcome.events;
        report.simulated_ns = outcome.simulated_ns;
        report.facts = outcome.facts;
        report.counts = outcome.counts;
    }
    budget::on_run(report.events);
    report
}

/// Calls `run` and converts a property violation or a panic into a [`Failure`].
pub(crate) fn failure_of(run: impl FnOnce() -> Option<Violation>) -> Option<Failure> {
    let mut failure = match with_panic_capture(true, run) {
        Ok(violation) => violation?.into(),
        Err(panic) => Failure::new(PANICKED, panic.message.replace('\n', " ")),
    };
    let lines = Vec::from_iter(failure.message.lines().map(printable));
    failure.message = truncate_message(&lines.join("\n"));
    Some(failure)
}

/// Truncates a failure's message to about one screen.
fn truncate_message(text: &str) -> String {
    const CHARACTERS_MAX: usize = 1500;
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{} ...", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diagnose(violation: Violation) -> (String, Option<&'static str>) {
        let failure = failure_of(|| Some(violation)).unwrap();
        (
            failure.anomaly().to_owned(),
            failure.hint().map(|it| it.phase),
        )
    }

    #[test]
    fn neither_wording_nor_context_changes_the_headline_or_the_hint() {
        let expected = ("Stale read".to_owned(), Some("read index"));
        for message in [
            "a read was served from old data",
            "a read saw uncommitted data",
            "",
        ] {
            let violation = Violation::new(Symptom::StaleRead, message);
            assert_eq!(diagnose(violation.clone()), expected);
            let extended = violation
                .with_summary("in short")
                .with_context("in a drill");
            assert_eq!(diagnose(extended), expected);
        }
    }

    #[test]
    fn data_loss_is_claimed_only_if_the_checker_found_it() {
        let violation = Violation::new("durable.recovered", "m1 lost a synced log entry");
        assert_eq!(
            diagnose(violation),
            ("Wrong recovery from disk".to_owned(), None)
        );
    }
}
