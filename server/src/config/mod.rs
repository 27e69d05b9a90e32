//! Parses and validates the server configuration: etcd's flags, environment variables and
//! configuration file.
//!
//! `load` reads the values according to the table of flags in `flags.rs`, validates them, and
//! returns a `Config` with which to start a member, a help or version text to print, or an
//! error.
//!
//! This module never opens a listener or the data directory. It does query the OS for the limit on
//! open files. If a member listens on `0.0.0.0` and advertises the default URLs, the module also
//! looks up the host's address.

mod backups;
mod bootstrap;
mod checks;
mod command_line;
mod discovery;
#[cfg(test)]
mod documentation;
mod environment;
mod error;
mod extensions;
mod file;
mod flags;
mod gates;
mod help;
mod legacy;
mod logged_flags;
mod logging;
pub(crate) mod member;
mod notice;
mod repair;
mod required_auth;
pub(crate) mod retention;
mod security;
mod settings;
pub(crate) mod sources;
#[cfg(test)]
pub(crate) mod testing;
mod tracing;
pub(crate) mod tuning;
mod unenforced;
mod url;

pub use self::backups::Backups;
pub use self::bootstrap::{default_host, resolve};
pub use self::discovery::{Discovery, SrvDiscovery};
#[cfg(not(madsim))]
pub(crate) use self::environment::decode_variables;
pub use self::error::ConfigError;
pub(crate) use self::extensions::secrets;
pub use self::flags::Support;
pub use self::gates::{FeatureGates, GATES, Gate, Stage};
pub use self::help::version_text;
pub use self::member::Config;
pub(crate) use self::member::go_duration;
pub use self::notice::{Notice, NoticeLevel};
pub use self::security::Security;
pub use self::sources::{ConfigRejection, NotRunnable, load};
pub use self::tracing::Tracing;
pub use self::url::{Scheme, Url, texts};
pub(crate) use self::url::{has_duplicate_url, parse_cluster};

pub use quorate_daemon::log::{LogConfig, LogLevel, LogOutput, Rotation};
/// Formats a duration as Go does, for log fields: `1h15m0s`, `300ms`.
pub use quorate_etcd_cli::go::duration::format as duration_text;
pub use quorate_proto::ETCD_VERSION;

#[cfg(test)]
mod tests;
