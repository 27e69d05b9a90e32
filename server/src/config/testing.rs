//! Test helpers that build a configuration from a command line.

use super::command_line::{self, CommandLine};
use super::settings::Settings;
use super::{Config, ConfigRejection, NotRunnable, load};

/// Splits a command line at whitespace.
pub(crate) fn arguments(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

pub(super) fn variables(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    let owned = |&(name, value): &(&str, &str)| (name.to_owned(), value.to_owned());
    pairs.iter().map(owned).collect()
}

/// Parses a command line without validating it.
pub(super) fn flags(line: &str) -> Settings {
    match command_line::parse(&arguments(line)) {
        Ok(CommandLine::Flags(settings)) => settings,
        other => panic!("{line}: {other:?}"),
    }
}

pub(super) fn outcome(line: &str, environment: &[(&str, &str)]) -> Result<Config, NotRunnable> {
    load(&arguments(line), &variables(environment))
}

/// Returns the configuration for a command line that must be valid.
pub(crate) fn config(line: &str) -> Config {
    outcome(line, &[]).expect(line)
}

/// Parses a command line that is expected to be invalid, and returns the validation error. Panics
/// on any other outcome.
pub(crate) fn rejection(line: &str, environment: &[(&str, &str)]) -> ConfigRejection {
    match outcome(line, environment) {
        Err(NotRunnable::Refused(rejection)) => rejection,
        other => panic!("{line}: {other:?}"),
    }
}
