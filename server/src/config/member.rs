//! [`Config`], the validated and typed configuration of a member.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::decisions::clients::LeaderWatch;
use quorate_core::decisions::policy::Policies;
use quorate_core::decisions::timeouts;
use quorate_core::state::apply::v2_data::V2Policy;
use quorate_etcd_cli::go::duration;
use quorate_net::peer::limits;

use super::checks::{self, Origin};
use super::extensions::{self, prefix_quotas};
use super::repair::Repair;
use super::required_auth::RequiredAuth;
use super::retention::Retention;
use super::settings::Settings;
use super::tuning::Tuning;
use super::{
    Backups, ConfigError, Discovery, FeatureGates, LogConfig, LogLevel, Notice, Security,
    SrvDiscovery, Tracing, Url, logged_flags, logging,
};

/// The validated configuration of one member. Add new settings here.
#[derive(Clone, Debug)]
pub struct Config {
    /// The member's name (`--name`).
    pub name: String,
    /// The data directory (`--data-dir`). Defaults to `NAME.etcd`.
    pub data_dir: PathBuf,
    /// The value of `--wal-dir`, if set. [`Self::wal_dir`] returns the effective directory.
    pub dedicated_wal_dir: Option<PathBuf>,

    /// The URLs to listen on for peers (`--listen-peer-urls`). TCP hosts are IP addresses or
    /// `localhost`.
    pub listen_peer_urls: Vec<Url>,
    /// The URLs to listen on for clients (`--listen-client-urls`). TCP hosts are IP addresses or
    /// `localhost`.
    pub listen_client_urls: Vec<Url>,
    /// The URLs for client HTTP traffic (`--listen-client-http-urls`). If any are set,
    /// `listen_client_urls` serve only gRPC.
    pub listen_client_http_urls: Vec<Url>,
    /// Additional URLs that serve only `/metrics` and the health checks (`--listen-metrics-urls`).
    pub listen_metrics_urls: Vec<Url>,
    /// The URLs at which peers reach this member (`--initial-advertise-peer-urls`).
    pub initial_advertise_peer_urls: Vec<Url>,
    /// The URLs at which clients reach this member (`--advertise-client-urls`).
    pub advertise_client_urls: Vec<Url>,

    /// The unparsed value of `--initial-cluster`. [`Self::initial_peer_urls`] parses it when the
    /// member has no data yet.
    pub initial_cluster: String,
    /// Whether `--initial-cluster-state` is `existing` rather than `new`.
    pub joins_existing_cluster: bool,
    /// The token from which member and cluster IDs are derived (`--initial-cluster-token`).
    pub initial_cluster_token: String,
    /// The v3 discovery settings, if the initial members come from a discovery service.
    pub discovery: Option<Discovery>,
    /// The DNS SRV discovery settings, if `--discovery-srv` is set.
    pub by_dns: Option<SrvDiscovery>,
    /// Whether to remove all other members and continue as a single-member cluster
    /// (`--force-new-cluster`).
    pub force_new_cluster: bool,

    /// Whether fsync is disabled (`--unsafe-no-fsync`).
    pub unsafe_no_fsync: bool,
    /// Whether to lock the process's memory to prevent swapping (`--memory-mlock`).
    pub memory_mlock: bool,
    /// The size of the value cache (`--value-cache-bytes`), or `None` for the default budget.
    pub value_cache_bytes: Option<usize>,
    /// `--prefix-quota-bytes`: distinct key prefixes, each with its quota.
    pub prefix_quotas: Vec<(String, u64)>,
    /// The size thresholds that have no flag.
    pub tuning: Tuning,

