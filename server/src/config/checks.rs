//! Validates the settings. etcd's checks run first, in etcd's order and with its messages, followed
//! by the checks for features that Quorate does not support.

use std::time::Duration;

use quorate_core::state::apply::v2_data::V2Policy;
use quorate_etcd_cli::go::duration;

use super::ConfigError;
use super::flags::Support;
use super::member::v2_policy;
use super::notice::Notice;
use super::retention::Retention;
use super::settings::Settings;
use super::url::Url;

/// The source of the settings. etcd validates a command line and a configuration file slightly
/// differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// Command-line flags and environment variables.
    CommandLine,
    /// A configuration file, which replaces etcd's flags and environment variables.
    File,
}

/// Maximum value of `--election-timeout`.
const ELECTION_MS_MAX: u64 = 50_000;
/// The largest recommended `--max-request-bytes`. A larger value is accepted with a warning.
const REQUEST_BYTES_RECOMMENDED: u64 = 10 << 20;
/// A larger `--quota-backend-bytes` is accepted with a warning.
const QUOTA_BYTES_RECOMMENDED: i64 = 8 << 30;

/// Validates all settings except those for logging, and returns the notices to log.
pub(super) fn check(settings: &Settings, origin: Origin) -> Result<Vec<Notice>, ConfigError> {
    let mut notices = Vec::new();
    if settings.text("discovery-fallback") == "proxy" {
        return Err(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\""
                .into(),
        );
    }
    check_urls(settings, &mut notices)?;
    check_cluster(settings)?;
    check_raft_timing(settings)?;
    check_advertised(settings, origin)?;
    retention(settings)?;
    check_tracing_and_gates(settings)?;
    if settings.duration("compact-hash-check-time") <= 0 {
        let given = duration::format_nanos(settings.duration("compact-hash-check-time"));
        return Err(format!("--compact-hash-check-time must be >0 (set to {given})").into());
    }
    for flag in [
        "corrupt-check-time", // etcd accepts a negative interval, and panics later.
        "promote-learners-after",
        "replace-members-after",
        "leave-slow-disk-after",
        "scrub-interval",
    ] {
        if settings.duration(flag) < 0 {
            let given = duration::format_nanos(settings.duration(flag));
            return Err(format!("--{flag} must be >=0 (set to {given})").into());
        }
    }
    if settings.text("name") == "default" {
        let message = "it isn't recommended to use default name, please set a value for --name. \
                       Note that etcd might run into issue when multiple members have the same \
                       default name";
        notices.push(Notice::warn(message).with("name", "default"));
    }
    check_tls(settings)?;
    check_supported(settings, &mut notices)?;
    warn_about_sizes(settings, &mut notices);
    Ok(notices)
}

fn check_urls(settings: &Settings, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    check_bindable(&settings.urls("listen-peer-urls"))?;
    check_bindable(&settings.urls("listen-client-urls"))?;
    check_bindable(&settings.urls("listen-client-http-urls"))?;
    if settings.urls("listen-client-http-urls").is_empty() {
        let message =
            "Running http and grpc server on single port. This is not recommended for production.";
        notices.push(Notice::warn(message));
    }
    check_bindable(&settings.urls("listen-metrics-urls"))?;
    check_reachable(&settings.urls("initial-advertise-peer-urls")).map_err(|reason| {
        let urls = settings.list("initial-advertise-peer-urls").join(",");
        format!("--initial-advertise-peer-urls {urls:?} must be \"host:port\" ({reason})")
    })?;
    check_reachable(&settings.urls("advertise-client-urls")).map_err(|reason| {
        let urls = settings.list("advertise-client-urls").join(",");
        format!(
            "--advertise-client-urls {urls:?} must be in the format \"host:port\", \"unix:/path/to/socket\" or \
             \"unixs:/path/to/socket\" ({reason})"
        )
    })?;
    Ok(())
}

/// Checks that each TCP listen URL has an IP address or `localhost` as its host.
fn check_bindable(urls: &[Url]) -> Result<(), ConfigError> {
    let mut tcp_urls = urls.iter().filter(|url| !url.scheme.is_unix());
    match tcp_urls.find(|url| url.host != "localhost" && url.ip().is_none()) {
        Some(url) => Err(format!("expected IP in URL for binding ({url})").into()),
        None => Ok(()),
    }
}

fn check_reachable(urls: &[Url]) -> Result<(), String> {
    let mut tcp_urls = urls.iter().filter(|url| !url.scheme.is_unix());
    match tcp_urls.find(|url| url.host.is_empty()) {
        Some(url) => Err(format!("unexpected empty host ({url})")),
        None => Ok(()),
    }
}

