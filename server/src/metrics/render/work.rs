//! Renders the metrics for applied requests, leases, compaction, watches, snapshots and backups.

use super::super::exposition::{Exposition, Type};
use super::super::work::{OPERATIONS, lease_ttls};
use super::super::{Gauges, Metrics, PeerMetrics, SnapshotMetrics};

impl Metrics {
    pub(super) fn write_work(&self, gauges: &Gauges, out: &mut Exposition) {
        self.write_applied(out);
        self.write_transactions(out);
        self.write_leases(out);
        self.write_compactions(out);
        self.write_watches(gauges, out);
        self.write_snapshot_io(out);
        self.write_learners(out);
        self.write_quorate_metrics(gauges, out);
    }

    fn write_applied(&self, out: &mut Exposition) {
        for (index, operation) in OPERATIONS.iter().enumerate() {
            for (succeeded, success) in [(false, "false"), (true, "true")] {
                let durations = self.work.apply_duration(index, succeeded);
                if durations.count() > 0 {
                    let labels = [("op", *operation), ("success", success), ("version", "v3")];
                    let help = "Time to apply a request, in seconds.";
                    out.histogram(
                        "etcd_server_apply_duration_seconds",
                        help,
                        &labels,
                        &durations,
                    );
                }
            }
        }
        out.counter(
            "etcd_server_slow_apply_total",
            "Number of requests that took longer than --warning-apply-duration to apply.",
            self.work.slow_applies.value(),
        );
        out.counter(
            "etcd_server_heartbeat_send_failures_total",
            "Number of heartbeats that this member sent late as leader.",
            self.work.counts().heartbeats_late,
        );
        out.gauge(
            "etcd_disk_wal_write_bytes_total",
            "Bytes written to the WAL.",
            self.work.wal_bytes.value() as f64,
        );
    }

    fn write_transactions(&self, out: &mut Exposition) {
        let store = self.work.counts().store;
        out.counter(
            "etcd_mvcc_range_total",
            "Number of range operations.",
            self.threads.sum(|thread| &thread.ranges) + store.ranges,
        );
        out.counter("etcd_mvcc_put_total", "Number of puts.", store.puts);
        out.counter(
            "etcd_mvcc_delete_total",
            "Number of deletes.",
            store.deletes,
        );
        out.counter(
            "etcd_mvcc_txn_total",
            "Number of transactions with more than one operation.",
            store.txns,
        );
        out.gauge(
            "etcd_debugging_mvcc_total_put_size_in_bytes",
            "Total size of the keys and values written by puts, in bytes.",
            store.put_bytes as f64,
        );
    }

    fn write_leases(&self, out: &mut Exposition) {
        let counts = self.work.counts();
        for (name, help, count) in [
            (
                "etcd_debugging_lease_granted_total",
                "Number of leases granted.",
                counts.leases_granted,
            ),
            (
                "etcd_debugging_lease_revoked_total",
                "Number of leases revoked.",
                counts.leases_revoked,
            ),
            (
                "etcd_debugging_lease_renewed_total",
                "Number of lease renewals handled by this member as leader.",
                counts.leases_renewed,
            ),
            (
                "etcd_debugging_server_lease_expired_total",
                "Number of leases that expired while this member was leader.",
                counts.leases_expired,
            ),
        ] {
            out.counter(name, help, count);
        }
        out.histogram(
            "etcd_debugging_lease_ttl_total",
            "TTLs of granted leases, in seconds.",
            &[],
            &lease_ttls(&counts),
        );
    }

    fn write_compactions(&self, out: &mut Exposition) {
        out.counter(
            "etcd_debugging_mvcc_db_compaction_keys_total",
            "Number of key revisions removed by compaction.",
            self.work.counts().store.rows_compacted,
        );
        out.gauge(
            "etcd_debugging_mvcc_db_compaction_last",
            "End of the last compaction, as a Unix timestamp in seconds.",
            self.work.compaction_ended.value() as f64,
        );
        out.histogram(
            "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
            "Compaction duration in milliseconds.",
            &[],
            &self.work.compaction.snapshot(),
        );
    }

