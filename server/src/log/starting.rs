//! The `starting an etcd server` log line, which lists the whole configuration with etcd's field
//! names and order.
//!
//! The line reports configured values, even for flags that have no effect in Quorate. Only etcd's
//! fields about its Go build and runtime are omitted.

use std::path::Path;

use serde_json::Value;
use tracing::info;

use crate::config::{Config, ETCD_VERSION, Url, duration_text, texts};
use crate::retention::Retention;

/// The v2 deprecation stage that etcd 3.7 reports, regardless of `--v2-deprecation`.
const V2_DEPRECATION: &str = "write-only";

/// Logs the whole configuration. Called once, before the member starts.
pub fn starting(config: &Config, member_initialized: bool) {
    let members: Vec<_> = fields(config, member_initialized)
        .into_iter()
        .map(|(name, value)| format!("\"{name}\":{value}"))
        .collect();
    let more = format!("{{{}}}", members.join(","));
    info!(more, "starting an etcd server");
}

fn fields(config: &Config, member_initialized: bool) -> Vec<(&'static str, Value)> {
    let mut fields = build_fields();
    fields.push(("member-initialized", member_initialized.into()));
    fields.extend(member_fields(config));
    fields.extend(cluster_fields(config, member_initialized));
    fields.extend(limit_fields(config));
    fields.extend(history_fields(config));
    fields.extend(flag_fields(config, DISCOVERY));
    fields.extend([
        (
            "downgrade-check-interval",
            config.announced.get("downgrade-check-time"),
        ),
        ("max-learners", config.max_learners.into()),
        ("v2-deprecation", V2_DEPRECATION.into()),
    ]);
    fields
}

fn build_fields() -> Vec<(&'static str, Value)> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    vec![
        ("quorate-version", env!("CARGO_PKG_VERSION").into()),
        ("etcd-version", ETCD_VERSION.into()),
        ("max-cpu-available", cores.into()),
    ]
}

fn member_fields(config: &Config) -> Vec<(&'static str, Value)> {
    let dedicated = config.dedicated_wal_dir.as_deref().map(path);
    let dedicated = dedicated.unwrap_or_else(|| "".into());
    let mut fields = vec![
        ("name", config.name.as_str().into()),
        ("data-dir", path(&config.data_dir)),
        ("wal-dir", dedicated.clone()),
        ("wal-dir-dedicated", dedicated),
        ("member-dir", path(&config.data_dir.join("member"))),
        ("force-new-cluster", config.force_new_cluster.into()),
        (
            "heartbeat-interval",
            duration_text(config.heartbeat_interval).into(),
        ),
        (
            "election-timeout",
            duration_text(config.election_timeout()).into(),
        ),
        (
            "initial-election-tick-advance",
            config.initial_election_tick_advance.into(),
        ),
    ];
    fields.extend(flag_fields(
        config,
        &[
            "snapshot-count",
            "max-wals",
            "max-snapshots",
            "snapshot-catchup-entries",
        ],
    ));
    fields
}

/// Returns the URL and bootstrap fields. As in etcd, the initial cluster and its token are blank if
/// the member already has data.
fn cluster_fields(config: &Config, member_initialized: bool) -> Vec<(&'static str, Value)> {
    let unless_initialized = |text: &str| if member_initialized { "" } else { text }.into();
    let state = if config.joins_existing_cluster {
        "existing"
    } else {
        "new"
    };
    let local = config.member_local_address();
    let local = local.map(|address| address.to_string()).unwrap_or_default();
    vec![
        (
            "initial-advertise-peer-urls",
            urls(&config.initial_advertise_peer_urls),
        ),
        ("listen-peer-urls", urls(&config.listen_peer_urls)),
        ("advertise-client-urls", urls(&config.advertise_client_urls)),
        ("listen-client-urls", urls(&config.listen_client_urls)),
        ("listen-metrics-urls", urls(&config.listen_metrics_urls)),
        ("local-address", local.into()),
        ("cors", config.cors.clone().into()),
        ("host-whitelist", config.host_whitelist.clone().into()),
        (
            "initial-cluster",
            unless_initialized(&config.initial_cluster),
        ),
        ("initial-cluster-state", state.into()),
        (
            "initial-cluster-token",
            unless_initialized(&config.initial_cluster_token),
        ),
    ]
}

fn limit_fields(config: &Config) -> Vec<(&'static str, Value)> {
    vec![
        ("quota-backend-bytes", config.quota_bytes.into()),
        ("max-request-bytes", config.max_request_bytes.into()),
        (
            "max-concurrent-streams",
            config.max_concurrent_streams.into(),
        ),
        ("pre-vote", config.pre_vote.into()),
        ("feature-gates", config.gates.to_string().into()),
    ]
}