fn check_cluster(settings: &Settings) -> Result<(), ConfigError> {
    let endpoints = settings.list("discovery-endpoints");
    let by_dns = !settings.text("discovery-srv").is_empty();
    // `--initial-cluster` has a non-empty default, so it conflicts with discovery only if it is set
    // explicitly.
    let given = settings.is_set("initial-cluster") && !settings.text("initial-cluster").is_empty();
    let sources = [given, by_dns, !endpoints.is_empty()];
    if sources.into_iter().filter(|is_set| *is_set).count() > 1 {
        return Err(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                    \"discovery-endpoints\" or \"discovery-srv\""
                .into(),
        );
    }
    if settings.text("discovery-token").is_empty() != endpoints.is_empty() {
        return Err("both --discovery-token and --discovery-endpoints must be set".into());
    }
    if endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
        return Err("--discovery-endpoints must not contain empty endpoints".into());
    }
    Ok(())
}

fn check_raft_timing(settings: &Settings) -> Result<(), ConfigError> {
    let heartbeat_ms = settings.unsigned("heartbeat-interval");
    let election_ms = settings.unsigned("election-timeout");
    if heartbeat_ms == 0 {
        return Err("--heartbeat-interval must be >0 (set to 0ms)".into());
    }
    if election_ms == 0 {
        return Err("--election-timeout must be >0 (set to 0ms)".into());
    }
    if heartbeat_ms.saturating_mul(5) > election_ms {
        return Err(format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat_ms}ms]"
        )
        .into());
    }
    if election_ms > ELECTION_MS_MAX {
        return Err(format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
        )
        .into());
    }
    Ok(())
}

fn check_advertised(settings: &Settings, origin: Origin) -> Result<(), ConfigError> {
    let lacks_advertise_urls = origin == Origin::CommandLine
        && settings.is_set("listen-client-urls")
        && !settings.is_set("advertise-client-urls");
    if lacks_advertise_urls || settings.urls("advertise-client-urls").is_empty() {
        return Err(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
                .into(),
        );
    }
    for flag in [
        "listen-peer-urls",
        "listen-client-urls",
        "initial-advertise-peer-urls",
    ] {
        if settings.urls(flag).is_empty() {
            return Err(format!("--{flag} must not be empty").into());
        }
    }
    Ok(())
}

/// Parses the auto-compaction flags. If the retention is a plain number, it counts hours in
/// `periodic` mode and revisions in `revision` mode. Any other retention is parsed as a Go
/// duration.
pub(super) fn retention(settings: &Settings) -> Result<Retention, ConfigError> {
    let text = settings.text("auto-compaction-retention");
    let by_revisions = match settings.text("auto-compaction-mode").as_str() {
        "periodic" => false,
        "revision" => true,
        "" => return Err("undefined auto-compaction-mode".into()),
        other => return Err(format!("unknown auto-compaction-mode {other:?}").into()),
    };
    let number = text.parse::<u32>().ok();
    let nanos = match number {
        Some(number) if by_revisions => i64::from(number),
        Some(hours) => i64::from(hours).saturating_mul(3_600_000_000_000),
        None if text.is_empty() => 0,
        None => duration::parse(&text).map_err(|_| {
            format!("error parsing CompactionRetention: time: invalid duration {text:?}")
        })?,
    };
    let Ok(amount) = u64::try_from(nanos) else {
        // Reject a negative retention. etcd does not check for it, and panics at startup.
        let message = format!("--auto-compaction-retention must be >=0 (set to {text})");
        return Err(message.into());
    };
    Ok(match amount {
        0 => Retention::All,
        _ if by_revisions => Retention::Revisions(nanos),
        amount => Retention::Time(Duration::from_nanos(amount)),
    })
}

fn check_tracing_and_gates(settings: &Settings) -> Result<(), ConfigError> {
    let rate = settings.signed("distributed-tracing-sampling-rate");
    if settings.bool("enable-distributed-tracing") && !(0..=1_000_000).contains(&rate) {
        let bound = if rate < 0 {
            "must be positive"
        } else {
            "must be less than 1000000"
        };
        return Err(format!(
            "distributed tracing configurition is not valid: (tracing sampling rate {bound})"
        )
        .into());
    }
    let gates = settings.gates();
    if gates.enabled("LeaseCheckpointPersist") && !gates.enabled("LeaseCheckpoint") {
        return Err(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint".into()
        );
    }
    Ok(())
}

fn check_tls(settings: &Settings) -> Result<(), ConfigError> {
    let versions = ["TLS1.2", "TLS1.3"];
    let version_index = |flag: &str| {
        let version = settings.text(flag);
        let version_index = versions.iter().position(|known| *known == version);
        match (version_index, version.is_empty()) {
            (None, false) => Err(ConfigError(format!(
                "unexpected TLS version {version:?} (must be one of: TLS1.2, TLS1.3)"
            ))),
            (version_index, _) => Ok(version_index),
        }
    };
    let min = version_index("tls-min-version")?;
    let max = version_index("tls-max-version")?;
    if let (Some(min), Some(max)) = (min, max)
        && min > max
    {
        let message = format!(
            "min version ({}) is greater than max version ({})",
            versions[min], versions[max]
        );
        return Err(message.into());
    }
    if min == Some(1) && !settings.list("cipher-suites").is_empty() {
        return Err("cipher suites cannot be configured when only TLS1.3 is enabled".into());
    }
    check_listeners(settings)
}