    /// `--heartbeat-interval`: the length of one Raft tick.
    pub heartbeat_interval: Duration,
    /// `--election-timeout` in heartbeat intervals, rounded down as in etcd; at least 5.
    pub election_ticks: u32,
    /// Whether the first election timeout after startup is shortened
    /// (`--initial-election-tick-advance`).
    pub initial_election_tick_advance: bool,
    /// Whether Raft's pre-vote phase is enabled (`--pre-vote`).
    pub pre_vote: bool,
    /// The history that auto-compaction keeps (`--auto-compaction-mode` and
    /// `--auto-compaction-retention`).
    pub retention: Retention,
    /// Whether to reject membership changes that would cause a loss of quorum
    /// (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// Whether data of etcd's v2 API may be discarded (`--v2-deprecation`).
    pub v2_policy: V2Policy,
    /// The number of WAL segments that can follow a checkpoint before its purge (`--max-wals`).
    pub max_wals: u64,
    /// The maximum number of learners (`--max-learners`).
    pub max_learners: usize,
    /// The interval between corruption checks (`--corrupt-check-time`). Zero disables them.
    pub corrupt_check_interval: Duration,
    /// The interval between compaction hash checks (`--compact-hash-check-time`).
    pub compact_hash_check_interval: Duration,
    /// The automatic cluster management policies, such as `--promote-learners-after`, which apply
    /// while this member is leader.
    pub policies: Policies,
    /// The settings of self-repair and adaptive availability.
    pub(crate) repair: Repair,
    /// The feature gates (`--feature-gates`).
    pub gates: FeatureGates,

    /// The storage quota (`--quota-backend-bytes`), with 0 replaced by etcd's default. A negative
    /// value disables the quota.
    pub quota_bytes: i64,
    /// The maximum number of operations in a transaction (`--max-txn-ops`).
    pub max_txn_ops: usize,
    /// The maximum size of a client request (`--max-request-bytes`).
    pub max_request_bytes: usize,
    /// The maximum number of streams per client connection (`--max-concurrent-streams`).
    pub max_concurrent_streams: u32,
    /// The interval between keepalive pings (`--grpc-keepalive-interval`). `None` disables them.
    pub grpc_keepalive_interval: Option<Duration>,
    /// The timeout for a keepalive ping (`--grpc-keepalive-timeout`). `None` means no timeout.
    pub grpc_keepalive_timeout: Option<Duration>,
    /// The TLS settings for client connections.
    pub client_security: Security,
    /// The TLS settings for peer connections.
    pub peer_security: Security,
    /// The read timeout for peer connections (`--raft-read-timeout`), at least 5 s.
    pub raft_read_timeout: Duration,
    /// The write timeout for peer connections (`--raft-write-timeout`), at least 5 s.
    pub raft_write_timeout: Duration,
    /// Whether listeners set `SO_REUSEPORT` (`--socket-reuse-port`).
    pub socket_reuse_port: bool,
    /// The interval between watch progress notifications (`--watch-progress-notify-interval`), at
    /// least 100 ms.
    pub watch_progress_notify_interval: Duration,
    /// The apply latency above which a warning is logged (`--warning-apply-duration`).
    pub warning_apply_duration: Duration,
    /// A warning is logged if a unary request takes longer than this
    /// (`--warning-unary-request-duration`).
    pub warning_unary_request_duration: Duration,

    /// The unparsed token type and options (`--auth-token`).
    pub auth_token: String,
    /// The lifetime of a simple token (`--auth-token-ttl`). Zero selects etcd's default.
    pub auth_token_ttl: Duration,
    /// The cost factor for password hashes (`--bcrypt-cost`), from 4 to 31.
    pub bcrypt_cost: u32,
    /// `--require-auth`, or `None` if the member may serve clients without authentication.
    pub(crate) required_auth: Option<RequiredAuth>,

    /// Whether the JSON gateway is served under `/v3/` (`--enable-grpc-gateway`).
    pub gateway: bool,
    /// Whether `/debug/pprof/` is served. Enabled by `--enable-pprof` or `--log-level=debug`.
    pub profiles: bool,
    /// The allowed CORS origins, or `*` for all (`--cors`).
    pub cors: Vec<String>,
    /// The allowed `Host` header values, or `*` for all (`--host-whitelist`).
    pub host_whitelist: Vec<String>,
    /// Whether to record a latency histogram for each gRPC method (`--metrics=extensive`).
    pub metrics_extensive: bool,
    /// The logging settings (`--log-*`).
    pub log: LogConfig,
    /// The distributed tracing settings (`--distributed-tracing-*`), if tracing is enabled.
    pub tracing: Option<Tracing>,

