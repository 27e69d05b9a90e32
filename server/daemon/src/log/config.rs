//! The parsed logging configuration: level, format, outputs and rotation.

use std::path::PathBuf;

/// The logging configuration of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// The minimum level to log (`--log-level`).
    pub level: LogLevel,
    /// Whether to write human-readable console lines instead of JSON (`--log-format`).
    pub console: bool,
    /// The log destinations, without duplicates (`--log-outputs`).
    pub outputs: Vec<LogOutput>,
    /// The rotation policy for log files, or `None` to disable rotation
    /// (`--log-rotation-config-json`).
    pub rotation: Option<Rotation>,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            level: LogLevel::Info,
            console: false,
            outputs: vec![LogOutput::Stderr],
            rotation: None,
        }
    }
}

/// The minimum severity of the lines to log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Logs everything, including debug details.
    Debug,
    /// Logs routine events, warnings and errors.
    Info,
    /// Logs warnings and errors.
    Warn,
    /// Logs only errors.
    Error,
    /// Logs only fatal errors, which terminate the process.
    Panic,
    /// Logs only fatal errors, like [`LogLevel::Panic`].
    Fatal,
}

/// A destination for log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// The systemd journal.
    Journal,
    /// A file, opened in append mode.
    File(PathBuf),
}

/// The policy for rotating a log file and for retaining the rotated files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The maximum file size in bytes. Only a file with a single oversized line can exceed it.
    pub bytes_max: u64,
    /// The number of days after which a rotated file is deleted, or 0 for no age limit.
    pub age_days_max: u64,
    /// The maximum number of rotated files to keep, or 0 to keep all.
    pub backups_max: usize,
    /// Whether the names of rotated files use local time instead of UTC.
    pub local_time: bool,
    /// Whether rotated files are compressed with gzip.
    pub compress: bool,
}
