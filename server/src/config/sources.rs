//! The entry point of configuration parsing. Combines the command line with the environment, or
//! reads a configuration file instead of both. Quorate's own settings can come from all three.

use super::checks::{self, Origin};
use super::command_line::{self, CommandLine};
use super::environment::{self, EnvironmentError, PREFIXES};
use super::settings::Settings;
use super::{Config, ConfigError, Notice, default_host, file, help, unenforced, version_text};

/// The details of a configuration that failed validation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigRejection {
    /// The validation error.
    pub error: ConfigError,
    /// The environment variable that conflicts with a flag, if that is the error. etcd logs a
    /// specific message for this case.
    pub shadowed_variable: Option<String>,
    /// Messages to log before the error.
    pub notices: Vec<Notice>,
}

/// The action that the binary takes instead of starting a member.
#[derive(Debug)]
pub enum NotRunnable {
    /// Print the help or version text to stdout, and exit with status 0.
    Print(String),
    /// Print the usage error to stderr, and exit with status 2. The cause is an unknown flag or an
    /// unparsable value.
    Misused(String),
    /// Log the validation error, and exit with status 1.
    Refused(ConfigRejection),
}

/// Parses and validates `arguments` (without the binary's name) and `environment`.
pub fn load(arguments: &[String], environment: &[(String, String)]) -> Result<Config, NotRunnable> {
    let command_line = match command_line::parse(arguments) {
        Ok(command_line) => command_line,
        Err(message) => {
            return Err(NotRunnable::Misused(format!(
                "{message}\n{}",
                help::usage()
            )));
        }
    };
    let mut notices = Vec::new();
    let result = match command_line {
        CommandLine::Help => return Err(NotRunnable::Print(help::flags_text())),
        CommandLine::Flags(settings) if settings.bool("version") => {
            return Err(NotRunnable::Print(version_text()));
        }
        CommandLine::Positional(positional) => {
            Err(reject(format!("{positional:?} is not a valid flag")))
        }
        CommandLine::Flags(settings) => {
            build_config(settings, environment, &mut notices).and_then(|config| {
                let limit = crate::host::process::file_descriptor_limit();
                checks::check_file_descriptors(limit).map_err(reject)?;
                Ok(config)
            })
        }
    };
    match result {
        Ok(mut config) => {
            config.notices.splice(0..0, notices);
            Ok(config)
        }
        Err(rejection) => Err(NotRunnable::Refused(ConfigRejection {
            notices,
            ..rejection
        })),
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
    if settings.is_set("initial-root-password") {
        return Err(reject(String::from(
            "--initial-root-password would be visible in the process list and at /debug/vars; \
             set QUORATE_INITIAL_ROOT_PASSWORD instead",
        )));
    }
    if let Some(path) = config_file(&settings, environment).map_err(reject)? {
        let mut from_file = file::read(&path, notices).map_err(reject)?;
        from_file.apply_legacy(notices);
        from_file.add_extensions(&settings);
        environment::apply_extensions(&mut from_file, environment, notices).map_err(reject)?;
        // etcd's variables are read only to report them, so an invalid one is not an error.
        let _ = environment::apply(&mut settings, environment, &mut Vec::new());
        notices.extend(unenforced::replaced_by_file(&settings, &from_file));
        return Config::new(&from_file, Origin::File, default_host).map_err(reject);
    }
    let environment = without_version(environment, notices);
    environment::apply(&mut settings, &environment, notices).map_err(|error| match error {
        EnvironmentError::Value(message) => reject(message),
        EnvironmentError::Shadowed(name) => ConfigRejection {
            shadowed_variable: Some(name.clone()),
            ..reject(format!(
                "environment variable {name} is shadowed by corresponding command-line flag"
            ))
        },
    })?;
    settings.apply_legacy(notices);
    Config::new(&settings, Origin::CommandLine, default_host).map_err(reject)
}

/// Returns the configuration file path from `--config-file` or its environment variable.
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

/// Returns the environment without `ETCD_VERSION` and `QUORATE_VERSION`. If either variable had a
/// value, adds a warning about it to `notices`. Container images set `ETCD_VERSION` at build time,
/// and that variable must not be treated as the `--version` flag.
fn without_version(
    environment: &[(String, String)],
    notices: &mut Vec<Notice>,
) -> Vec<(String, String)> {
    let is_version = |name: &str| {
        PREFIXES
            .iter()
            .any(|prefix| name.strip_prefix(prefix) == Some("VERSION"))
    };
    let variables = environment.iter().cloned();
    let (versions, others): (Vec<_>, _) = variables.partition(|(name, _)| is_version(name));
    for (name, value) in versions.iter().filter(|(_, value)| !value.is_empty()) {
        let notice = Notice::warn("cannot set special environment variable");
        notices.push(notice.with("key", name).with("value", value));
    }
    others
}