    fn write_watches(&self, gauges: &Gauges, out: &mut Exposition) {
        out.gauge(
            "etcd_debugging_mvcc_pending_events_total",
            "Number of events waiting to be sent to watchers.",
            gauges.events_pending as f64,
        );
        out.counter(
            "etcd_debugging_mvcc_events_total",
            "Number of events sent to watch streams.",
            self.threads.sum(|thread| &thread.events),
        );
        for (name, help, durations) in [
            (
                "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
                "Time to build a watch response with events, in seconds.",
                self.threads.histogram(|thread| &thread.watch_response),
            ),
            (
                "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
                "Time to build a watch response, per event, in seconds.",
                self.threads.histogram(|thread| &thread.watch_event),
            ),
            (
                "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
                "Time to build the response to a watch create or cancel request, in seconds.",
                self.threads.histogram(|thread| &thread.watch_control),
            ),
            (
                "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
                "Time to build a watch progress notification, in seconds.",
                self.threads.histogram(|thread| &thread.watch_progress),
            ),
        ] {
            out.histogram(name, help, &[], &durations);
        }
        for (api, failures) in [
            ("watch", self.threads.sum(|thread| &thread.watch_broken)),
            (
                "lease-keepalive",
                self.threads.sum(|thread| &thread.keep_alive_broken),
            ),
        ] {
            if failures > 0 {
                let labels = [("API", api), ("Type", "receive")];
                let help = "Number of client streams that failed.";
                out.number(
                    "etcd_network_server_stream_failures_total",
                    Type::Counter,
                    help,
                    &labels,
                    failures as f64,
                );
            }
        }
    }

    fn write_snapshot_io(&self, out: &mut Exposition) {
        let (defragmentations, in_progress) = self.work.defragmentations();
        out.histogram(
            "etcd_disk_backend_defrag_duration_seconds",
            "Duration of Defragment calls in seconds.",
            &[],
            &defragmentations,
        );
        out.histogram(
            "etcd_disk_backend_defrag_blocking_duration_seconds",
            "Time for which defragmentation blocked requests, in seconds.",
            &[],
            &self.work.defragmentations_blocking(),
        );
        out.gauge(
            "etcd_disk_defrag_inflight",
            "Number of defragmentations in progress.",
            in_progress as f64,
        );
        for (name, help, durations) in [
            (
                "etcd_disk_backend_snapshot_duration_seconds",
                "Time to create a snapshot and stream it to the client, in seconds.",
                &self.work.image_sent,
            ),
            (
                "etcd_snap_db_save_total_duration_seconds",
                "Time to save a snapshot received from the leader, in seconds.",
                &self.work.image_saved,
            ),
            (
                "etcd_snap_db_fsync_duration_seconds",
                "Time to fsync a snapshot received from the leader, in seconds.",
                &self.work.image_synced,
            ),
        ] {
            out.histogram(name, help, &[], &durations.snapshot());
        }
        out.gauge(
            "etcd_server_snapshot_apply_in_progress_total",
            "1 while a snapshot from the leader is being loaded, 0 otherwise.",
            self.work.installing.value() as f64,
        );
    }

    fn write_learners(&self, out: &mut Exposition) {
        out.counter(
            "etcd_server_learner_promote_successes",
            "Number of successful learner promotions on this member.",
            self.work.promotions.value(),
        );
        for (reason, count) in self.work.promotions_refused() {
            out.number(
                "etcd_server_learner_promote_failures",
                Type::Counter,
                "Number of learner promotions rejected by this member, by reason.",
                &[("Reason", &reason)],
                count as f64,
            );
        }
    }

