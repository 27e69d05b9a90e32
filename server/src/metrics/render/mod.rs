//! Renders the `/metrics` response by mapping each internal metric to its exported name, labels and
//! help text.

mod clients;
mod vitals;
mod work;

use std::sync::{Arc, PoisonError};

pub use self::vitals::render_start;

use super::exposition::{Exposition, Type};
use super::grpc::{CODES, METHODS};
use super::{Gauges, HealthCheck, Metrics, PeerMetrics, REQUEST_TYPES};
use crate::config::{ETCD_VERSION, GATES};
use crate::process::ProcessStats;

impl Metrics {
    /// Returns the body of the `/metrics` response.
    pub fn render(&self, gauges: &Gauges) -> String {
        let mut out = Exposition::default();
        self.write_server(gauges, &mut out);
        self.write_consensus(gauges, &mut out);
        self.write_requests(&mut out);
        self.write_clients(&mut out);
        self.write_health(&mut out);
        self.write_disk(&mut out);
        self.write_store(gauges, &mut out);
        self.write_work(gauges, &mut out);
        vitals::write_vitals(&self.vitals, &mut out);
        self.write_peers(gauges, &mut out);
        self.write_grpc(&mut out);
        write_process(&mut out);
        out.into_text()
    }

    fn write_server(&self, gauges: &Gauges, out: &mut Exposition) {
        let flag = |value: bool| f64::from(u8::from(value));
        let local = hex(self.identity.member.0);
        out.gauge(
            "etcd_server_has_leader",
            "1 if this member has a leader, 0 otherwise.",
            flag(gauges.has_leader),
        );
        out.gauge(
            "etcd_server_is_leader",
            "1 if this member is the leader, 0 otherwise.",
            flag(gauges.is_leader),
        );
        out.gauge(
            "etcd_server_is_learner",
            "1 if this member is a learner, 0 otherwise.",
            flag(gauges.is_learner),
        );
        let help = "Always 1; the server_id label is this member's ID in hexadecimal.";
        out.number(
            "etcd_server_id",
            Type::Gauge,
            help,
            &[("server_id", &local)],
            1.0,
        );
        let help =
            "Always 1; the server_version label is the etcd version that this member reports.";
        out.number(
            "etcd_server_version",
            Type::Gauge,
            help,
            &[("server_version", ETCD_VERSION)],
            1.0,
        );
        if let Some(version) = &gauges.cluster_version {
            let help = "Always 1; the cluster_version label is the cluster version.";
            let version = version
                .rsplit_once('.')
                .map_or(version.as_str(), |(minor, _)| minor);
            out.number(
                "etcd_cluster_version",
                Type::Gauge,
                help,
                &[("cluster_version", version)],
                1.0,
            );
        }
        for gate in &GATES {
            let labels = [("name", gate.name), ("stage", gate.stage.label())];
            let help = "1 if the feature gate is enabled, 0 otherwise.";
            out.number(
                "etcd_server_feature_enabled",
                Type::Gauge,
                help,
                &labels,
                flag(self.identity.gates.enabled(gate.name)),
            );
        }
        let help = "Storage quota in bytes, above which writes are rejected.";
        out.gauge(
            "etcd_server_quota_backend_bytes",
            help,
            gauges.quota_bytes.max(0) as f64,
        );
        for (member, alarm) in &gauges.alarms {
            let labels = [("alarm_type", *alarm), ("server_id", &hex(member.0))];
            out.number(
                "etcd_debugging_server_alarms",
                Type::Gauge,
                "1 for each active alarm.",
                &labels,
                1.0,
            );
        }
    }

