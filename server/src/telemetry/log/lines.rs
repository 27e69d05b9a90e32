//! Log messages that match etcd's word for word, because external tools depend on them. Test
//! harnesses wait for `ready to serve client requests`, and dashboards match the others.

use std::fmt::Display;
use std::time::Duration;

use quorate_core::files::wal::Metadata;
use quorate_core::machine::node::ForcedNewCluster;
use quorate_core::primitives::types::{ClusterId, MemberId, Revision};
use quorate_core::protocol::interface::Applied;
use quorate_core::state::apply::Reconciliation;
use tracing::{error, info, warn};

pub(crate) use super::starting::starting_server;
pub(crate) use quorate_daemon::log::running;

use super::FATAL;
use crate::config::{
    Config, ConfigRejection, Discovery, Notice, NoticeLevel, duration_text, texts,
};
use crate::vitals::Phase;

/// The maximum number of top-level keys to log when a migration from etcd drops the data of the v2
/// API. This many keys are enough to identify the application that wrote the data, and do not flood
/// the log.
const V2_KEYS_LOGGED: usize = 20;

/// The protocols that a client listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// gRPC and HTTP on the same port.
    GrpcAndHttp,
    /// Only gRPC.
    Grpc,
    /// Only HTTP.
    Http,
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// Logs the notes and warnings collected while parsing the configuration.
pub(crate) fn notices(notices: &[Notice]) {
    for notice in notices {
        let fields: serde_json::Map<_, _> = notice
            .fields
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.as_str().into()))
            .collect();
        let more = serde_json::Value::Object(fields).to_string();
        match notice.level {
            NoticeLevel::Info => info!(more, "{}", notice.message),
            NoticeLevel::Warn => warn!(more, "{}", notice.message),
            NoticeLevel::Error => error!(more, "{}", notice.message),
        }
    }
}

/// Logs why the configuration was rejected. The process exits afterward.
pub(crate) fn refused(rejection: &ConfigRejection, arguments: &[String]) {
    notices(&rejection.notices);
    if let Some(variable) = &rejection.shadowed_variable {
        error!(
            target: FATAL,
            { "environment-variable" = %variable },
            "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
             environment variable or disable flag))"
        );
        return;
    }
    running(arguments);
    warn!(error = %rejection.error, "failed to verify flags");
}

/// Logs that `--force-new-cluster` is removing all other members.
pub(crate) fn forcing_new_cluster(metadata: Metadata, forced: &ForcedNewCluster) {
    let removed: Vec<_> = forced.removed.iter().map(|id| hex(id.0)).collect();
    info!(
        "cluster-id" = hex(metadata.cluster.0),
        "local-member-id" = hex(metadata.member.0),
        "removed-members" = removed.join(","),
        "number-of-discarded-entries" = forced.dropped,
        "forcing restart member"
    );
}

/// Logs that cluster discovery failed and that its token must not be reused.
pub(crate) fn discovery_failed(discovery: &Discovery, error: &impl Display) {
    warn!(
        "discovery-token" = discovery.token,
        "discovery-endpoints" = ?discovery.endpoints,
        %error,
        "failed to bootstrap; discovery token was already used"
    );
    warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
}

/// Logs whether the data directory is already initialized. Called before the directory is opened.
pub(crate) fn found_data_directory(config: &Config, member_initialized: bool) {
    let directory = config.data_dir.display().to_string();
    if member_initialized {
        info!(
            "data-dir" = directory,
            "dir-type" = "member",
            "server has already been initialized"
        );
    } else {
        info!(
            "data-dir" = directory,
            "dir-type" = "empty",
            "Initialize and start etcd server"
        );
    }
}

/// Logs the member ID and cluster ID, once they are known.
pub(crate) fn starting_member(member: MemberId, cluster: ClusterId) {
    info!(
        "local-member-id" = hex(member.0),
        "cluster-id" = hex(cluster.0),
        "starting local member"
    );
}

/// Logs that `--initial-election-tick-advance` is disabled. A member of a multi-member cluster then
/// waits a full election timeout at startup before it campaigns.
pub(crate) fn skipping_tick_advance(election_ticks: u32) {
    info!(
        "election-ticks" = election_ticks,
        "skipping initial election tick advance"
    );
}

