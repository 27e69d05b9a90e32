//! Where log lines go and in which shape, once it has been said.

use std::path::PathBuf;

/// How and where to log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// `--log-level`.
    pub level: LogLevel,
    /// `--log-format`: JSON lines, or text for people.
    pub console: bool,
    /// `--log-outputs`; each place once.
    pub outputs: Vec<LogOutput>,
    /// `--log-rotation-config-json`, if files are to be rotated.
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

/// From which level on lines are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Everything.
    Debug,
    /// What an operator may want to know.
    Info,
    /// What an operator should look at.
    Warn,
    /// What went wrong.
    Error,
    /// Only what ends the process.
    Panic,
    /// The same, a step higher.
    Fatal,
}

/// One place for log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// The journal of systemd.
    Journal,
    /// A file, appended to.
    File(PathBuf),
}

/// When a log file makes way for a new one, and how long it is kept afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// A file does not grow beyond this, but for a single line that is longer.
    pub bytes_max: u64,
    /// After so many days a file is removed; 0 is never.
    pub age_days_max: u64,
    /// So many files are kept beside the current one; 0 is all.
    pub backups_max: usize,
    /// Whether names of files carry this machine's time instead of UTC.
    pub local_time: bool,
    /// Whether they are compressed, by gzip.
    pub compress: bool,
}
