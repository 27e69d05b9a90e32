//! The released shrinker and cause analysis, whose types contain a fault plan.

use super::copy;
use super::options::{Case, Options};
use crate::engine::world::World;
use crate::report::debug::Session;

#[rustfmt::skip]
impl World {
    #[doc(hidden)] pub fn new(seed: u64, options: Options, verbose: bool) -> Self { Self::create(seed, options.into(), verbose) }
}

#[rustfmt::skip]
impl Session {
    #[doc(hidden)] pub fn new(case: Case) -> Self { Self::start(case.into()) }
}

#[doc(hidden)]
#[rustfmt::skip]
pub mod shrink {
    use super::{Case, Options, copy};
    use crate::compat::{each, optional, plan::Fault};
    use crate::search::shrink as internal;
    pub use crate::search::shrink::{parallel_map, parallel_map as map};
    use crate::{budget::Budget, run::Failure};
    pub use normalize as make_sayable;

    mirror! {
        #[derive(Clone, Debug)]
        Failing = internal::Failing { case: Case => Into::into, failure: Failure => Into::into, events: u64, simulated_ns: u64, }
    }

    mirror! {
        #[derive(Clone, Debug)]
        Trial = internal::Trial { events: u64, simulated_ns: u64, failure: Option<Failure> => optional, }
    }

    pub struct Shrinker<'a> {
        pub run: &'a (dyn Fn(&Case, u64) -> Trial + Sync),
        pub jobs: usize,
        pub events_max: u64,
        pub is_stopped: &'a (dyn Fn() -> bool + Sync),
        pub tell: &'a mut dyn FnMut(&Failing),
    }

    impl Shrinker<'_> {
        pub fn shrink(&mut self, found: Failing) -> Failing {
            let Self { run, jobs, events_max, is_stopped, .. } = *self;
            let mut shrinker = internal::Shrinker {
                run: &|case, events_max| run(&copy(case), events_max).into(),
                tell: &mut |failing| (self.tell)(&copy(failing)),
                jobs, events_max, is_stopped,
            };
            shrinker.shrink(found.into()).into()
        }
    }

    impl Failing {
        pub fn find(case: Case, failure: &Failure) -> Option<Self> { Self::find_within(case, failure, Budget::UNLIMITED) }
        pub fn find_within(case: Case, failure: &Failure, budget: Budget<'_>) -> Option<Self> { internal::Failing::find_within(case.into(), &copy(failure), budget).map(Into::into) }
    }

    pub fn run_case(case: &Case, events_max: u64) -> Trial { internal::run_case(&copy(case), events_max).into() }
    pub fn normalize(options: &mut Options) { options.edit(internal::normalize) }
    pub fn without_faults(plan: &[Fault], is_removed: impl Fn(usize) -> bool) -> Vec<Fault> { each(internal::without_faults(&each(plan.to_vec()), is_removed)) }
}

#[doc(hidden)]
#[rustfmt::skip]
pub mod cause {
    use super::{Case, copy, shrink::Failing};
    use crate::search::cause as internal;
    pub use crate::search::cause::{Attribution, Difference, Group, Headline, Likelihood, Necessity, Need, Origin, Share, State, fault_label, group, seconds};
    use crate::{budget::Budget, compat::optional, decisions::Edits, plan::Fault};

    mirror! {
        #[derive(Clone, Debug)]
        Nearest = internal::Nearest { case: Case => Into::into, edits: Edits, change: String, after: Option<u64>, }
    }

    mirror! {
        #[derive(Clone, Debug)]
        Cause = internal::Cause { origin: Origin, faults: Vec<Necessity>, curve: Vec<Likelihood>, nearest: Option<Nearest> => optional, difference: Option<Difference>, }
    }