/// Logs that the member's name and client URLs have been published to the cluster through Raft.
pub(crate) fn published_member(member: MemberId, cluster: ClusterId, config: &Config) {
    info!(
        "local-member-id" = hex(member.0),
        "local-member-attributes" =
            %format!("{{Name:{} ClientURLs:[{}]}}", config.name, texts(&config.advertise_client_urls).join(" ")),
        "cluster-id" = hex(cluster.0),
        "publish-timeout" = duration_text(config.request_timeout()),
        "published local member to cluster through raft"
    );
}

/// Logs the readiness message that test harnesses wait for.
pub(crate) fn ready_to_serve_client_requests() {
    info!("ready to serve client requests");
}

impl Traffic {
    fn as_str(self) -> &'static str {
        match self {
            Self::GrpcAndHttp => "grpc+http",
            Self::Grpc => "grpc",
            Self::Http => "http",
        }
    }
}

/// Logs that a TLS client listener is open.
pub(crate) fn serving_clients_securely(traffic: Traffic, address: &str) {
    let traffic = traffic.as_str();
    info!(traffic, address, "serving client traffic securely");
}

/// Logs that a plaintext client listener is open.
pub(crate) fn serving_clients_insecurely(traffic: Traffic, address: &str) {
    let traffic = traffic.as_str();
    info!(
        traffic,
        address, "serving client traffic insecurely; this is strongly discouraged!"
    );
}

/// Logs that a peer listener is open.
pub(crate) fn serving_peers(address: &str) {
    info!(address, "serving peer traffic");
}

/// Logs that a metrics listener is open.
pub(crate) fn serving_metrics(url: &str) {
    info!(address = url, "serving metrics");
}

/// Logs the member's URLs at the end of startup.
pub(crate) fn now_serving_urls(member: MemberId, config: &Config) {
    info!(
        "local-member-id" = hex(member.0),
        "initial-advertise-peer-urls" = ?texts(&config.initial_advertise_peer_urls),
        "listen-peer-urls" = ?texts(&config.listen_peer_urls),
        "advertise-client-urls" = ?texts(&config.advertise_client_urls),
        "listen-client-urls" = ?texts(&config.listen_client_urls),
        "listen-metrics-urls" = ?texts(&config.listen_metrics_urls),
        "now serving peer/client/metrics"
    );
}

/// Logs the duration of each startup phase.
pub(crate) fn started(phases: &[(Phase, Duration)]) {
    let total = phases.iter().map(|(_, took)| *took).sum();
    let durations = phases
        .iter()
        .map(|(phase, took)| format!("{} {}", phase.description(), duration_text(*took)));
    let phases = durations.collect::<Vec<_>>().join(", ");
    info!(took = duration_text(total), phases, "started");
}

/// Logs that a shutdown signal was received. `signal` is Go's name for it: `interrupt` or
/// `terminated`.
pub(crate) fn received_signal(signal: &str) {
    info!(signal, "received signal; shutting down");
}

/// Logs that shutdown has begun.
pub(crate) fn closing_server(config: &Config) {
    closing_line(config, false);
}

/// Logs that shutdown is complete.
pub(crate) fn closed_server(config: &Config) {
    closing_line(config, true);
}

fn closing_line(config: &Config, done: bool) {
    info!(
        name = config.name,
        "data-dir" = %config.data_dir.display(),
        "advertise-peer-urls" = ?texts(&config.initial_advertise_peer_urls),
        "advertise-client-urls" = ?texts(&config.advertise_client_urls),
        "{} etcd server",
        if done { "closed" } else { "closing" }
    );
}

pub(crate) const WAL_FAILED: &str =
    "cannot write the WAL; exiting because its state on disk is unknown";

/// Logs a fatal error. The caller then exits with status 1.
pub(crate) fn fatal(message: &str, error: &dyn Display) {
    error!(target: FATAL, error = %error, "{message}");
}

/// Logs that the compaction up to `revision` has finished.
pub(crate) fn finished_compaction(revision: Revision, took: Duration) {
    info!(
        "compact-revision" = revision.0,
        took = duration_text(took),
        "finished scheduled compaction"
    );
}

/// Logs that applying a request took longer than `--warning-apply-duration`.
pub(crate) fn slow_apply(applied: &Applied, expected: Duration) {
    warn!(
        took = duration_text(applied.took),
        "expected-duration" = duration_text(expected),
        prefix = "",
        request = applied.operation,
        succeeded = applied.succeeded,
        "apply request took too long"
    );
}

