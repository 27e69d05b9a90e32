//! The `list` subcommand: prints the name and a one-sentence description of each scenario.

use std::process::ExitCode;

use super::arguments::find_all;
use super::{CommandResult, emit};

#[derive(Debug, clap::Args)]
pub(super) struct List {
    /// Scenario files or directories.
    #[arg(value_name = "SCENARIO|DIR", default_value = "scenarios")]
    scenarios: Vec<String>,
}

impl List {
    pub(super) fn run(&self) -> CommandResult {
        for scenario in find_all(&self.scenarios)? {
            let description = scenario.about.split_inclusive(". ").next();
            let description = description.unwrap_or_default().trim();
            emit(format_args!("{:<34} {description}", scenario.name));
            if let Some(reason) = &scenario.skipped_in_simulation {
                emit(format_args!("{:<34} skipped: {reason}", ""));
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}
