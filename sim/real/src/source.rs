//! The source of a run's cluster, workload and faults: a scenario file, or the seed alone.

use quorate_sim::case::options::Case;
use quorate_sim::scenario::{self, Scenario};
use quorate_sim_real::world::{SupportedScenario, resolve_case, resolve_scenario};

/// The argument of the `one` subcommand that selects [`Source::Random`] instead of a file.
const NO_FILE: &str = "-";

#[derive(Clone, Debug)]
pub(crate) enum Source {
    /// The case that the simulator samples for the seed.
    Random,
    Scenario(Box<Scenario>),
}

impl Source {
    /// Loads the scenarios at `paths`. Without paths, returns [`Self::Random`].
    pub(crate) fn find_all(paths: &[String]) -> Result<Vec<Self>, String> {
        if paths.is_empty() {
            return Ok(vec![Self::Random]);
        }
        let mut sources = Vec::new();
        for path in paths {
            let scenarios = scenario::find(path).map_err(|error| error.to_string())?;
            sources.extend(scenarios.into_iter().map(Box::new).map(Self::Scenario));
        }
        Ok(sources)
    }

    /// The inverse of [`Self::file`].
    pub(crate) fn from_file(file: &str) -> Result<Self, String> {
        if file == NO_FILE {
            return Ok(Self::Random);
        }
        let found = <[Self; 1]>::try_from(Self::find_all(&[file.to_owned()])?);
        let [source] = found.map_err(|_| format!("{file}: expected one scenario"))?;
        Ok(source)
    }

    pub(crate) fn scenario(&self) -> Option<&Scenario> {
        match self {
            Self::Random => None,
            Self::Scenario(scenario) => Some(scenario),
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.scenario().map_or("random", |it| &it.name)
    }

    /// Returns the argument that selects this source in the `one` subcommand.
    pub(crate) fn file(&self) -> &str {
        self.scenario().map_or(NO_FILE, |it| &it.file)
    }

    /// Returns the argument that selects this source in `quorate-sim`, with a leading space. Empty
    /// for random runs.
    pub(crate) fn argument(&self) -> String {
        self.scenario()
            .map_or_else(String::new, |it| format!(" {}", it.file))
    }

    /// Returns the case that the simulator runs for `seed`.
    pub(crate) fn case(&self, seed: u64) -> Case {
        match self {
            Self::Random => Case::sample(seed),
            Self::Scenario(scenario) => scenario.sample(seed),
        }
    }

    /// Returns the run for `seed` on real processes. A scenario tests something specific, so it
    /// must be supported entirely. A random run omits the parts that are not.
    pub(crate) fn resolve(&self, seed: u64) -> Result<SupportedScenario, String> {
        match self {
            Self::Random => resolve_case(&self.case(seed)),
            Self::Scenario(scenario) => resolve_scenario(scenario, seed),
        }
    }
}
