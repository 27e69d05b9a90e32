//! Logging with etcd-compatible messages. `lines` defines the messages that external tools match;
//! `quorate_daemon::log` handles formatting and output.

pub(crate) mod lines;
mod starting;

pub(crate) use quorate_daemon::log::FATAL;

use crate::config::{ConfigError, LogConfig};

/// Installs the process-wide logger with the outputs in `config`.
///
/// # Errors
/// Fails if an output cannot be opened or a logger is already installed.
pub(crate) fn init(config: &LogConfig) -> Result<(), ConfigError> {
    quorate_daemon::log::init(config).map_err(ConfigError)
}
