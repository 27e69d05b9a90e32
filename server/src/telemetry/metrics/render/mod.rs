//! Renders the `/metrics` response by mapping each internal metric to its exported name, labels and
//! help text.

mod availability;
mod clients;
mod repair;
mod vitals;
mod work;

pub(crate) use self::vitals::render_start;

use super::exposition::Exposition;
use super::grpc::{CODES, METHODS};
use super::{Counter, Gauges, MethodMetrics, Metrics, PeerMetrics, REQUEST_TYPES, lock};
use crate::config::{ETCD_VERSION, GATES};
use crate::host::process::ProcessStats;

impl Metrics {
    /// Returns the body of the `/metrics` response.
    pub(crate) fn render(&self, gauges: &Gauges) -> String {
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
        self.checks.write(&gauges.checks, &mut out);
        self.write_peers(gauges, &mut out);
        self.write_grpc(&mut out);
        self.write_scrapes(&mut out);
        write_process(&mut out);
        out.into_text()
    }

    /// Like [`Self::render`], and counts the call as a scrape.
    pub(crate) fn scrape(&self, gauges: &Gauges) -> String {
        self.scrapes_started.increment();
        let text = self.render(gauges);
        self.scrapes_finished.increment();
        text
    }

    fn write_scrapes(&self, out: &mut Exposition) {
        let finished = self.scrapes_finished.value();
        out.metric("promhttp_metric_handler_requests_in_flight")
            .help("Number of scrapes in progress.")
            .gauge(self.scrapes_started.value().saturating_sub(finished));
        // A scrape cannot fail, but etcd exports these codes from the start.
        for (code, count) in [("200", finished), ("500", 0), ("503", 0)] {
            out.metric("promhttp_metric_handler_requests_total")
                .help("Number of completed scrapes, by HTTP status code.")
                .labels(&[("code", code)])
                .counter(count);
        }
    }

    fn write_server(&self, gauges: &Gauges, out: &mut Exposition) {
        let local = hex(self.identity.member.0);
        out.metric("etcd_server_has_leader")
            .help("1 if this member has a leader, 0 otherwise.")
            .gauge(gauges.has_leader);
        out.metric("etcd_server_is_leader")
            .help("1 if this member is the leader, 0 otherwise.")
            .gauge(gauges.is_leader);
        out.metric("etcd_server_is_learner")
            .help("1 if this member is a learner, 0 otherwise.")
            .gauge(gauges.is_learner);
        out.metric("etcd_server_id")
            .help("Always 1; the server_id label is this member's ID in hexadecimal.")
            .labels(&[("server_id", &local)])
            .gauge(1.0);
        out.metric("etcd_server_version")
            .help(
                "Always 1; the server_version label is the etcd version that this member reports.",
            )
            .labels(&[("server_version", ETCD_VERSION)])
            .gauge(1.0);
        out.metric("quorate_build_info")
            .help("Always 1; the version label is Quorate's own version.")
            .labels(&[("version", env!("CARGO_PKG_VERSION"))])
            .gauge(1.0);
        if let Some(version) = &gauges.cluster_version {
            let version = version
                .rsplit_once('.')
                .map_or(version.as_str(), |(minor, _)| minor);
            out.metric("etcd_cluster_version")
                .help("Always 1; the cluster_version label is the cluster version.")
                .labels(&[("cluster_version", version)])
                .gauge(1.0);
        }
        for gate in &GATES {
            let labels = [("name", gate.name), ("stage", gate.stage.label())];
            out.metric("etcd_server_feature_enabled")
                .help("1 if the feature gate is enabled, 0 otherwise.")
                .labels(&labels)
                .gauge(self.identity.gates.enabled(gate.name));
        }
        out.metric("etcd_server_quota_backend_bytes")
            .help("Storage quota in bytes, above which writes are rejected.")
            .gauge(gauges.quota_bytes.max(0));
        for (member, alarm) in &gauges.alarms {
            let labels = [("alarm_type", *alarm), ("server_id", &hex(member.0))];
            out.metric("etcd_debugging_server_alarms")
                .help("1 for each active alarm.")
                .labels(&labels)
                .gauge(1.0);
        }
    }

    fn write_consensus(&self, gauges: &Gauges, out: &mut Exposition) {
        out.metric("etcd_server_leader_changes_seen_total")
            .help("Number of leader changes seen by this member.")
            .counter(gauges.leader_changes);
        out.metric("etcd_server_proposals_committed_total")
            .help("Raft commit index of this member.")
            .gauge(gauges.committed);
        out.metric("etcd_server_proposals_applied_total")
            .help("Index of the last Raft entry applied by this member.")
            .gauge(gauges.applied);
        out.metric("etcd_server_proposals_pending")
            .help("Number of proposals waiting to be committed and applied.")
            .gauge(gauges.proposals_pending);
        out.metric("etcd_server_proposals_failed_total")
            .help("Number of failed proposals.")
            .counter(&self.proposals_failed);
        out.metric("etcd_server_read_indexes_failed_total")
            .help("Number of failed linearizable reads.")
            .counter(&self.read_indexes_failed);
        out.metric("etcd_server_slow_read_indexes_total")
            .help("Number of slow linearizable reads.")
            .counter(&self.read_indexes_slow);
    }