    /// The continuous backup settings (`--backup-*`), if backups are enabled.
    pub backups: Option<Backups>,
    /// The value of `--backup-key-file`, for display.
    pub(crate) backup_key_file: String,

    /// Flag values that are kept only so that the member can log them at startup.
    pub(crate) logged_flags: BTreeMap<&'static str, serde_json::Value>,
    /// Messages about the configuration, to be logged once logging is initialized.
    pub notices: Vec<Notice>,
}

/// The valid range of `--bcrypt-cost`.
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=31;
/// The bcrypt cost used when `--bcrypt-cost` is out of range.
const BCRYPT_COST_DEFAULT: u32 = 10;
/// The quota used when `--quota-backend-bytes` is 0.
const QUOTA_BYTES_DEFAULT: i64 = 2 << 30;
/// The interval used when `--watch-progress-notify-interval` is 0.
const WATCH_PROGRESS_DEFAULT: Duration = Duration::from_secs(600);
/// Shorter watch progress intervals are raised to this value.
const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);

impl Config {
    /// Validates `settings` and builds the configuration. `default_host` looks up this machine's IP
    /// address, and is called only if the advertised URLs need it.
    pub(super) fn new(
        settings: &Settings,
        origin: Origin,
        default_host: impl FnOnce() -> Option<String>,
    ) -> Result<Self, ConfigError> {
        let log = logging::log_config(settings)?;
        let notices = checks::check(settings, origin)?;
        let name = settings.text("name");
        let heartbeat_ms = settings.unsigned("heartbeat-interval");
        let mut config = Self {
            data_dir: match settings.text("data-dir") {
                directory if directory.is_empty() => format!("{name}.etcd").into(),
                directory => directory.into(),
            },
            dedicated_wal_dir: Some(settings.text("wal-dir"))
                .filter(|path| !path.is_empty())
                .map(PathBuf::from),
            listen_peer_urls: settings.urls("listen-peer-urls"),
            listen_client_urls: settings.urls("listen-client-urls"),
            listen_client_http_urls: settings.urls("listen-client-http-urls"),
            listen_metrics_urls: settings.urls("listen-metrics-urls"),
            initial_advertise_peer_urls: settings.urls("initial-advertise-peer-urls"),
            advertise_client_urls: settings.urls("advertise-client-urls"),
            initial_cluster: settings.text("initial-cluster"),
            joins_existing_cluster: settings.text("initial-cluster-state") == "existing",
            initial_cluster_token: settings.text("initial-cluster-token"),
            discovery: Discovery::new(settings),
            by_dns: SrvDiscovery::new(settings),
            force_new_cluster: settings.bool("force-new-cluster"),
            unsafe_no_fsync: settings.bool("unsafe-no-fsync"),
            memory_mlock: settings.bool("memory-mlock"),
            value_cache_bytes: Some(saturating_usize(settings.unsigned("value-cache-bytes")))
                .filter(|&bytes| bytes > 0),
            prefix_quotas: prefix_quotas::parse(&settings.list("prefix-quota-bytes"))?,
            tuning: Tuning::default(),
            heartbeat_interval: Duration::from_millis(heartbeat_ms),
            election_ticks: u32::try_from(settings.unsigned("election-timeout") / heartbeat_ms)
                .expect("the election timeout has an upper bound"),
            initial_election_tick_advance: settings.bool("initial-election-tick-advance"),
            pre_vote: settings.bool("pre-vote"),
            retention: checks::retention(settings)?,
            strict_reconfig_check: settings.bool("strict-reconfig-check"),
            v2_policy: v2_policy(settings),
            max_wals: settings.unsigned("max-wals"),
            max_learners: usize::try_from(settings.signed("max-learners")).unwrap_or(0),
            corrupt_check_interval: settings.duration_or_zero("corrupt-check-time"),
            compact_hash_check_interval: settings.duration_or_zero("compact-hash-check-time"),
            policies: policies(settings),
            repair: Repair::new(settings),
            gates: settings.gates(),
            quota_bytes: match settings.signed("quota-backend-bytes") {
                0 => QUOTA_BYTES_DEFAULT,
                bytes => bytes,
            },
            max_txn_ops: saturating_usize(settings.unsigned("max-txn-ops")),
            max_request_bytes: saturating_usize(settings.unsigned("max-request-bytes")),
            max_concurrent_streams: u32::try_from(settings.unsigned("max-concurrent-streams"))
                .expect("the flag table limits this value to `u32`"),
            grpc_keepalive_interval: positive(settings.duration("grpc-keepalive-interval")),
            grpc_keepalive_timeout: positive(settings.duration("grpc-keepalive-timeout")),
            client_security: Security::for_clients(settings)?,
            peer_security: Security::for_peers(settings)?,
            raft_read_timeout: peer_timeout(settings, "raft-read-timeout"),
            raft_write_timeout: peer_timeout(settings, "raft-write-timeout"),
            socket_reuse_port: settings.bool("socket-reuse-port"),
            warning_apply_duration: settings.duration_or_zero("warning-apply-duration"),
            warning_unary_request_duration: settings
                .duration_or_zero("warning-unary-request-duration"),
            watch_progress_notify_interval: watch_progress_interval(settings),
            auth_token: settings.text("auth-token"),
            auth_token_ttl: Duration::from_secs(settings.unsigned("auth-token-ttl")),
            bcrypt_cost: BCRYPT_COST_DEFAULT,
            required_auth: RequiredAuth::new(settings),
            gateway: settings.bool("enable-grpc-gateway"),
            profiles: settings.bool("enable-pprof") || log.level == LogLevel::Debug,
            cors: settings.list("cors"),
            host_whitelist: settings.list("host-whitelist"),
            metrics_extensive: settings.text("metrics") == "extensive",
            log,
            tracing: Tracing::new(settings),
            backups: Backups::new(settings)?,
            backup_key_file: super::backups::shown_key_file(settings),
            logged_flags: logged_flags::values(settings),
            notices,
            name,
        };
        if settings.text("data-dir").is_empty() {
            let notice = Notice::warn("'data-dir' was empty; using default");
            let directory = config.data_dir.display();
            config.notices.push(notice.with("data-dir", directory));
        }
        if settings.bool("enable-pprof") {
            let notice = Notice::info("pprof is enabled").with("path", "/debug/pprof");
            config.notices.push(notice);
        }
        config
            .notices
            .extend(super::unenforced::in_settings(settings));
        config.notices.extend(extensions::check(settings, &config)?);
        config.set_bcrypt_cost(settings.unsigned("bcrypt-cost"));
        config.advertise_default_host(default_host);
        config.prepare_discovery();
        Ok(config)
    }

