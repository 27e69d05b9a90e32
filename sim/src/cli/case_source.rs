//! Turns a seed into a test case, by using a random configuration, the fixed benchmark
//! configuration or a scenario file. Also formats the commands that reproduce a run.

use std::env;

use quorate_sim::case::options::{Branch, Case, Options, Suite};
use quorate_sim::engine::run::{Failure, SeedReport, run_at_most, run_scenario};
use quorate_sim::scenario::Scenario;
use quorate_sim_search::output::shell_quote;

/// The generator that turns a seed into a test case.
#[derive(Clone, Debug)]
pub(crate) enum CaseSource {
    /// The seed determines the cluster, workload and faults.
    Suite(Suite),
    /// The configuration for benchmarking the simulator: three members, etcd's default timeouts, 20
    /// operations per second, and random faults.
    Standard,
    /// A scenario file. The seed chooses the values that the file leaves unspecified or gives as
    /// ranges.
    Scenario(Box<Scenario>),
    /// Another source, with the branches that a guided search has added.
    Branched(Box<Self>, Vec<Branch>),
}

impl CaseSource {
    pub(crate) fn with_branches(&self, branches: &[Branch]) -> Self {
        match branches {
            [] => self.clone(),
            _ => Self::Branched(Box::new(self.clone()), branches.to_vec()),
        }
    }

    /// Returns the value of `--branch` that selects this source, if it needs one.
    pub(crate) fn branches(&self) -> Option<String> {
        let Self::Branched(_, branches) = self else {
            return None;
        };
        Some(Vec::from_iter(branches.iter().map(Branch::to_string)).join(","))
    }

    /// Returns this source without its branches.
    pub(crate) fn plain(&self) -> &Self {
        match self {
            Self::Branched(plain, _) => plain,
            _ => self,
        }
    }

    pub(crate) fn scenario(&self) -> Option<&Scenario> {
        match self.plain() {
            Self::Scenario(scenario) => Some(scenario),
            _ => None,
        }
    }

    /// Returns the reason why `quorate-sim` cannot simulate this scenario, if the scenario file
    /// gives one.
    pub(crate) fn skipped(&self) -> Option<&str> {
        self.scenario()?.skipped_in_simulation.as_deref()
    }

    /// Returns the name of the suite or scenario, or `standard`.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Suite(suite) => suite.name(),
            Self::Standard => "standard",
            Self::Scenario(scenario) => &scenario.name,
            Self::Branched(plain, _) => plain.name(),
        }
    }

    /// Returns the command-line argument that selects this source, with a leading space. Empty for
    /// random runs.
    pub(crate) fn argument(&self) -> String {
        match self {
            Self::Suite(Suite::Random) => String::new(),
            Self::Suite(suite) => format!(" --suite={}", suite.name()),
            Self::Standard => " --standard".to_owned(),
            Self::Scenario(scenario) => format!(" {}", scenario.file),
            Self::Branched(plain, _) => plain.argument(),
        }
    }

    /// Returns the test case for `seed`.
    pub(crate) fn case(&self, seed: u64) -> Case {
        match self {
            Self::Scenario(scenario) => scenario.sample(seed),
            Self::Suite(suite) => suite.sample(seed),
            Self::Standard => Case::new(seed, Options::sample_standard(seed)),
            Self::Branched(plain, branches) => plain.case(seed).with_branches(branches),
        }
    }

    /// Runs `seed` to completion. With `verbose`, prints the trace.
    pub(crate) fn run(&self, seed: u64, verbose: bool) -> SeedReport {
        match self {
            Self::Scenario(scenario) => run_scenario(scenario, seed, verbose),
            _ => run_at_most(self.case(seed), verbose, u64::MAX),
        }
    }

    /// Prints a scenario's warnings on stderr.
    pub(crate) fn warn(&self, seeds: impl Iterator<Item = u64>, checks_bounds: bool) {
        let checks_bounds = checks_bounds && self.branches().is_none();
        let warnings = self.scenario().map(|it| it.warnings(seeds, checks_bounds));
        warnings.iter().flatten().for_each(|it| eprintln!("{it}"));
    }

    /// Returns the text of a report's "Suite" line.
    pub(crate) fn suite(&self) -> String {
        match self.plain() {
            Self::Scenario(scenario) => format!("scenario {}", scenario.name),
            _ => self.name().to_owned(),
        }
    }

    /// Returns a description such as "seed 3 of scenario heavy-loss".
    pub(crate) fn describe(&self, seed: u64) -> String {
        match self {
            Self::Suite(suite) => format!("seed {seed} of the {} suite", suite.name()),
            Self::Standard => format!("seed {seed} of the standard configuration"),
            Self::Scenario(scenario) => format!("seed {seed} of scenario {}", scenario.name),
            Self::Branched(plain, _) => format!("a branch of {}", plain.describe(seed)),
        }
    }

    /// Returns the shell command that reproduces `seed`.
    pub(crate) fn repro(&self, seed: u64) -> String {
        self.command(&format!("repro {seed}"))
    }

    /// Returns the command that shows how `seed` has failed. The trace of a run that has only missed
    /// a bound is too long to read, so that run goes to the debugger.
    pub(crate) fn repro_of(&self, seed: u64, failure: &Failure) -> String {
        match failure.is_missed_bound() {
            true => self.command(&format!("debug {seed}")),
            false => self.repro(seed),
        }
    }

    /// Returns the shell command that reproduces `seed` of the scenario in `file`.
    pub(crate) fn repro_file(seed: u64, file: &str) -> String {
        simulator_command(&format!("repro {seed} {}", shell_quote(file)))
    }

    /// Returns the shell command that runs `subcommand` on this scenario or configuration.
    pub(crate) fn command(&self, subcommand: &str) -> String {
        if let Some(branches) = self.branches() {
            return self
                .plain()
                .command(&format!("{subcommand} --branch {branches}"));
        }
        match self {
            Self::Scenario(it) => {
                simulator_command(&format!("{subcommand} {}", shell_quote(&it.file)))
            }
            _ => simulator_command(&format!("{subcommand}{}", self.argument())),
        }
    }
}

/// Returns the shell command that runs the simulator with `arguments`. It starts the simulator as
/// the current process was started, with the same Cargo features and injected bug.
pub(crate) fn simulator_command(arguments: &str) -> String {
    let program = match env::var("CARGO_PKG_NAME").as_deref() {
        // Cargo sets this variable for the binaries that it runs.
        Ok(env!("CARGO_PKG_NAME")) => {
            let features = cfg!(feature = "museum").then_some(" --features museum");
            format!(
                "cargo run --release -p quorate-sim{} --",
                features.unwrap_or_default()
            )
        }
        _ => {
            let path = env::args_os()
                .next()
                .unwrap_or_else(|| "quorate-sim".into());
            shell_quote(&path.to_string_lossy())
        }
    };
    let (bug, build) = (bug_argument(), quorate_sim::runtime::version::current());
    format!("{program} {arguments}{bug} --found-with {build}")
}

/// Returns the `--inject-bug` argument for the currently injected bug, with a leading space. Empty
/// if no bug is injected.
pub(crate) fn bug_argument() -> String {
    #[cfg(feature = "museum")]
    return super::bugs::bug_arguments();
    #[cfg(not(feature = "museum"))]
    String::new()
}
