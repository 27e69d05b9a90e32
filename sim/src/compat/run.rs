//! Runs one seed on a new simulated cluster and reports the result. A panic is caught and reported
//! as a failure of that seed.

use std::collections::BTreeMap;
use std::fmt;

use super::options::{Case, Options};
use super::phrases::symptom_of;
use super::{copy, optional};
use crate::check::outcome::DiagnosedViolation;
use crate::check::{Facts, Property};
use crate::engine::run;
pub use crate::engine::run::{ASSERTED, PANICKED, catch_panics};
use crate::runtime::trace::TraceHash;
use crate::scenario::Scenario;

mirror! {
    /// The result of running one seed.
    #[derive(Clone, Debug)]
    SeedReport = run::SeedReport {
        /// The seed of the run.
        seed: u64,
        /// The hash of all events in the run, or `None` if the run panicked.
        hash: Option<TraceHash>,
        /// The number of simulated events.
        events: u64,
        /// The simulated duration of the run, in nanoseconds.
        simulated_ns: u64,
        /// The number of times that each property was checked.
        facts: Facts,
        /// Counters of injected faults and other notable events, by name.
        counts: BTreeMap<&'static str, u64>,
        /// The failure, or `None` if the run passed.
        failure: Option<Failure> => optional,
    } ..Default::default()
}

/// The reason why a seed failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The ID of the violated property. If the run failed in another way, this is [`PANICKED`] or
    /// [`ASSERTED`].
    pub checker: String,
    /// A description of the observed violation.
    pub message: String,
}

mirror!(run::Failure => Failure: checker, message);

impl From<Failure> for run::Failure {
    fn from(it: Failure) -> Self {
        match it
            .property()
            .map(|property| symptom_of(property, &it.message))
        {
            Some(symptom) => DiagnosedViolation::new(symptom, it.message).into(),
            None => Self::new(it.checker, it.message),
        }
    }
}

#[rustfmt::skip]
impl Failure {
    /// Returns the violated property, or `None` for a panic or a failed assertion.
    pub fn property(&self) -> Option<&'static Property> { Property::find(&self.checker) }
    /// Returns the usual name of the anomaly, such as "Stale read".
    pub fn anomaly(&self) -> &str { run::Failure::known_anomaly(&copy(self)).unwrap_or(&self.checker) }
    /// Returns a signature that identifies the failure across runs: the first words of the message,
    /// or the source location of a panic or a failed assertion.
    pub fn signature(&self) -> String { run::Failure::signature(&copy(self)) }
    /// Returns whether both failures violate the same property and have the same signature.
    pub fn is_equivalent(&self, other: &Self) -> bool { run::Failure::is_equivalent(&copy(self), &copy(other)) }
    #[doc(hidden)] pub fn is_like(&self, other: &Self) -> bool { self.is_equivalent(other) }
    #[doc(hidden)] pub fn way(&self) -> String { self.signature() }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.checker, self.message)
    }
}

/// Runs the random test case of `seed`. With `verbose`, prints the trace.
pub fn run_seed(seed: u64, verbose: bool) -> SeedReport {
    run::run_seed(seed, verbose).into()
}

/// Runs one seed of `scenario`. With `verbose`, prints the trace.
pub fn run_scenario(scenario: &Scenario, seed: u64, verbose: bool) -> SeedReport {
    run::run_scenario(scenario, seed, verbose).into()
}

/// Runs `seed` with the given options. With `verbose`, prints the trace.
pub fn run_options(seed: u64, options: Options, verbose: bool) -> SeedReport {
    run::run_options(seed, options.into(), verbose).into()
}

/// Runs `case` for at most `events_max` events. A run that reaches the limit without a violation
/// counts as passed.
pub fn run_at_most(case: Case, verbose: bool, events_max: u64) -> SeedReport {
    run::run_at_most(case.into(), verbose, events_max).into()
}