    fn write_requests(&self, out: &mut Exposition) {
        for (index, request_type) in REQUEST_TYPES.iter().enumerate() {
            for (succeeded, success) in [(false, "false"), (true, "true")] {
                let durations = self.threads.request_duration(index, succeeded);
                if durations.count() > 0 {
                    let labels = [("success", success), ("type", *request_type)];
                    out.metric("etcd_server_request_duration_seconds")
                        .help("Request latency in seconds, by request type.")
                        .labels(&labels)
                        .histogram(&durations);
                }
            }
        }
        for (succeeded, success) in [(false, "false"), (true, "true")] {
            let durations = self.threads.range_duration(succeeded);
            if durations.count() > 0 {
                out.metric("etcd_server_range_duration_seconds")
                    .help("Latency of range reads from the store, in seconds.")
                    .labels(&[("success", success)])
                    .histogram(&durations);
            }
        }
        for ((version, kind), count) in self.threads.client_requests() {
            let labels = [("client_api_version", version.as_str()), ("type", kind)];
            out.metric("etcd_server_client_requests_total")
                .help("Number of client requests, by client API version.")
                .labels(&labels)
                .counter(count);
        }

        out.metric("etcd_network_client_grpc_sent_bytes_total")
            .help("Bytes sent to gRPC clients.")
            .counter(self.threads.sum(|thread| &thread.client_sent_bytes));
        out.metric("etcd_network_client_grpc_received_bytes_total")
            .help("Bytes received from gRPC clients.")
            .counter(self.threads.sum(|thread| &thread.client_received_bytes));
    }

    fn write_health(&self, out: &mut Exposition) {
        out.metric("etcd_server_health_success")
            .help("Number of successful /health checks.")
            .counter(&self.health_success);
        out.metric("etcd_server_health_failures")
            .help("Number of failed /health checks.")
            .counter(&self.health_failures);
        let checks = lock(&self.health_checks).clone();
        for ((kind, name), check) in checks {
            out.metric("etcd_server_healthcheck")
                .help("1 if the most recent run of the health check succeeded, 0 otherwise.")
                .labels(&[("name", name), ("type", kind)])
                .gauge(check.last_succeeded);
            for (status, count) in [("success", check.succeeded), ("error", check.failed)] {
                if count > 0 {
                    let labels = [("name", name), ("status", status), ("type", kind)];
                    out.metric("etcd_server_healthchecks_total")
                        .help("Number of health checks, by result.")
                        .labels(&labels)
                        .counter(count);
                }
            }
        }
    }

    fn write_disk(&self, out: &mut Exposition) {
        out.metric("etcd_disk_wal_fsync_duration_seconds")
            .help("WAL fsync latency in seconds.")
            .histogram(&self.wal_fsync.snapshot());
        out.metric("etcd_disk_wal_write_duration_seconds")
            .help("WAL write latency in seconds.")
            .histogram(&self.wal_write.snapshot());
        out.metric("etcd_disk_backend_commit_duration_seconds")
            .help("Time to flush each 1 MiB chunk of a checkpoint to disk, in seconds.")
            .histogram(&self.commit.snapshot());
    }

    fn write_store(&self, gauges: &Gauges, out: &mut Exposition) {
        out.metric("etcd_mvcc_db_total_size_in_bytes")
            .help("Database size in bytes, as counted against the quota.")
            .gauge(gauges.db_bytes);
        out.metric("etcd_mvcc_db_total_size_in_use_in_bytes")
            .help("Database size in use, in bytes.")
            .gauge(gauges.db_bytes_in_use);
        out.metric("etcd_debugging_mvcc_current_revision")
            .help("Current revision of the store.")
            .gauge(gauges.revision);
        out.metric("etcd_debugging_mvcc_compact_revision")
            .help("Revision of the last compaction, or -1 if there has been none.")
            .gauge(gauges.compact_revision);
        out.metric("etcd_debugging_auth_revision")
            .help("Current revision of the auth store.")
            .gauge(gauges.auth_revision);
        out.metric("etcd_debugging_mvcc_keys_total")
            .help("Number of keys.")
            .gauge(gauges.keys);
        out.metric("etcd_debugging_mvcc_watch_stream_total")
            .help("Number of open watch streams.")
            .gauge(gauges.watch_streams);
        out.metric("etcd_debugging_mvcc_watcher_total")
            .help("Number of watchers.")
            .gauge(gauges.watchers);
        out.metric("etcd_debugging_mvcc_slow_watcher_total")
            .help("Number of watchers that are behind the current revision.")
            .gauge(gauges.slow_watchers);
        out.metric("etcd_mvcc_hash_duration_seconds")
            .help("Duration of Hash operations in seconds.")
            .histogram(&self.hash.snapshot());
        out.metric("etcd_mvcc_hash_rev_duration_seconds")
            .help("Duration of HashKV operations in seconds.")
            .histogram(&self.hash_revision.snapshot());
    }