    /// Writes the continuous backup metrics, if backups are enabled.
    fn write_backups(&self, out: &mut Exposition) {
        let backups = &self.work.backups;
        if backups.is_wanted.value() == 0 {
            return;
        }
        let oldest_pending = backups.oldest_pending_write();
        out.gauge(
            "quorate_backup_behind_seconds",
            "Age of the oldest write that this leader has not yet backed up, in seconds; 0 if \
             there is none.",
            oldest_pending.map_or(0.0, |since| since.elapsed().as_secs_f64()),
        );
        out.counter(
            "quorate_backup_failures_total",
            "Number of failed attempts to write to the backup target.",
            backups.failures.value(),
        );
        out.counter(
            "quorate_backup_losses_total",
            "Number of times that backup history was lost: objects were missing from the target, \
             or entries were purged before upload.",
            backups.losses.value(),
        );
        out.gauge(
            "quorate_backup_conflict",
            "1 if another cluster with the same ID is writing to this leader's backup target.",
            backups.conflict.value() as f64,
        );
        out.gauge(
            "quorate_backup_image_timestamp_seconds",
            "Time of the last full snapshot that this member backed up, as a Unix timestamp in \
             seconds.",
            backups.image_taken.value() as f64,
        );
        out.counter(
            "quorate_backup_written_bytes_total",
            "Bytes written to the backup target.",
            backups.bytes.value(),
        );
    }

    /// Writes the `quorate_*` metrics, which have no etcd equivalent.
    fn write_quorate_metrics(&self, gauges: &Gauges, out: &mut Exposition) {
        self.write_backups(out);
        out.counter(
            "quorate_backup_spilled_bytes_total",
            "Snapshot bytes spilled to a temporary file because the client read too slowly.",
            self.work.backup_spilled.value(),
        );
        out.histogram(
            "quorate_checkpoint_duration_seconds",
            "Time to write a checkpoint, in seconds.",
            &[],
            &self.checkpoint.snapshot(),
        );
        out.histogram(
            "quorate_consensus_batch_inputs",
            "Number of inputs (such as requests and peer messages) per batch in the Raft loop.",
            &[],
            &self.work.consensus_batch.snapshot(),
        );
        out.gauge(
            "quorate_consensus_inputs_waiting",
            "Number of inputs (such as requests and peer messages) queued for the Raft loop.",
            gauges.consensus_waiting as f64,
        );
        out.number(
            "quorate_log_last_index",
            Type::Gauge,
            "Index of the last Raft log entry, committed or not; the term label is its term.",
            &[("term", &gauges.last_term.to_string())],
            gauges.last as f64,
        );
        out.histogram(
            "quorate_wal_batch_writes",
            "Number of writes per WAL fsync.",
            &[],
            &self.work.wal_batch.snapshot(),
        );
        out.gauge(
            "quorate_watch_lag_revisions",
            "Number of revisions by which the slowest watcher is behind.",
            gauges.watch_lag as f64,
        );
    }
}

/// Writes the snapshot transfer metrics for one peer. As in etcd, a direction is omitted until its
/// first transfer.
pub(super) fn write_snapshots(remote: &str, peer: &PeerMetrics, out: &mut Exposition) {
    let names = [
        "etcd_network_snapshot_send_success",
        "etcd_network_snapshot_send_failures",
        "etcd_network_snapshot_send_inflights_total",
        "etcd_network_snapshot_send_total_duration_seconds",
    ];
    write_direction(&names, ("To", remote), &peer.snapshots_sent, out);
    let names = [
        "etcd_network_snapshot_receive_success",
        "etcd_network_snapshot_receive_failures",
        "etcd_network_snapshot_receive_inflights_total",
        "etcd_network_snapshot_receive_total_duration_seconds",
    ];
    write_direction(&names, ("From", remote), &peer.snapshots_received, out);
}

fn write_direction(
    [success, failures, inflights, duration]: &[&'static str; 4],
    label: (&str, &str),
    snapshots: &SnapshotMetrics,
    out: &mut Exposition,
) {
    if !snapshots.is_used() {
        return;
    }
    let labels = [label];
    let succeeded = snapshots.succeeded.value() as f64;
    let help = "Number of successful snapshot transfers.";
    out.number(success, Type::Counter, help, &labels, succeeded);
    let failed = snapshots.failed.value() as f64;
    let help = "Number of failed snapshot transfers.";
    out.number(failures, Type::Counter, help, &labels, failed);
    let in_flight = snapshots.in_flight.value() as f64;
    let help = "Number of snapshot transfers in progress.";
    out.number(inflights, Type::Gauge, help, &labels, in_flight);
    let help = "Duration of snapshot transfers in seconds.";
    out.histogram(duration, help, &labels, &snapshots.duration.snapshot());
}
