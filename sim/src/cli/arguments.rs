//! Command-line arguments and parsers shared by several subcommands.

use std::ops::Range;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use quorate_sim::case::options::{Branch, Suite};
use quorate_sim::scenario::coverage::FaultCoverage;
use quorate_sim::scenario::{self, Scenario, ScenarioError};
pub(crate) use quorate_sim_search::{parse_duration, parse_seeds};

use super::case_source::CaseSource;
use super::help::MAINTAINERS;

/// The default seeds of the random suite.
const DEFAULT_SEEDS: Range<u64> = 0..1000;
/// The default seeds of the other suites.
const SUITE_SEEDS: Range<u64> = 0..200;
/// The default seeds for each scenario.
const SCENARIO_SEEDS: Range<u64> = 0..FaultCoverage::SEEDS_MIN;

/// The arguments that select a single run.
#[derive(Debug, clap::Args)]
pub(crate) struct SeedArguments {
    /// The seed to run.
    seed: u64,
    #[command(flatten)]
    source: SourceArguments,
}

/// The arguments that select the suite or scenario of a single run.
#[derive(Debug, clap::Args)]
pub(crate) struct SourceArguments {
    /// Scenario file, or the name of one in scenarios/ [default: a random configuration].
    scenario: Option<String>,
    /// The suite that turns a seed into a cluster, a workload and faults [default: random].
    #[arg(long, value_parser = suite_parser(), conflicts_with_all = ["scenario", "standard"])]
    suite: Option<Suite>,
    /// Use the same configuration as `run --standard`.
    #[arg(long, conflicts_with = "scenario")]
    standard: bool,
    /// Follow these branches away from the seed's run, as printed by `run --guided`.
    #[arg(long, value_name = "BRANCH,...", value_delimiter = ',')]
    branch: Vec<Branch>,
}

impl SeedArguments {
    pub(crate) fn resolve(&self) -> Result<(CaseSource, u64), ScenarioError> {
        Ok((self.source.resolve()?, self.seed))
    }
}

impl SourceArguments {
    pub(crate) fn resolve(&self) -> Result<CaseSource, ScenarioError> {
        let source = match self.suite {
            Some(suite) => CaseSource::Suite(suite),
            None if self.standard => CaseSource::Standard,
            None => find_one(self.scenario.as_deref())?,
        };
        Ok(source.with_branches(&self.branch))
    }
}

fn suite_parser() -> impl TypedValueParser<Value = Suite> {
    let names = PossibleValuesParser::new(Suite::ALL.iter().map(|it| it.name()));
    names.map(|name| Suite::named(&name).expect("clap has checked the name"))
}

/// The arguments that select a batch of runs.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RunArguments {
    /// Scenario files, directories, or names of scenarios in scenarios/.
    ///
    /// Without a scenario, each seed generates a random cluster, workload and fault schedule.
    #[arg(value_name = "SCENARIO|DIR")]
    pub(crate) scenarios: Vec<String>,
    /// The suite that turns a seed into a cluster, a workload and faults [default: random].
    #[arg(long, value_parser = suite_parser(), conflicts_with_all = ["scenarios", "standard"], help_heading = MAINTAINERS)]
    pub(crate) suite: Option<Suite>,
    /// Run only this seed.
    #[arg(long, value_name = "N", conflicts_with = "seeds")]
    pub(crate) seed: Option<u64>,
    /// Run the seeds from A up to but not including B [default: 0..1000 for the random suite,
    /// 0..200 for another suite, 0..20 per scenario].
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    pub(crate) seeds: Option<Range<u64>>,
    /// Print JSON Lines instead of text.
    #[arg(long)]
    pub(crate) json: bool,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=256))]
    pub(crate) jobs: u64,
    /// Use the fixed configuration for benchmarking the simulator: three members, etcd's default
    /// timeouts, 20 operations per second, and random faults.
    #[arg(long, conflicts_with = "scenarios", help_heading = MAINTAINERS)]
    pub(crate) standard: bool,
    /// Do not start new seeds after this much time, such as 90s or 10m; scenarios share it equally.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) time_limit: Option<Duration>,
    /// Stop after the first failure.
    #[arg(long)]
    pub(crate) fail_fast: bool,
    /// Print the trace hash of each seed.
    #[arg(long, hide = true)]
    pub(crate) hashes: bool,
}

impl RunArguments {
    /// Returns the seeds to run. With several scenarios, each scenario runs all of these seeds.
    pub(crate) fn range(&self) -> Range<u64> {
        let default = match self.scenarios.is_empty() {
            true if self.suite.is_some_and(|it| it != Suite::Random) => SUITE_SEEDS,
            true => DEFAULT_SEEDS,
            false => SCENARIO_SEEDS,
        };
        let single = self.seed.map(|seed| seed..seed.saturating_add(1));
        single.or_else(|| self.seeds.clone()).unwrap_or(default)
    }

    /// Returns the scenarios named on the command line. If there are none, returns the benchmark
    /// configuration with `--standard`, and the suite otherwise.
    pub(crate) fn sources(&self) -> Result<Vec<CaseSource>, ScenarioError> {
        if self.scenarios.is_empty() {
            return Ok(vec![match self.standard {
                true => CaseSource::Standard,
                false => CaseSource::Suite(self.suite.unwrap_or(Suite::Random)),
            }]);
        }
        let scenarios = find_all(&self.scenarios)?.into_iter().map(Box::new);
        Ok(scenarios.map(CaseSource::Scenario).collect())
    }
}

/// Loads all scenarios at `paths`.
pub(crate) fn find_all(paths: &[String]) -> Result<Vec<Scenario>, ScenarioError> {
    let found = paths.iter().map(|path| scenario::find(path));
    Ok(found.collect::<Result<Vec<_>, _>>()?.concat())
}

/// Returns the number of available CPUs.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Loads the single scenario at `path`. Without a path, returns the random suite.
pub(crate) fn find_one(path: Option<&str>) -> Result<CaseSource, ScenarioError> {
    let Some(path) = path else {
        return Ok(CaseSource::Suite(Suite::Random));
    };
    let mut found = scenario::find(path)?;
    let message = match found.iter().all(|it| it.variant().is_some()) {
        true => format!("choose a variant, from {path}@1 to {path}@{}", found.len()),
        false => "expected exactly one scenario".to_owned(),
    };
    let only = found.pop().filter(|_| found.is_empty());
    let only = only.ok_or_else(|| ScenarioError::for_file(path, message))?;
    Ok(CaseSource::Scenario(Box::new(only)))
}