    fn write_consensus(&self, gauges: &Gauges, out: &mut Exposition) {
        if let Some(changes) = gauges.leader_changes {
            out.counter(
                "etcd_server_leader_changes_seen_total",
                "Number of leader changes seen by this member.",
                changes,
            );
        }
        out.gauge(
            "etcd_server_proposals_committed_total",
            "Raft commit index of this member.",
            gauges.committed as f64,
        );
        out.gauge(
            "etcd_server_proposals_applied_total",
            "Index of the last Raft entry applied by this member.",
            gauges.applied as f64,
        );
        out.gauge(
            "etcd_server_proposals_pending",
            "Number of proposals waiting to be committed and applied.",
            gauges.proposals_pending as f64,
        );
        let failed = self.proposals_failed.value();
        out.counter(
            "etcd_server_proposals_failed_total",
            "Number of failed proposals.",
            failed,
        );
        let help = "Number of failed linearizable reads.";
        out.counter(
            "etcd_server_read_indexes_failed_total",
            help,
            self.read_indexes_failed.value(),
        );
        let help = "Number of slow linearizable reads.";
        out.counter(
            "etcd_server_slow_read_indexes_total",
            help,
            self.read_indexes_slow.value(),
        );
    }

    fn write_requests(&self, out: &mut Exposition) {
        for (index, request_type) in REQUEST_TYPES.iter().enumerate() {
            for (succeeded, success) in [(false, "false"), (true, "true")] {
                let durations = self.threads.request_duration(index, succeeded);
                if durations.count() > 0 {
                    let labels = [("success", success), ("type", *request_type)];
                    let help = "Request latency in seconds, by request type.";
                    out.histogram(
                        "etcd_server_request_duration_seconds",
                        help,
                        &labels,
                        &durations,
                    );
                }
            }
        }
        for (succeeded, success) in [(false, "false"), (true, "true")] {
            let durations = self.threads.range_duration(succeeded);
            if durations.count() > 0 {
                let help = "Latency of range reads from the store, in seconds.";
                out.histogram(
                    "etcd_server_range_duration_seconds",
                    help,
                    &[("success", success)],
                    &durations,
                );
            }
        }
        for ((version, kind), count) in self.threads.client_requests() {
            let labels = [("client_api_version", version.as_str()), ("type", kind)];
            let help = "Number of client requests, by client API version.";
            out.number(
                "etcd_server_client_requests_total",
                Type::Counter,
                help,
                &labels,
                count as f64,
            );
        }
        let sent = self.threads.sum(|thread| &thread.client_sent_bytes);
        out.counter(
            "etcd_network_client_grpc_sent_bytes_total",
            "Bytes sent to gRPC clients.",
            sent,
        );
        let received = self.threads.sum(|thread| &thread.client_received_bytes);
        out.counter(
            "etcd_network_client_grpc_received_bytes_total",
            "Bytes received from gRPC clients.",
            received,
        );
    }

    fn write_health(&self, out: &mut Exposition) {
        out.counter(
            "etcd_server_health_success",
            "Number of successful /health checks.",
            self.health_success.value(),
        );
        out.counter(
            "etcd_server_health_failures",
            "Number of failed /health checks.",
            self.health_failures.value(),
        );
        let checks = self
            .health_checks
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        for (
            (kind, name),
            HealthCheck {
                succeeded,
                failed,
                last_succeeded,
            },
        ) in checks
        {
            let labels = [("name", name), ("type", kind)];
            let last = f64::from(u8::from(last_succeeded));
            out.number(
                "etcd_server_healthcheck",
                Type::Gauge,
                "1 if the most recent run of the health check succeeded, 0 otherwise.",
                &labels,
                last,
            );
            for (status, count) in [("success", succeeded), ("error", failed)] {
                if count > 0 {
                    let labels = [("name", name), ("status", status), ("type", kind)];
                    let help = "Number of health checks, by result.";
                    out.number(
                        "etcd_server_healthchecks_total",
                        Type::Counter,
                        help,
                        &labels,
                        count as f64,
                    );
                }
            }
        }
    }

    fn write_disk(&self, out: &mut Exposition) {
        let histograms = [
            (
                "etcd_disk_wal_fsync_duration_seconds",
                "WAL fsync latency in seconds.",
                &self.wal_fsync,
            ),
            (
                "etcd_disk_wal_write_duration_seconds",
                "WAL write latency in seconds.",
                &self.wal_write,
            ),
            (
                "etcd_disk_backend_commit_duration_seconds",
                "Time to flush each 1 MiB chunk of a checkpoint to disk, in seconds.",
                &self.commit,
            ),
        ];
        for (name, help, histogram) in histograms {
            out.histogram(name, help, &[], &histogram.snapshot());
        }
    }