    fn set_bcrypt_cost(&mut self, cost: u64) {
        match u32::try_from(cost) {
            Ok(cost) if BCRYPT_COSTS.contains(&cost) => self.bcrypt_cost = cost,
            _ => self.notices.push(
                Notice::warn("use default bcrypt cost instead of the invalid given cost")
                    .with("min-cost", BCRYPT_COSTS.start())
                    .with("max-cost", BCRYPT_COSTS.end())
                    .with("default-cost", BCRYPT_COST_DEFAULT)
                    .with("given-cost", cost),
            ),
        }
    }

    /// Returns `--election-timeout`, rounded down to a whole number of heartbeat intervals.
    pub fn election_timeout(&self) -> Duration {
        self.heartbeat_interval * self.election_ticks
    }

    /// Returns the request timeout: 5 s for queueing and disk I/O, plus two election timeouts.
    pub fn request_timeout(&self) -> Duration {
        timeouts::request(self.election_timeout())
    }

    /// Returns the minimum lease TTL in seconds: 1.5 election timeouts, rounded up.
    pub(crate) fn min_lease_ttl(&self) -> i64 {
        let ticks = 3 * self.election_ticks / 2;
        i64::try_from((self.heartbeat_interval * ticks).as_millis().div_ceil(1000))
            .expect("the election timeout has an upper bound")
    }