    fn write_peers(&self, gauges: &Gauges, out: &mut Exposition) {
        let local = hex(self.identity.member.0);
        for member in &gauges.members {
            let labels = [("Local", local.as_str()), ("Remote", &hex(member.0))];
            out.metric("etcd_network_known_peers")
                .help("1 for each cluster member known to this member.")
                .labels(&labels)
                .gauge(1.0);
        }
        let peers = lock(&self.peers).clone();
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
            let sum = |counter: &dyn Fn(&MethodMetrics) -> &Counter| {
                self.threads.sum(|thread| counter(thread.method(index)))
            };
            out.metric("grpc_server_started_total")
                .help("Number of RPCs started.")
                .labels(&labels)
                .counter(sum(&|method| &method.started));
            out.metric("grpc_server_msg_received_total")
                .help("Number of gRPC messages received from clients.")
                .labels(&labels)
                .counter(sum(&|method| &method.received));
            out.metric("grpc_server_msg_sent_total")
                .help("Number of gRPC messages sent to clients.")
                .labels(&labels)
                .counter(sum(&|method| &method.sent));
            for (code, name) in CODES.iter().enumerate() {
                let labels = [("grpc_code", *name), labels[0], labels[1], labels[2]];
                out.metric("grpc_server_handled_total")
                    .help("Number of RPCs completed, by status code.")
                    .labels(&labels)
                    .counter(sum(&|method| &method.handled[code]));
            }
            if let Some(handling) = self.threads.handling(index) {
                out.metric("grpc_server_handling_seconds")
                    .help("RPC latency in seconds.")
                    .labels(&labels)
                    .histogram(&handling);
            }
        }
    }
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}

fn write_peer(local: &str, remote: &str, peer: &PeerMetrics, out: &mut Exposition) {
    let (to, from) = ([("To", remote)], [("From", remote)]);
    let link = [("Local", local), ("Remote", remote)];
    out.metric("etcd_network_peer_sent_bytes_total")
        .help("Bytes sent to a peer.")
        .labels(&to)
        .counter(&peer.sent_bytes);
    out.metric("etcd_network_peer_sent_failures_total")
        .help("Number of failures to send a message to a peer.")
        .labels(&to)
        .counter(&peer.sent_failures);
    out.metric("etcd_network_peer_received_bytes_total")
        .help("Bytes received from a peer.")
        .labels(&from)
        .counter(&peer.received_bytes);
    out.metric("etcd_network_peer_received_failures_total")
        .help("Number of failures to receive a message from a peer.")
        .labels(&from)
        .counter(&peer.received_failures);
    out.metric("etcd_network_disconnected_peers_total")
        .help("Number of times that a peer was disconnected.")
        .labels(&link)
        .counter(&peer.disconnected);
    out.metric("etcd_network_active_peers")
        .help("1 if the connection to the peer is active, 0 otherwise.")
        .labels(&link)
        .gauge(&peer.active);
    out.metric("etcd_network_peer_round_trip_time_seconds")
        .help("Round-trip time to a peer, in seconds.")
        .labels(&to)
        .histogram(&peer.round_trip.snapshot());
}

fn write_process(out: &mut Exposition) {
    let process = ProcessStats::read();
    out.metric("process_cpu_seconds_total")
        .help("User and system CPU time used, in seconds.")
        .counter(process.cpu_seconds);
    out.metric("process_resident_memory_bytes")
        .help("Resident memory size in bytes.")
        .gauge(process.resident_bytes);
    out.metric("process_virtual_memory_bytes")
        .help("Virtual memory size in bytes.")
        .gauge(process.virtual_bytes);
    out.metric("process_virtual_memory_max_bytes")
        .help("Virtual memory limit in bytes.")
        .gauge(process.virtual_bytes_max);
    out.metric("process_start_time_seconds")
        .help("Start time of the process, as a Unix timestamp in seconds.")
        .gauge(process.start_unix_seconds);
    out.metric("process_open_fds")
        .help("Number of open file descriptors.")
        .gauge(process.open_fds);
    out.metric("process_max_fds")
        .help("Maximum number of open file descriptors.")
        .gauge(process.fds_max);
    out.metric("os_fd_used")
        .help("Number of open file descriptors.")
        .gauge(process.open_fds);
    out.metric("os_fd_limit")
        .help("Maximum number of open file descriptors.")
        .gauge(process.fds_max);
    out.metric("process_network_receive_bytes_total")
        .help("Bytes received in the process's network namespace.")
        .counter(process.network_received_bytes);
    out.metric("process_network_transmit_bytes_total")
        .help("Bytes sent in the process's network namespace.")
        .counter(process.network_sent_bytes);
}