/// Logs that a WAL sync took longer than one second.
pub(crate) fn slow_fdatasync(took: Duration) {
    warn!(
        took = duration_text(took),
        "expected-duration" = "1s",
        "slow fdatasync"
    );
}

/// Logs the membership corrections and dropped v2 keys that result from migrating etcd's data.
pub(crate) fn reconciled(reconciliation: &Reconciliation) {
    for correction in &reconciliation.corrections {
        warn!(
            correction = correction.to_string(),
            "corrected the membership stored by etcd"
        );
    }
    let keys = &reconciliation.dropped_v2_keys;
    if !keys.is_empty() {
        warn!(
            count = keys.len(),
            keys = keys[..keys.len().min(V2_KEYS_LOGGED)].join(","),
            "v2 API keys are not migrated; copy them from a backup if you still need them"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LogConfig;
    use crate::config::testing::{config, rejection};
    use quorate_daemon::log::captured::{logged, normalize};

    fn lines(work: impl FnOnce()) -> Vec<String> {
        logged(&LogConfig::default(), work)
            .iter()
            .map(|line| normalize(line))
            .collect()
    }

    #[test]
    fn well_known_lines_match_etcd() {
        let config = config("--name=m1 --data-dir=d1");
        let lines = lines(|| {
            ready_to_serve_client_requests();
            serving_clients_insecurely(Traffic::GrpcAndHttp, "127.0.0.1:23790");
            now_serving_urls(MemberId(0x2e12_59d4_15f2_a040), &config);
            received_signal("terminated");
            closed_server(&config);
        });
        let urls = r#"["http://localhost:2380"],"#;
        assert_eq!(
            lines,
            [
                r#"{"level":"info","ts":"TS","caller":"log/lines.rs","msg":"ready to serve client requests"}"#.to_owned(),
                r#"{"level":"info","ts":"TS","caller":"log/lines.rs","msg":"serving client traffic insecurely; this is strongly discouraged!","traffic":"grpc+http","address":"127.0.0.1:23790"}"#.to_owned(),
                format!(
                    r#"{{"level":"info","ts":"TS","caller":"log/lines.rs","msg":"now serving peer/client/metrics","local-member-id":"2e1259d415f2a040","initial-advertise-peer-urls":{urls}"listen-peer-urls":{urls}"advertise-client-urls":["http://localhost:2379"],"listen-client-urls":["http://localhost:2379"],"listen-metrics-urls":[]}}"#
                ),
                r#"{"level":"info","ts":"TS","caller":"log/lines.rs","msg":"received signal; shutting down","signal":"terminated"}"#.to_owned(),
                format!(
                    r#"{{"level":"info","ts":"TS","caller":"log/lines.rs","msg":"closed etcd server","name":"m1","data-dir":"d1","advertise-peer-urls":{urls}"advertise-client-urls":["http://localhost:2379"]}}"#
                ),
            ]
        );
    }

    #[test]
    fn invalid_configuration_logs_arguments_and_reason() {
        let arguments = ["quorate".to_owned(), "foo".to_owned()];
        let invalid = rejection("foo", &[]);
        assert_eq!(
            lines(|| refused(&invalid, &arguments)),
            [
                r#"{"level":"info","ts":"TS","caller":"log/lines.rs","msg":"Running: ","args":["quorate","foo"]}"#,
                r#"{"level":"warn","ts":"TS","caller":"log/lines.rs","msg":"failed to verify flags","error":"\"foo\" is not a valid flag"}"#,
            ]
        );
        let rejection = rejection("--name=b", &[("ETCD_NAME", "a"), ("ETCD_X", "1")]);
        let shadowed = lines(|| refused(&rejection, &arguments));
        assert!(
            shadowed[0].starts_with(r#"{"level":"fatal","#)
                && shadowed[0].ends_with(r#""environment-variable":"ETCD_NAME"}"#)
        );
    }

    #[test]
    fn notices_carry_their_own_fields() {
        let notice = config("--name=m1").notices.pop().unwrap();
        assert_eq!(
            lines(|| notices(&[notice])),
            [
                r#"{"level":"warn","ts":"TS","caller":"log/lines.rs","msg":"'data-dir' was empty; using default","data-dir":"m1.etcd"}"#
            ]
        );
    }
}
