//! What a seed is a seed of.

use quorate_sim::options::{Case, Options};
use quorate_sim::run::{SeedReport, run_at_most};
use quorate_sim::scenario::{ResolvedScenario, Scenario};

/// What is run.
#[derive(Clone, Debug)]
pub(crate) enum CaseSource {
    /// Everything is drawn from the seed.
    Random,
    /// Three members with etcd's timers and twenty operations a second, with faults: what speed is measured with.
    Standard,
    /// A file.
    Scenario(Box<Scenario>),
}

impl CaseSource {
    /// The scenario, if it is one.
    pub(crate) fn scenario(&self) -> Option<&Scenario> {
        match self {
            Self::Scenario(scenario) => Some(scenario),
            _ => None,
        }
    }

    /// Why it cannot be run here, if it cannot.
    pub(crate) fn skipped(&self) -> Option<&str> {
        self.scenario()?.skipped_in_simulation.as_deref()
    }

    /// Its name.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Random => "random",
            Self::Standard => "standard",
            Self::Scenario(scenario) => &scenario.name,
        }
    }

    /// What a command line needs to mean it, with a blank before it.
    pub(crate) fn argument(&self) -> String {
        match self {
            Self::Random => String::new(),
            Self::Standard => " --standard".to_owned(),
            Self::Scenario(scenario) => format!(" {}", scenario.file),
        }
    }

    /// What a seed makes of it.
    pub(crate) fn concrete(&self, seed: u64) -> ResolvedScenario {
        let with_options = |options| ResolvedScenario {
            options,
            absent: Vec::new(),
        };
        match self {
            Self::Random => with_options(Options::sample(seed)),
            Self::Standard => with_options(Options::sample_standard(seed)),
            Self::Scenario(scenario) => scenario.concrete(seed),
        }
    }

    /// The run of a seed of it.
    pub(crate) fn case(&self, seed: u64) -> Case {
        match self {
            Self::Scenario(scenario) => scenario.case(seed),
            _ => Case::new(seed, self.concrete(seed).options),
        }
    }

    /// Runs a seed of it.
    pub(crate) fn run(&self, seed: u64, verbose: bool) -> SeedReport {
        run_at_most(self.case(seed), verbose, u64::MAX)
    }

    /// A seed of it in words, such as "seed 3" or "seed 3 of scenario heavy-loss".
    pub(crate) fn describe(&self, seed: u64) -> String {
        match self {
            Self::Random => format!("seed {seed}"),
            Self::Standard => format!("seed {seed} of the standard configuration"),
            Self::Scenario(scenario) => format!("seed {seed} of scenario {}", scenario.name),
        }
    }

    /// The command that shows a seed again.
    pub(crate) fn repro(&self, seed: u64) -> String {
        self.command(&format!("repro {seed}"))
    }

    /// The same, for a seed of a scenario file.
    pub(crate) fn repro_file(seed: u64, file: &str) -> String {
        cargo_run(&format!("repro {seed} {}", quoted(file)))
    }

    /// The shell command that runs a subcommand on it.
    pub(crate) fn command(&self, subcommand: &str) -> String {
        match self {
            Self::Scenario(it) => cargo_run(&format!("{subcommand} {}", quoted(&it.file))),
            _ => cargo_run(&format!("{subcommand}{}", self.argument())),
        }
    }
}

/// The shell command that runs the simulator with the same features and the same injected bug.
pub(crate) fn cargo_run(arguments: &str) -> String {
    #[cfg(feature = "museum")]
    let (features, bug) = (" --features museum", quorate_sim::museum::argument());
    #[cfg(not(feature = "museum"))]
    let (features, bug) = ("", "");
    format!("cargo run --release -p quorate-sim{features} -- {arguments}{bug}")
}

/// Quotes a path for a POSIX shell, if it needs that.
fn quoted(path: &str) -> String {
    let is_plain =
        |character: char| character.is_alphanumeric() || "_-.,:=+/@%".contains(character);
    match path.chars().all(is_plain) {
        true => path.to_owned(),
        false => format!("'{}'", path.replace('\'', r"'\''")),
    }
}
