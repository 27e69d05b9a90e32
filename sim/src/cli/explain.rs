//! The `explain` subcommand: prints the configuration that a seed generates.

use std::process::ExitCode;

use quorate_sim::scenario::ScenarioError;

use super::arguments::find_one;
use super::emit;
use crate::explain::explain;

#[derive(Debug, clap::Args)]
pub(super) struct Explain {
    /// Scenario file, or the name of one in scenarios/ [default: a random configuration].
    scenario: Option<String>,
    /// The seed whose configuration is printed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
}

impl Explain {
    pub(super) fn run(&self) -> Result<ExitCode, ScenarioError> {
        let source = find_one(self.scenario.as_deref())?;
        emit(explain(&source, self.seed));
        Ok(ExitCode::SUCCESS)
    }
}