/// Checks the listen URLs for address conflicts and missing TLS certificates. etcd reports these
/// errors only later, when it opens its listeners.
fn check_listeners(settings: &Settings) -> Result<(), ConfigError> {
    let client_urls = settings.urls("listen-client-urls");
    let http_urls = settings.urls("listen-client-http-urls");
    let no_certificate =
        settings.text("cert-file").is_empty() && settings.text("key-file").is_empty();
    let lacks_tls = no_certificate && !settings.bool("auto-tls");
    let is_tls = |url: &&Url| url.scheme.is_tls();
    if lacks_tls && let Some(url) = client_urls.iter().chain(&http_urls).find(is_tls) {
        return Err(format!(
            "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
        )
        .into());
    }
    let is_shared = |url: &&Url| client_urls.iter().any(|it| it.address() == url.address());
    if let Some(url) = http_urls.iter().find(is_shared) {
        return Err(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
        )
        .into());
    }
    let metrics_urls = settings.urls("listen-metrics-urls");
    if lacks_tls && metrics_urls.iter().any(|url| url.scheme.is_tls()) {
        return Err(
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
                .into(),
        );
    }
    Ok(())
}

/// The flag that makes etcd defragment its database at startup.
const DEFRAG_THRESHOLD_FLAG: &str = "bootstrap-defrag-threshold-megabytes";

/// Deprecated flags, with etcd's warning for each.
const DEPRECATED: [(&str, &str); 2] = [
    (
        "max-snapshots",
        "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
    ),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user \
         input.",
    ),
];

/// Rejects unsupported flags and gates, and warns about flags that have no effect, so that no
/// setting is silently ignored.
fn check_supported(settings: &Settings, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    for flag in settings.set_flags() {
        // etcd's warning says that the value is ignored, which is false for this one.
        if flag.name == "v2-deprecation" && v2_policy(settings) == V2Policy::Discard {
            continue;
        }
        if let Some((_, message)) = DEPRECATED.iter().find(|(name, _)| *name == flag.name) {
            notices.push(Notice::warn(message));
        }
        match flag.support {
            Support::NotYet if settings.is_changed(flag) => {
                return Err(format!("--{} is not supported yet", flag.name).into());
            }
            // Quorate never defragments at startup. Log the message that etcd logs when it skips
            // defragmentation, because tools search for it.
            Support::NoEffect(reason) if flag.name == DEFRAG_THRESHOLD_FLAG => {
                notices.push(Notice::info("Skipping defragmentation").with("reason", reason))
            }
            Support::NoEffect(reason) if settings.is_changed(flag) => notices.push(
                Notice::warn("flag has no effect")
                    .with("flag", format!("--{}", flag.name))
                    .with("reason", reason),
            ),
            Support::Obsolete => notices.push(
                Notice::warn("flag is no longer supported - ignoring").with("flag-name", flag.name),
            ),
            Support::Works | Support::NotYet | Support::NoEffect(_) => {}
        }
    }
    let gates = settings.gates();
    if let Some(gate) = gates.changed().find(|gate| gate.support == Support::NotYet) {
        return Err(format!("feature gate {} is not supported yet", gate.name).into());
    }
    Ok(())
}

/// The number of file descriptors that etcd reserves for internal use. As in etcd, a member starts
/// only if its open file limit is above this number.
const FILE_DESCRIPTORS_RESERVED: u64 = 150;

/// Checks that the open file limit is high enough. `limit` is `None` if the limit is unknown.
pub(super) fn check_file_descriptors(limit: Option<u64>) -> Result<(), ConfigError> {
    match limit {
        Some(limit) if limit <= FILE_DESCRIPTORS_RESERVED => Err(format!(
            "file descriptor limit of etcd process is too low; please set higher (limit {limit}, recommended \
             {FILE_DESCRIPTORS_RESERVED})"
        )
        .into()),
        Some(_) | None => Ok(()),
    }
}

fn warn_about_sizes(settings: &Settings, notices: &mut Vec<Notice>) {
    let request_bytes = settings.unsigned("max-request-bytes");
    if request_bytes > REQUEST_BYTES_RECOMMENDED {
        notices.push(
            Notice::warn("exceeded recommended request limit")
                .with("max-request-bytes", request_bytes)
                .with("recommended-request-bytes", REQUEST_BYTES_RECOMMENDED),
        );
    }
    let quota_bytes = settings.signed("quota-backend-bytes");
    if quota_bytes > QUOTA_BYTES_RECOMMENDED {
        notices.push(
            Notice::warn("quota exceeds the maximum value")
                .with("quota-size-bytes", quota_bytes)
                .with("quota-maximum-size-bytes", QUOTA_BYTES_RECOMMENDED),
        );
    }
}