fn history_fields(config: &Config) -> Vec<(&'static str, Value)> {
    // etcd formats a revision count as a duration in nanoseconds.
    let retention = match config.retention {
        Retention::All => "0s".to_owned(),
        Retention::Time(period) => duration_text(period),
        Retention::Revisions(count) => format!("{count}ns"),
    };
    vec![
        (
            "initial-corrupt-check",
            config.gates.enabled("InitialCorruptCheck").into(),
        ),
        (
            "corrupt-check-time-interval",
            duration_text(config.corrupt_check_interval).into(),
        ),
        (
            "compact-check-time-interval",
            duration_text(config.compact_hash_check_interval).into(),
        ),
        (
            "auto-compaction-mode",
            config.announced.get("auto-compaction-mode"),
        ),
        ("auto-compaction-retention", retention.as_str().into()),
        ("auto-compaction-interval", retention.into()),
    ]
}

/// The discovery flags, whose log fields have the same names as the flags.
const DISCOVERY: &[&str] = &[
    "discovery-token",
    "discovery-endpoints",
    "discovery-dial-timeout",
    "discovery-request-timeout",
    "discovery-keepalive-time",
    "discovery-keepalive-timeout",
    "discovery-insecure-transport",
    "discovery-insecure-skip-tls-verify",
    "discovery-cert",
    "discovery-key",
    "discovery-cacert",
    "discovery-user",
];

fn flag_fields(config: &Config, flags: &[&'static str]) -> Vec<(&'static str, Value)> {
    let named = flags.iter().map(|flag| (*flag, config.announced.get(flag)));
    named.collect()
}

fn path(path: &Path) -> Value {
    path.display().to_string().into()
}

fn urls(urls: &[Url]) -> Value {
    texts(urls).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{LogConfig, Outcome, parse};
    use quorate_daemon::log::captured::logged;

    /// The fields that etcd 3.7.4 logs, in order.
    const ETCD_FIELDS: &str = "etcd-version git-sha go-version go-os go-arch max-cpu-set max-cpu-available \
        member-initialized name data-dir wal-dir wal-dir-dedicated member-dir force-new-cluster heartbeat-interval \
        election-timeout initial-election-tick-advance snapshot-count max-wals max-snapshots snapshot-catchup-entries \
        initial-advertise-peer-urls listen-peer-urls advertise-client-urls listen-client-urls listen-metrics-urls \
        local-address cors host-whitelist initial-cluster initial-cluster-state initial-cluster-token \
        quota-backend-bytes max-request-bytes max-concurrent-streams pre-vote feature-gates initial-corrupt-check \
        corrupt-check-time-interval compact-check-time-interval auto-compaction-mode auto-compaction-retention \
        auto-compaction-interval discovery-token discovery-endpoints discovery-dial-timeout \
        discovery-request-timeout discovery-keepalive-time discovery-keepalive-timeout discovery-insecure-transport \
        discovery-insecure-skip-tls-verify discovery-cert discovery-key discovery-cacert discovery-user \
        downgrade-check-interval max-learners v2-deprecation";

    /// The etcd fields that describe its Go build and runtime, which Quorate omits.
    const OMITTED_FIELDS: [&str; 5] = ["git-sha", "go-version", "go-os", "go-arch", "max-cpu-set"];

    fn config(line: &str) -> Config {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        match parse(&arguments, &[]) {
            Outcome::Run(config) => *config,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn fields_match_etcd_names_and_order() {
        let fields = fields(&config("--name=m1"), false);
        let names: Vec<_> = fields.iter().map(|(name, _)| *name).collect();
        let mut expected = vec!["quorate-version"];
        let etcd_fields = ETCD_FIELDS.split_whitespace();
        expected.extend(etcd_fields.filter(|name| !OMITTED_FIELDS.contains(name)));
        assert_eq!(names, expected);
    }

    #[test]
    fn configured_values_are_logged_even_if_ignored() {
        let config = config(
            "--name=m1 --wal-dir=w --snapshot-catchup-entries=1000 --snapshot-count=7 --v2-deprecation=gone \
             --auto-compaction-mode=revision --auto-compaction-retention=5 --downgrade-check-time=90s \
             --feature-gates=CompactHashCheck=true,AllBeta=false --initial-election-tick-advance=false",
        );
        let lines = logged(&LogConfig::default(), || starting(&config, true));
        let logged_fields: Value = serde_json::from_str(&lines[0]).unwrap();
        for (name, expected) in [
            ("msg", "starting an etcd server".into()),
            ("member-initialized", true.into()),
            ("wal-dir", "w".into()),
            ("snapshot-catchup-entries", 1000.into()),
            ("snapshot-count", 7.into()),
            ("v2-deprecation", Value::from("write-only")),
            ("auto-compaction-mode", "revision".into()),
            ("auto-compaction-retention", "5ns".into()),
            ("downgrade-check-interval", "1m30s".into()),
            ("initial-election-tick-advance", false.into()),
            ("initial-cluster", "".into()),
            ("discovery-dial-timeout", "2s".into()),
            ("max-concurrent-streams", u32::MAX.into()),
            (
                "feature-gates",
                "AllBeta=false,CompactHashCheck=true,FastLeaseKeepAlive=false,NonBlockingDefrag=false,TxnModeWriteWithSharedBuffer=false"
                    .into(),
            ),
        ] {
            assert_eq!(logged_fields[name], expected, "{name}");
        }
        assert!(lines[0].contains(r#""snapshot-catchup-entries":1000,"#));
    }
}
