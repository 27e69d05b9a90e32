//! Where settings come from: the command line, the environment, or a file in place of both.

use super::checks::{self, Origin};
use super::command_line::{self, CommandLine};
use super::environment::{self, EnvironmentError, PREFIXES};
use super::settings::Settings;
use super::{Config, ConfigError, Notice, default_host, file, help, version_text};

/// What comes of the arguments.
#[derive(Debug)]
pub enum Outcome {
    /// Start a member.
    Run(Box<Config>),
    /// Print to standard output and end well: help or version.
    Print(String),
    /// Print to standard error and exit with 2: no such flag or value.
    Misused(String),
    /// Log it and exit with 1.
    Refused(ConfigRejection),
}

/// A configuration that cannot be run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigRejection {
    /// What is wrong.
    pub error: ConfigError,
    /// A variable that a flag shadows: etcd then logs a line of its own.
    pub shadowed_variable: Option<String>,
    /// What should be logged before.
    pub notices: Vec<Notice>,
}

/// Reads and checks `arguments` (without the program's name) and `environment`.
pub fn parse(arguments: &[String], environment: &[(String, String)]) -> Outcome {
    let command_line = match command_line::parse(arguments) {
        Ok(command_line) => command_line,
        Err(message) => return Outcome::Misused(format!("{message}\n{}", help::usage())),
    };
    let mut notices = Vec::new();
    let result = match command_line {
        CommandLine::Help => return Outcome::Print(help::flags_text()),
        CommandLine::Flags(settings) if settings.bool("version") => {
            return Outcome::Print(version_text());
        }
        CommandLine::Positional(positional) => {
            Err(reject(format!("{positional:?} is not a valid flag")))
        }
        CommandLine::Flags(settings) => {
            build_config(settings, environment, &mut notices).and_then(|config| {
                let limit = crate::process::file_descriptor_limit();
                checks::check_file_descriptors(limit).map_err(reject)?;
                Ok(config)
            })
        }
    };
    match result {
        Ok(mut config) => {
            config.notices.splice(0..0, notices);
            Outcome::Run(Box::new(config))
        }
        Err(rejection) => Outcome::Refused(ConfigRejection {
            notices,
            ..rejection
        }),
    }
}

fn reject(error: impl Into<ConfigError>) -> ConfigRejection {
    ConfigRejection {
        error: error.into(),
        shadowed_variable: None,
        notices: Vec::new(),
    }
}

fn build_config(
    mut settings: Settings,
    environment: &[(String, String)],
    notices: &mut Vec<Notice>,
) -> Result<Config, ConfigRejection> {
    if let Some(path) = config_file(&settings, environment).map_err(reject)? {
        let mut settings = file::read(&path, notices).map_err(reject)?;
        settings.apply_legacy(notices);
        return Config::new(&settings, Origin::File, default_host).map_err(reject);
    }
    let environment = without_version(environment, notices);
    environment::apply(&mut settings, &environment, notices).map_err(|error| match error {
        EnvironmentError::Value(message) => reject(message),
        EnvironmentError::Shadowed(variable) => ConfigRejection {
            error: format!(
                "environment variable {variable} is shadowed by corresponding command-line flag"
            )
            .into(),
            shadowed_variable: Some(variable),
            notices: Vec::new(),
        },
    })?;
    settings.apply_legacy(notices);
    Config::new(&settings, Origin::CommandLine, default_host).map_err(reject)
}

/// The configuration file that was asked for, if any.
fn config_file(
    settings: &Settings,
    environment: &[(String, String)],
) -> Result<Option<String>, ConfigError> {
    let by_flag = settings.text("config-file");
    if !by_flag.is_empty() {
        return Ok(Some(by_flag));
    }
    Ok(environment::value_of(environment, "config-file")?.map(|(_, path)| path.to_owned()))
}

/// `ETCD_VERSION` is what containers are built with; it must not print the version and end.
fn without_version(
    environment: &[(String, String)],
    notices: &mut Vec<Notice>,
) -> Vec<(String, String)> {
    let is_version = |name: &str| {
        PREFIXES
            .iter()
            .any(|prefix| name.strip_prefix(prefix) == Some("VERSION"))
    };
    for (name, value) in environment
        .iter()
        .filter(|(name, value)| is_version(name) && !value.is_empty())
    {
        let fields = vec![("key", name.clone()), ("value", value.clone())];
        notices.push(Notice::warn(
            "cannot set special environment variable",
            fields,
        ));
    }
    environment
        .iter()
        .filter(|(name, _)| !is_version(name))
        .cloned()
        .collect()
}
