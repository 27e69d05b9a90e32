//! The `starting an etcd server` log line, which lists the whole configuration with etcd's field
//! names and order.
//!
//! The line reports configured values, even for flags that have no effect in Quorate. Only etcd's
//! fields about its Go build and runtime are omitted. A second line lists the effective values of
//! Quorate's own settings.

use serde_json::Value;
use tracing::info;

use crate::config::retention::Retention;
use crate::config::{Config, ETCD_VERSION, duration_text, secrets, texts};

/// The v2 deprecation stage that etcd 3.7 reports, regardless of `--v2-deprecation`.
const V2_DEPRECATION: &str = "write-only";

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

/// Logs the whole configuration. Called once, before the member starts.
pub(crate) fn starting_server(config: &Config, member_initialized: bool) {
    let more = fields(config, member_initialized).to_json();
    info!(more, "starting an etcd server");
    let more = extension_fields(config).to_json();
    info!(more, "effective Quorate settings");
}

/// Log fields, in the order in which they were added.
#[derive(Default)]
struct Fields(Vec<(&'static str, Value)>);

impl Fields {
    fn to_json(&self) -> String {
        let pairs = self
            .0
            .iter()
            .map(|(name, value)| format!("\"{name}\":{value}"));
        format!("{{{}}}", pairs.collect::<Vec<_>>().join(","))
    }

    fn add(&mut self, name: &'static str, value: impl Into<Value>) {
        self.0.push((name, value.into()));
    }

    /// Adds a field with the name and value of each flag.
    fn add_flags(&mut self, config: &Config, flags: &[&'static str]) {
        for flag in flags {
            self.add(flag, config.logged_flags[flag].clone());
        }
    }
}

fn fields(config: &Config, member_initialized: bool) -> Fields {
    let mut out = Fields::default();
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    out.add("quorate-version", env!("CARGO_PKG_VERSION"));
    out.add("etcd-version", ETCD_VERSION);
    out.add("max-cpu-available", cpus);
    out.add("member-initialized", member_initialized);
    add_member(&mut out, config);
    add_cluster(&mut out, config, member_initialized);
    out.add("quota-backend-bytes", config.quota_bytes);
    out.add("max-request-bytes", config.max_request_bytes);
    out.add("max-concurrent-streams", config.max_concurrent_streams);
    out.add("pre-vote", config.pre_vote);
    out.add("feature-gates", config.gates.to_string());
    add_checks_and_compaction(&mut out, config);
    out.add_flags(config, DISCOVERY);
    let downgrade_check = config.logged_flags["downgrade-check-time"].clone();
    out.add("downgrade-check-interval", downgrade_check);
    out.add("max-learners", config.max_learners);
    out.add("v2-deprecation", V2_DEPRECATION);
    out
}

fn add_member(out: &mut Fields, config: &Config) {
    let wal_dir = config.dedicated_wal_dir.clone().unwrap_or_default();
    let member_dir = config.data_dir.join("member");
    out.add("name", config.name.as_str());
    out.add("data-dir", config.data_dir.to_string_lossy());
    out.add("wal-dir", wal_dir.to_string_lossy());
    out.add("wal-dir-dedicated", wal_dir.to_string_lossy());
    out.add("member-dir", member_dir.to_string_lossy());
    out.add("force-new-cluster", config.force_new_cluster);
    let heartbeat = duration_text(config.heartbeat_interval);
    out.add("heartbeat-interval", heartbeat);
    out.add("election-timeout", duration_text(config.election_timeout()));
    let tick_advance = config.initial_election_tick_advance;
    out.add("initial-election-tick-advance", tick_advance);
    out.add_flags(
        config,
        &[
            "snapshot-count",
            "max-wals",
            "max-snapshots",
            "snapshot-catchup-entries",
        ],
    );
}

/// Adds the log fields for the member's URLs and bootstrap settings. As in etcd, the fields for the
/// initial cluster and its token are blank if the member already has data.
fn add_cluster(out: &mut Fields, config: &Config, member_initialized: bool) {
    for (name, urls) in [
        (
            "initial-advertise-peer-urls",
            &config.initial_advertise_peer_urls,
        ),
        ("listen-peer-urls", &config.listen_peer_urls),
        ("advertise-client-urls", &config.advertise_client_urls),
        ("listen-client-urls", &config.listen_client_urls),
        ("listen-metrics-urls", &config.listen_metrics_urls),
    ] {
        out.add(name, texts(urls));
    }
    let local = config.member_local_address().map(|ip| ip.to_string());
    out.add("local-address", local.unwrap_or_default());
    out.add("cors", config.cors.clone());
    out.add("host-whitelist", config.host_whitelist.clone());
    let (cluster, token) = match member_initialized {
        true => ("", ""),
        false => (&*config.initial_cluster, &*config.initial_cluster_token),
    };
    let state = match config.joins_existing_cluster {
        true => "existing",
        false => "new",
    };
    out.add("initial-cluster", cluster);
    out.add("initial-cluster-state", state);
    out.add("initial-cluster-token", token);
}

fn add_checks_and_compaction(out: &mut Fields, config: &Config) {
    let initial_check = config.gates.enabled("InitialCorruptCheck");
    let corrupt_check = duration_text(config.corrupt_check_interval);
    let compact_check = duration_text(config.compact_hash_check_interval);
    // With revision-based retention, etcd logs the number of revisions as if it were a duration in
    // nanoseconds. Use the same format.
    let retention = match config.retention {
        Retention::All => "0s".to_owned(),
        Retention::Time(period) => duration_text(period),
        Retention::Revisions(count) => format!("{count}ns"),
    };
    out.add("initial-corrupt-check", initial_check);
    out.add("corrupt-check-time-interval", corrupt_check);
    out.add("compact-check-time-interval", compact_check);
    out.add_flags(config, &["auto-compaction-mode"]);
    out.add("auto-compaction-retention", retention.as_str());
    out.add("auto-compaction-interval", retention);
}

fn extension_fields(config: &Config) -> Fields {
    let mut out = Fields::default();
    let (policies, repair) = (&config.policies, &config.repair);
    let target = config.backups.as_ref().map_or("", |it| &it.address);
    out.add("backup-dir", target);
    out.add("backup-key-file", config.backup_key_file.as_str());
    out.add_flags(config, &["backup-image-interval", "backup-retention"]);
    out.add("require-auth", config.required_auth.is_some());
    let password = config.root_password().map_or("", |_| secrets::HIDDEN);
    out.add("initial-root-password", password);
    for (name, duration) in [
        ("promote-learners-after", policies.promote_learners_after),
        ("replace-members-after", config.replace_members_after()),
        ("leave-slow-disk-after", policies.leave_slow_disk_after),
        ("scrub-interval", repair.scrub_interval.unwrap_or_default()),
    ] {
        out.add(name, duration_text(duration));
    }
    out.add("adaptive-availability", repair.adaptive_availability);
    out.add("auto-rejoin", repair.auto_rejoin);
    out.add("value-cache-bytes", config.value_cache_bytes.unwrap_or(0));
    let quotas = Value::from_iter(config.prefix_quotas.clone());
    out.add("prefix-quota-bytes", quotas);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LogConfig;
    use crate::config::testing::config;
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

    /// The fields of etcd's startup log line that Quorate omits. They describe etcd's Go build and
    /// runtime.
    const OMITTED_FIELDS: [&str; 5] = ["git-sha", "go-version", "go-os", "go-arch", "max-cpu-set"];

    #[test]
    fn fields_match_etcd_names_and_order() {
        let fields = fields(&config("--name=m1"), false);
        let names: Vec<_> = fields.0.iter().map(|(name, _)| *name).collect();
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
        let lines = logged(&LogConfig::default(), || starting_server(&config, true));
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