    impl Cause {
        pub fn find(failing: &Failing, jobs: usize) -> Self { internal::Cause::find(&copy(failing), jobs).into() }
        pub fn find_within(failing: &Failing, origin: Origin, jobs: usize, budget: Budget<'_>) -> Self { internal::Cause::find_within(&copy(failing), origin, jobs, budget).into() }
        pub fn needed(&self) -> Vec<&'static str> { internal::Cause::needed(&copy(self)) }
        pub fn deciding(&self) -> Option<(&Likelihood, &Likelihood)> { internal::steepest_rise(&self.curve) }
    }

    impl Attribution {
        pub fn find(case: &Case) -> Option<Self> { Self::of_case(&copy(case)) }
        pub fn find_within(case: &Case, budget: Budget<'_>) -> Option<Self> { Self::of_case_within(&copy(case), budget) }
    }

    impl Origin {
        pub fn find(case: &Case) -> Option<Self> { Self::of_case(&copy(case)) }
    }

    impl Headline {
        pub fn with_cause(self, cause: &Cause, minimized: &Failing) -> Self { self.with_analysis(&copy(cause), &copy(minimized)) }
    }

    pub fn needs(failing: &Failing, jobs: usize) -> Vec<Necessity> { internal::needs(&copy(failing), jobs) }
    pub fn compare(failing: &Failing, nearest: &Nearest) -> Option<Difference> { internal::compare(&copy(failing), &copy(nearest)) }
    pub fn describe(fault: &Fault) -> String { internal::describe(&copy(fault)) }

    pub mod text {
        use super::{Cause, Failing, copy, internal};
        use crate::{record::Record, run::Failure};

        pub fn rule(failure: &Failure) -> &'static str { internal::text::rule(&copy(failure)) }
        pub fn first_look(failure: &Failure, record: &Record) -> String { internal::text::first_look(&copy(failure), record) }
        pub fn explain(cause: &Cause, minimized: &Failing, faults_before: usize) -> String { internal::text::explain(&copy(cause), &copy(minimized), faults_before) }
    }
}

#[cfg(feature = "museum")]
#[doc(hidden)]
#[rustfmt::skip]
pub mod museum {
    use super::{Case, cause::Cause, copy, shrink::Failing};
    use crate::search::museum as internal;
    pub use crate::search::museum::{BugTarget, Detection, Grouping, SEARCH_SEED_STRIDE, Search, SearchResult, Verdict, parallel_for_each, parse, site};
    pub use crate::search::museum::Detection as Catch;
    pub use crate::search::museum::BugTarget as Hunt;
    pub use crate::search::museum::SEARCH_SEED_STRIDE as TRAIL_SEEDS;
    pub use crate::search::museum::SearchResult as Trail;
    pub use crate::search::museum::parallel_for_each as each;
    pub use crate::search::museum::Grouping as Sorted;
    pub use Diagnosis as Explained;
    pub fn argument() -> String { quorate_core::museum::active_bug().map_or_else(String::new, |it| format!(" --inject-bug {}", it.id)) }

    mirror! {
        #[derive(Clone, Debug)]
        Diagnosis = internal::Diagnosis { before: (usize, u64), small: Failing => Into::into, cause: Cause => Into::into, struck: Option<u64>, written: Option<u64>, took: [std::time::Duration; 3], }
    }

    impl Diagnosis {
        pub fn ratio(&self) -> f64 { internal::Diagnosis::ratio(&copy(self)) }
        pub fn has_expected_faults(&self, bug_info: &quorate_core::museum::BugInfo) -> bool { internal::Diagnosis::has_expected_faults(&copy(self), bug_info) }
        pub fn reported_event(&self) -> u64 { self.cause.origin.event }
        pub fn distance(&self) -> Option<u64> { internal::Diagnosis::distance(&copy(self)) }
    }

    impl BugTarget {
        pub fn case(&self, seed: u64) -> Case { self.sample(seed).into() }
        pub fn diagnose(&self, detection: &Detection, events_max: u64) -> Option<Diagnosis> { self.analyze(detection, events_max).map(Into::into) }
    }
}
