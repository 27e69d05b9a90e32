//! What the user asked for: etcd's flags, environment variables and configuration file, read and checked.
//!
//! Owns the table of flags and the one [`Config`] that comes of it, which holds only plain values that were checked.
//! Never opens a socket or a data directory; the only looks outside are for this machine's address, when a member
//! listens everywhere and advertises nothing, and for the limit of open files.
//!
//! ```text
//! arguments ─┐                                   ┌─ Run(Config)      start a member
//! environment├─ settings ── checks ── Outcome ───┼─ Print(text)      stdout, exit 0
//! file ──────┘  (by the table of flags)          ├─ Misused(text)    stderr, exit 2
//!                                                └─ Refused(Refusal) a log line, exit 1
//! ```

#[cfg(not(madsim))]
mod backups;
mod bootstrap;
mod checks;
mod command_line;
mod discovery;
#[cfg(test)]
mod documentation;
mod environment;
mod error;
mod file;
mod flags;
mod gates;
mod help;
mod legacy;
mod logged_flags;
mod logging;
mod member;
mod notice;
#[cfg(not(madsim))]
mod security;
mod settings;
mod sources;
#[cfg(not(madsim))]
mod tracing;
mod url;

#[cfg(not(madsim))]
pub use self::backups::Backups;
pub use self::bootstrap::{default_host, resolve};
pub use self::discovery::{Discovery, SrvDiscovery};
pub use self::error::ConfigError;
pub use self::flags::Support;
pub use self::gates::{FeatureGates, GATES, Gate, Stage};
pub use self::help::version_text;
pub use self::logged_flags::LoggedFlags;
pub use self::member::Config;
pub(crate) use self::member::go_duration;
pub use self::notice::{Notice, NoticeLevel};
#[cfg(not(madsim))]
pub use self::security::{Security, Security as ClientSecurity, Security as PeerSecurity};
pub use self::sources::{ConfigRejection, Outcome, parse};
#[cfg(not(madsim))]
pub use self::tracing::Tracing;
pub(crate) use self::url::parse_cluster;
pub use self::url::{Scheme, Url, texts};

pub use crate::compat::config::*;
pub use quorate_daemon::log::{LogConfig, LogLevel, LogOutput, Rotation};
/// A duration as Go prints it, for log fields: `1h15m0s`, `300ms`.
pub use quorate_etcd_cli::go::duration::format as duration_text;
pub use quorate_proto::ETCD_VERSION;

#[cfg(test)]
mod tests;