    /// Returns how long the member may be without a leader before it cancels watches that require a
    /// leader.
    pub(crate) fn leader_loss_timeout(&self) -> Duration {
        LeaderWatch::ELECTIONS * self.election_timeout()
    }

    /// Returns the effective `--replace-members-after`. `quorate_core::decisions::policy` waits for at least
    /// three election timeouts.
    pub(crate) fn replace_members_after(&self) -> Duration {
        match self.policies.replace_members_after {
            Duration::ZERO => Duration::ZERO,
            given => given.max(3 * self.election_timeout()),
        }
    }

    pub(crate) fn root_password(&self) -> Option<&str> {
        self.required_auth.as_ref()?.root_password.as_deref()
    }

    /// Returns the URLs of all listeners.
    pub(crate) fn listen_urls(&self) -> impl Iterator<Item = &Url> {
        let urls = self.listen_client_urls.iter();
        urls.chain(&self.listen_client_http_urls)
            .chain(&self.listen_metrics_urls)
            .chain(&self.listen_peer_urls)
    }

    /// Returns the directory of the WAL segments.
    pub fn wal_dir(&self) -> PathBuf {
        self.dedicated_wal_dir
            .clone()
            .unwrap_or_else(|| self.data_dir.join("member").join("wal"))
    }

    /// Returns the directory of the checkpoint (`db`) file.
    pub(crate) fn snap_dir(&self) -> PathBuf {
        self.data_dir.join("member").join("snap")
    }
}

fn policies(settings: &Settings) -> Policies {
    Policies {
        promote_learners_after: settings.duration_or_zero("promote-learners-after"),
        replace_members_after: settings.duration_or_zero("replace-members-after"),
        leave_slow_disk_after: settings.duration_or_zero("leave-slow-disk-after"),
    }
}

fn saturating_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Reads the flag that sets a timeout for peer connections. As in etcd, a value below the default
/// of 5 s is raised to 5 s. Peers send keepalive heartbeats at an interval that assumes the default
/// timeout, so a shorter timeout could expire on a healthy but idle connection.
fn peer_timeout(settings: &Settings, flag: &str) -> Duration {
    settings.duration_or_zero(flag).max(limits::IO_TIMEOUT)
}

fn watch_progress_interval(settings: &Settings) -> Duration {
    match settings.duration("watch-progress-notify-interval") {
        0 => WATCH_PROGRESS_DEFAULT,
        nanos => positive(nanos).unwrap_or_default().max(WATCH_PROGRESS_MIN),
    }
}

/// Converts nanoseconds to a `Duration`. Returns `None` if the value is zero or negative.
pub(super) fn positive(nanoseconds: i64) -> Option<Duration> {
    (nanoseconds > 0).then(|| Duration::from_nanos(nanoseconds.unsigned_abs()))
}

/// Parses a positive duration in Go's syntax, such as the `ttl` option of `--auth-token`.
pub(crate) fn go_duration(text: &str) -> Result<Duration, String> {
    let nanoseconds = duration::parse(text).map_err(|error| error.short_reason().to_owned())?;
    positive(nanoseconds).ok_or_else(|| format!("the TTL must be positive, got {text}"))
}

/// As in etcd 3.6, the other values are ignored, even `write-only-drop-data`.
pub(super) fn v2_policy(settings: &Settings) -> V2Policy {
    match settings.text("v2-deprecation").as_str() {
        "write-only-skip-check" => V2Policy::Discard,
        _ => V2Policy::Refuse,
    }
}