    fn write_store(&self, gauges: &Gauges, out: &mut Exposition) {
        let help = "Database size in bytes, as counted against the quota.";
        out.gauge(
            "etcd_mvcc_db_total_size_in_bytes",
            help,
            gauges.db_bytes as f64,
        );
        let help = "Database size in use, in bytes.";
        out.gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            help,
            gauges.db_bytes_in_use as f64,
        );
        out.gauge(
            "etcd_debugging_mvcc_current_revision",
            "Current revision of the store.",
            gauges.revision as f64,
        );
        out.gauge(
            "etcd_debugging_mvcc_compact_revision",
            "Revision of the last compaction, or -1 if there has been none.",
            gauges.compact_revision as f64,
        );
        out.gauge(
            "etcd_debugging_auth_revision",
            "Current revision of the auth store.",
            gauges.auth_revision as f64,
        );
        let counts = [
            (
                "etcd_debugging_mvcc_keys_total",
                "Number of keys.",
                gauges.keys.map(|count| count as f64),
            ),
            (
                "etcd_debugging_mvcc_watch_stream_total",
                "Number of open watch streams.",
                gauges.watch_streams.map(|count| count as f64),
            ),
            (
                "etcd_debugging_mvcc_watcher_total",
                "Number of watchers.",
                gauges.watchers.map(|count| count as f64),
            ),
            (
                "etcd_debugging_mvcc_slow_watcher_total",
                "Number of watchers that are behind the current revision.",
                gauges.slow_watchers.map(|count| count as f64),
            ),
        ];
        for (name, help, value) in counts {
            if let Some(value) = value {
                out.gauge(name, help, value);
            }
        }
        out.histogram(
            "etcd_mvcc_hash_duration_seconds",
            "Duration of Hash operations in seconds.",
            &[],
            &self.hash.snapshot(),
        );
        let help = "Duration of HashKV operations in seconds.";
        out.histogram(
            "etcd_mvcc_hash_rev_duration_seconds",
            help,
            &[],
            &self.hash_revision.snapshot(),
        );
    }

    fn write_peers(&self, gauges: &Gauges, out: &mut Exposition) {
        let local = hex(self.identity.member.0);
        for member in &gauges.members {
            let labels = [("Local", local.as_str()), ("Remote", &hex(member.0))];
            out.number(
                "etcd_network_known_peers",
                Type::Gauge,
                "1 for each cluster member known to this member.",
                &labels,
                1.0,
            );
        }
        let peers = self
            .peers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        for (member, peer) in peers {
            let remote = hex(member.0);
            write_peer(&local, &remote, &peer, out);
            work::write_snapshots(&remote, &peer, out);
        }
    }

    fn write_grpc(&self, out: &mut Exposition) {
        for (index, method) in METHODS.iter().enumerate() {
            let labels = [
                ("grpc_method", method.name),
                ("grpc_service", method.service),
                ("grpc_type", method.kind.as_str()),
            ];
            let mut count = |name, help, labels: &[(&str, &str)], count: u64| {
                out.number(name, Type::Counter, help, labels, count as f64);
            };
            let started = self.threads.sum(|thread| &thread.method(index).started);
            count(
                "grpc_server_started_total",
                "Number of RPCs started.",
                &labels,
                started,
            );
            let received = self.threads.sum(|thread| &thread.method(index).received);
            count(
                "grpc_server_msg_received_total",
                "Number of gRPC messages received from clients.",
                &labels,
                received,
            );
            let sent = self.threads.sum(|thread| &thread.method(index).sent);
            count(
                "grpc_server_msg_sent_total",
                "Number of gRPC messages sent to clients.",
                &labels,
                sent,
            );
            for (code, name) in CODES.iter().enumerate() {
                let handled = self
                    .threads
                    .sum(|thread| &thread.method(index).handled[code]);
                let labels = [("grpc_code", *name), labels[0], labels[1], labels[2]];
                count(
                    "grpc_server_handled_total",
                    "Number of RPCs completed, by status code.",
                    &labels,
                    handled,
                );
            }
            if let Some(handling) = self.threads.handling(index) {
                out.histogram(
                    "grpc_server_handling_seconds",
                    "RPC latency in seconds.",
                    &labels,
                    &handling,
                );
            }
        }
    }
}

