//! The released functions that turn a scenario into options, and back.

use super::copy;
use super::options::{Case, Options};
use crate::scenario::Scenario;

/// A scenario with all of its random choices resolved for one seed.
#[derive(Clone, Debug)]
pub struct ResolvedScenario {
    /// The options of the run.
    pub options: Options,
    /// The IDs of the faults that the scenario defines, but that are not injected with this seed. A
    /// fault with a probability `p` can be left out at random. A fault that refers to a left-out
    /// fault is left out too.
    pub absent: Vec<String>,
}

impl Scenario {
    /// Returns the complete inputs of the run for `seed`.
    pub fn case(&self, seed: u64) -> Case {
        self.sample(seed).into()
    }

    /// Returns whether the run for `seed` has a fault or setting that only this crate supports.
    pub fn needs_engine(&self, seed: u64) -> bool {
        self.options(seed).plan.iter().any(|it| it.needs_engine())
    }

    /// Returns the run options for `seed`.
    pub fn options(&self, seed: u64) -> Options {
        self.case(seed).options
    }

    /// Resolves the scenario's random choices for `seed`.
    pub fn concrete(&self, seed: u64) -> ResolvedScenario {
        let (options, absent) = (self.options(seed), self.absent_faults(seed));
        ResolvedScenario { options, absent }
    }
}

/// Returns the text of a scenario that reproduces `case`. `about` becomes its opening comment.
pub fn write(name: &str, about: &str, case: &Case) -> String {
    crate::scenario::write::write(name, about, &copy(case))
}
