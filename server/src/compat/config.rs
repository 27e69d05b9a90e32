//! The released configuration types, as a view of [`MemberConfig`].

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::checkpoint::MemberRecord;
use quorate_core::policy::Policies;
use quorate_core::wal::Metadata;

use crate::config::retention::Retention;
use crate::config::{
    Backups, ConfigError, ConfigRejection, Discovery, FeatureGates, LogConfig, MemberConfig,
    NotRunnable, Notice, SrvDiscovery, Url, load,
};

/// The action that the binary should take after parsing its configuration.
#[derive(Debug)]
pub enum Outcome {
    /// Start a member with this configuration.
    Run(Box<Config>),
    /// Print the help or version text to stdout, and exit with status 0.
    Print(String),
    /// Print the usage error to stderr, and exit with status 2.
    Misused(String),
    /// Log the validation error, and exit with status 1.
    Refused(ConfigRejection),
}

/// Parses and validates `arguments` (without the binary's name) and `environment`.
pub fn parse(arguments: &[String], environment: &[(String, String)]) -> Outcome {
    match load(arguments, environment) {
        Ok(config) => Outcome::Run(Box::new(Config::view(config))),
        Err(NotRunnable::Print(text)) => Outcome::Print(text),
        Err(NotRunnable::Misused(text)) => Outcome::Misused(text),
        Err(NotRunnable::Refused(rejection)) => Outcome::Refused(rejection),
    }
}