impl Exposition {
    fn counter(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.number(name, Type::Counter, help, &[], value as f64);
    }

    fn gauge(&mut self, name: &'static str, help: &'static str, value: f64) {
        self.number(name, Type::Gauge, help, &[], value);
    }
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}

fn write_peer(local: &str, remote: &str, peer: &Arc<PeerMetrics>, out: &mut Exposition) {
    let (to, from, link) = (
        [("To", remote)],
        [("From", remote)],
        [("Local", local), ("Remote", remote)],
    );
    let counters = [
        (
            "etcd_network_peer_sent_bytes_total",
            "Bytes sent to a peer.",
            &to[..],
            &peer.sent_bytes,
        ),
        (
            "etcd_network_peer_sent_failures_total",
            "Number of failures to send a message to a peer.",
            &to[..],
            &peer.sent_failures,
        ),
        (
            "etcd_network_peer_received_bytes_total",
            "Bytes received from a peer.",
            &from[..],
            &peer.received_bytes,
        ),
        (
            "etcd_network_peer_received_failures_total",
            "Number of failures to receive a message from a peer.",
            &from[..],
            &peer.received_failures,
        ),
        (
            "etcd_network_disconnected_peers_total",
            "Number of times that a peer was disconnected.",
            &link[..],
            &peer.disconnected,
        ),
    ];
    for (name, help, labels, counter) in counters {
        out.number(name, Type::Counter, help, labels, counter.value() as f64);
    }
    let active = peer.active.value() as f64;
    out.number(
        "etcd_network_active_peers",
        Type::Gauge,
        "1 if the connection to the peer is active, 0 otherwise.",
        &link,
        active,
    );
    let help = "Round-trip time to a peer, in seconds.";
    out.histogram(
        "etcd_network_peer_round_trip_time_seconds",
        help,
        &to,
        &peer.round_trip.snapshot(),
    );
}

fn write_process(out: &mut Exposition) {
    let process = ProcessStats::read();
    let numbers = [
        (
            "process_cpu_seconds_total",
            Type::Counter,
            "User and system CPU time used, in seconds.",
            process.cpu_seconds,
        ),
        (
            "process_resident_memory_bytes",
            Type::Gauge,
            "Resident memory size in bytes.",
            process.resident_bytes,
        ),
        (
            "process_virtual_memory_bytes",
            Type::Gauge,
            "Virtual memory size in bytes.",
            process.virtual_bytes,
        ),
        (
            "process_virtual_memory_max_bytes",
            Type::Gauge,
            "Virtual memory limit in bytes.",
            process.virtual_bytes_max,
        ),
        (
            "process_start_time_seconds",
            Type::Gauge,
            "Start time of the process, as a Unix timestamp in seconds.",
            process.start_unix_seconds,
        ),
        (
            "process_open_fds",
            Type::Gauge,
            "Number of open file descriptors.",
            process.open_fds,
        ),
        (
            "process_max_fds",
            Type::Gauge,
            "Maximum number of open file descriptors.",
            process.fds_max,
        ),
        (
            "os_fd_used",
            Type::Gauge,
            "Number of open file descriptors.",
            process.open_fds,
        ),
        (
            "os_fd_limit",
            Type::Gauge,
            "Maximum number of open file descriptors.",
            process.fds_max,
        ),
        (
            "process_network_receive_bytes_total",
            Type::Counter,
            "Bytes received in the process's network namespace.",
            process.network_received_bytes,
        ),
        (
            "process_network_transmit_bytes_total",
            Type::Counter,
            "Bytes sent in the process's network namespace.",
            process.network_sent_bytes,
        ),
    ];
    for (name, kind, help, value) in numbers {
        if let Some(value) = value {
            out.number(name, kind, help, &[], value);
        }
    }
}