macro_rules! released_fields {
    ($($(#[$cfg:meta])? $field:ident: $type:ty,)*) => {
        /// The released settings of a member. A change to a field overrides the parsed value.
        #[derive(Clone, Debug)]
        #[doc(hidden)]
        pub struct Config {
            $($(#[$cfg])? pub $field: $type,)*
            pub announced: LoggedFlags,
        }

        impl Config {
            fn view(parsed: MemberConfig) -> Self {
                Self {
                    $($(#[$cfg])? $field: parsed.$field.clone(),)*
                    announced: LoggedFlags(Arc::new(parsed)),
                }
            }
        }

        impl From<&Config> for MemberConfig {
            fn from(config: &Config) -> Self {
                Self {
                    $($(#[$cfg])? $field: config.$field.clone(),)*
                    ..Self::clone(&config.announced.0)
                }
            }
        }
    };
}

released_fields! {
    name: String,
    data_dir: PathBuf,
    dedicated_wal_dir: Option<PathBuf>,
    listen_peer_urls: Vec<Url>,
    listen_client_urls: Vec<Url>,
    listen_client_http_urls: Vec<Url>,
    listen_metrics_urls: Vec<Url>,
    initial_advertise_peer_urls: Vec<Url>,
    advertise_client_urls: Vec<Url>,
    initial_cluster: String,
    joins_existing_cluster: bool,
    initial_cluster_token: String,
    discovery: Option<Discovery>,
    by_dns: Option<SrvDiscovery>,
    force_new_cluster: bool,
    unsafe_no_fsync: bool,
    memory_mlock: bool,
    heartbeat_interval: Duration,
    election_ticks: u32,
    initial_election_tick_advance: bool,
    pre_vote: bool,
    retention: Retention,
    strict_reconfig_check: bool,
    max_learners: usize,
    corrupt_check_interval: Duration,
    compact_hash_check_interval: Duration,
    policies: Policies,
    gates: FeatureGates,
    quota_bytes: i64,
    max_txn_ops: usize,
    max_request_bytes: usize,
    max_concurrent_streams: u32,
    grpc_keepalive_interval: Option<Duration>,
    grpc_keepalive_timeout: Option<Duration>,
    #[cfg(not(madsim))]
    client_security: crate::config::Security,
    #[cfg(not(madsim))]
    peer_security: crate::config::Security,
    raft_read_timeout: Duration,
    raft_write_timeout: Duration,
    socket_reuse_port: bool,
    watch_progress_notify_interval: Duration,
    warning_apply_duration: Duration,
    warning_unary_request_duration: Duration,
    auth_token: String,
    auth_token_ttl: Duration,
    bcrypt_cost: u32,
    gateway: bool,
    profiles: bool,
    cors: Vec<String>,
    host_whitelist: Vec<String>,
    metrics_extensive: bool,
    log: LogConfig,
    #[cfg(not(madsim))]
    tracing: Option<crate::config::Tracing>,
    backups: Option<Backups>,
    notices: Vec<Notice>,
}

#[rustfmt::skip]
#[doc(hidden)]
impl Config {
    pub fn election_timeout(&self) -> Duration { MemberConfig::from(self).election_timeout() }
    pub fn request_timeout(&self) -> Duration { MemberConfig::from(self).request_timeout() }
    pub fn min_lease_ttl(&self) -> i64 { MemberConfig::from(self).min_lease_ttl() }
    pub fn leader_loss_timeout(&self) -> Duration { MemberConfig::from(self).leader_loss_timeout() }
    pub fn wal_dir(&self) -> PathBuf { MemberConfig::from(self).wal_dir() }
    pub fn snap_dir(&self) -> PathBuf { MemberConfig::from(self).snap_dir() }
    pub fn member_local_address(&self) -> Option<IpAddr> { MemberConfig::from(self).member_local_address() }
    pub fn initial_peer_urls(&self) -> Result<BTreeMap<String, Vec<Url>>, ConfigError> { MemberConfig::from(self).initial_peer_urls() }
    pub fn initial_members(&self) -> Result<(Vec<MemberRecord>, Metadata), ConfigError> { MemberConfig::from(self).initial_members() }
    pub fn check_bootstrap(&self, resolve: impl Fn(&Url) -> Result<Vec<SocketAddr>, String>) -> Result<BTreeMap<String, Vec<Url>>, ConfigError> { MemberConfig::from(self).check_bootstrap(resolve) }
    pub fn check_join(&self) -> Result<BTreeMap<String, Vec<Url>>, ConfigError> { MemberConfig::from(self).check_join() }
    #[deprecated = "use `initial_members`"] pub fn founders(&self) -> Result<(Vec<MemberRecord>, Metadata), ConfigError> { self.initial_members() }
}

/// The values of the flags that are logged at startup, as JSON.
// It holds the whole result of parsing, because `Config` has no private field for the newer
// settings. Dropping those on the way to `run::run` would silently disable `--require-auth`.
#[derive(Clone)]
pub struct LoggedFlags(Arc<MemberConfig>);

#[rustfmt::skip]
impl LoggedFlags {
    /// Returns the value of `--flag`. Panics if it is not one of the logged flags.
    pub fn get(&self, flag: &str) -> serde_json::Value { self.0.logged_flags[flag].clone() }
    #[doc(hidden)] #[deprecated = "use `get`"] pub fn of(&self, flag: &str) -> serde_json::Value { self.get(flag) }

    /// Returns the part that equality and `Debug` cover.
    fn contents(&self) -> impl Eq + fmt::Debug { (&self.0.logged_flags, self.0.repair, &self.0.required_auth, self.0.value_cache_bytes, &self.0.prefix_quotas) }
}

impl PartialEq for LoggedFlags {
    fn eq(&self, other: &Self) -> bool {
        self.contents() == other.contents()
    }
}

impl Eq for LoggedFlags {}

impl fmt::Debug for LoggedFlags {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "LoggedFlags{:?}", self.contents())
    }
}

#[rustfmt::skip] #[doc(hidden)] #[deprecated = "use `LoggedFlags`"] pub type Announced = LoggedFlags;
#[rustfmt::skip] #[doc(hidden)] #[deprecated = "use `SrvDiscovery`"] pub type ByDns = SrvDiscovery;
#[rustfmt::skip] #[doc(hidden)] #[deprecated = "use `ConfigRejection`"] pub type Refusal = ConfigRejection;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::config;

    #[test]
    fn released_type_keeps_newer_settings_and_applies_edits() {
        let mut parsed = config("--auto-rejoin --require-auth --value-cache-bytes=7");
        let mut released = Config::view(parsed.clone());
        (released.pre_vote, parsed.pre_vote) = (false, false);
        let converted = MemberConfig::from(&released);
        assert_eq!(format!("{converted:?}"), format!("{parsed:?}"));
    }
}
