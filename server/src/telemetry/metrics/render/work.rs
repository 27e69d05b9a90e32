//! Renders the metrics for applied requests, leases, compaction, watches, snapshots and backups.

use crate::telemetry::metrics::exposition::Exposition;
use crate::telemetry::metrics::work::{OPERATIONS, lease_ttls};
use crate::telemetry::metrics::{Gauges, Metrics, PeerMetrics, SnapshotMetrics};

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
                    out.metric("etcd_server_apply_duration_seconds")
                        .help("Time to apply a request, in seconds.")
                        .labels(&labels)
                        .histogram(&durations);
                }
            }
        }
        out.metric("etcd_server_slow_apply_total")
            .help("Number of requests that took longer than --warning-apply-duration to apply.")
            .counter(&self.work.slow_applies);
        out.metric("etcd_server_heartbeat_send_failures_total")
            .help("Number of heartbeats that this member sent late as leader.")
            .counter(self.work.counts().heartbeats_late);
        out.metric("etcd_disk_wal_write_bytes_total")
            .help("Bytes written to the WAL.")
            .gauge(&self.work.wal_bytes);
    }

    fn write_transactions(&self, out: &mut Exposition) {
        let store = self.work.counts().store;
        out.metric("etcd_mvcc_range_total")
            .help("Number of range operations.")
            .counter(self.threads.sum(|thread| &thread.ranges) + store.ranges);
        out.metric("etcd_mvcc_put_total")
            .help("Number of puts.")
            .counter(store.puts);
        out.metric("etcd_mvcc_delete_total")
            .help("Number of deletes.")
            .counter(store.deletes);
        out.metric("etcd_mvcc_txn_total")
            .help("Number of transactions with more than one operation.")
            .counter(store.txns);
        out.metric("etcd_debugging_mvcc_total_put_size_in_bytes")
            .help("Total size of the keys and values written by puts, in bytes.")
            .gauge(store.put_bytes);
    }

    fn write_leases(&self, out: &mut Exposition) {
        let counts = self.work.counts();
        out.metric("etcd_debugging_lease_granted_total")
            .help("Number of leases granted.")
            .counter(counts.leases_granted);
        out.metric("etcd_debugging_lease_revoked_total")
            .help("Number of leases revoked.")
            .counter(counts.leases_revoked);
        out.metric("etcd_debugging_lease_renewed_total")
            .help("Number of lease renewals handled by this member as leader.")
            .counter(counts.leases_renewed);
        out.metric("etcd_debugging_server_lease_expired_total")
            .help("Number of leases that expired while this member was leader.")
            .counter(counts.leases_expired);
        out.metric("etcd_debugging_lease_ttl_total")
            .help("TTLs of granted leases, in seconds.")
            .histogram(&lease_ttls(&counts));
    }

    fn write_compactions(&self, out: &mut Exposition) {
        out.metric("etcd_debugging_mvcc_db_compaction_keys_total")
            .help("Number of key revisions removed by compaction.")
            .counter(self.work.counts().store.rows_compacted);
        out.metric("etcd_debugging_mvcc_db_compaction_last")
            .help("End of the last compaction, as a Unix timestamp in seconds.")
            .gauge(&self.work.compaction_ended);
        out.metric("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds")
            .help("Compaction duration in milliseconds.")
            .histogram(&self.work.compaction.snapshot());
    }

    fn write_watches(&self, gauges: &Gauges, out: &mut Exposition) {
        out.metric("etcd_debugging_mvcc_pending_events_total")
            .help("Number of events waiting to be sent to watchers.")
            .gauge(gauges.events_pending);
        out.metric("etcd_debugging_mvcc_events_total")
            .help("Number of events sent to watch streams.")
            .counter(self.threads.sum(|thread| &thread.events));
        out.metric("etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds")
            .help("Time to build a watch response with events, in seconds.")
            .histogram(&self.threads.histogram(|thread| &thread.watch_response));
        out.metric("etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds")
            .help("Time to build a watch response, per event, in seconds.")
            .histogram(&self.threads.histogram(|thread| &thread.watch_event));
        out.metric("etcd_debugging_server_watch_send_loop_control_stream_duration_seconds")
            .help("Time to build the response to a watch create or cancel request, in seconds.")
            .histogram(&self.threads.histogram(|thread| &thread.watch_control));
        out.metric("etcd_debugging_server_watch_send_loop_progress_duration_seconds")
            .help("Time to build a watch progress notification, in seconds.")
            .histogram(&self.threads.histogram(|thread| &thread.watch_progress));
        let watch = self.threads.sum(|thread| &thread.watch_broken);
        let keep_alive = self.threads.sum(|thread| &thread.keep_alive_broken);
        for (api, failures) in [("watch", watch), ("lease-keepalive", keep_alive)] {
            if failures > 0 {
                let labels = [("API", api), ("Type", "receive")];
                out.metric("etcd_network_server_stream_failures_total")
                    .help("Number of client streams that failed.")
                    .labels(&labels)
                    .counter(failures);
            }
        }
    }

    fn write_snapshot_io(&self, out: &mut Exposition) {
        out.metric("etcd_disk_backend_defrag_duration_seconds")
            .help("Duration of Defragment calls in seconds.")
            .histogram(&self.work.defragmentation.snapshot());
        out.metric("etcd_disk_backend_defrag_blocking_duration_seconds")
            .help("Time for which defragmentation blocked requests, in seconds.")
            .histogram(&self.work.defragmentation_blocking.snapshot());
        out.metric("etcd_disk_defrag_inflight")
            .help("Number of defragmentations in progress.")
            .gauge(&self.work.defragmenting);
        out.metric("etcd_disk_backend_snapshot_duration_seconds")
            .help("Time to create a snapshot and stream it to the client, in seconds.")
            .histogram(&self.work.snapshot_sent.snapshot());
        out.metric("etcd_snap_db_save_total_duration_seconds")
            .help("Time to save a snapshot received from the leader, in seconds.")
            .histogram(&self.work.snapshot_saved.snapshot());
        out.metric("etcd_snap_db_fsync_duration_seconds")
            .help("Time to fsync a snapshot received from the leader, in seconds.")
            .histogram(&self.work.snapshot_synced.snapshot());
        out.metric("etcd_server_snapshot_apply_in_progress_total")
            .help("1 while a snapshot from the leader is being loaded, 0 otherwise.")
            .gauge(&self.work.installing);
    }

    fn write_learners(&self, out: &mut Exposition) {
        out.metric("etcd_server_learner_promote_successes")
            .help("Number of successful learner promotions on this member.")
            .counter(&self.work.promotions);
        for (reason, count) in self.work.promotions_refused() {
            out.metric("etcd_server_learner_promote_failures")
                .help("Number of learner promotions rejected by this member, by reason.")
                .labels(&[("Reason", &reason)])
                .counter(count);
        }
    }

    /// Writes the continuous backup metrics, if backups are enabled.
    fn write_backups(&self, out: &mut Exposition) {
        let backups = &self.work.backups;
        if backups.is_wanted.value() == 0 {
            return;
        }
        let oldest_pending = backups.oldest_pending_write();
        out.metric("quorate_backup_behind_seconds")
            .help(
                "Seconds by which the backup in this member's target is behind; 0 if it is current. \
                 A follower counts from the last upload that it found there.",
            )
            .gauge(oldest_pending.map_or(0.0, |since| since.elapsed().as_secs_f64()));
        out.metric("quorate_backup_failures_total")
            .help("Number of failed attempts to read or write the backup target.")
            .counter(&backups.failures);
        out.metric("quorate_backup_losses_total")
            .help(
                "Number of times that backup history was lost: objects were missing from the \
                 target, or entries were purged before upload.",
            )
            .counter(&backups.losses);
        out.metric("quorate_backup_conflict")
            .help(
                "1 if another cluster with the same ID is writing to this leader's backup target.",
            )
            .gauge(&backups.conflict);
        out.metric("quorate_backup_unrelated")
            .help(
                "1 if this leader's cluster started empty, or from an older state, next to the \
                 backup of an earlier cluster with the same ID.",
            )
            .gauge(&backups.unrelated);
        out.metric("quorate_backup_unwritable")
            .help("1 if this member cannot write to the backup target.")
            .gauge(&backups.unwritable);
        out.metric("quorate_backup_image_timestamp_seconds")
            .help(
                "Time of the last full snapshot that this member backed up, as a Unix timestamp in \
             seconds.",
            )
            .gauge(&backups.snapshot_taken);
        out.metric("quorate_backup_written_bytes_total")
            .help("Bytes written to the backup target.")
            .counter(&backups.bytes);
    }

    /// Writes the `quorate_*` metrics, which have no etcd equivalent.
    fn write_quorate_metrics(&self, gauges: &Gauges, out: &mut Exposition) {
        self.write_backups(out);
        out.metric("quorate_backup_spilled_bytes_total")
            .help("Snapshot bytes spilled to a temporary file because the client read too slowly.")
            .counter(&self.work.backup_spilled);
        out.metric("quorate_checkpoint_duration_seconds")
            .help("Time to write a checkpoint, in seconds.")
            .histogram(&self.checkpoint.snapshot());
        out.metric("quorate_consensus_batch_inputs")
            .help(
                "Number of inputs (such as requests and peer messages) per batch in the Raft loop.",
            )
            .histogram(&self.work.consensus_batch.snapshot());
        out.metric("quorate_consensus_inputs_waiting")
            .help("Number of inputs (such as requests and peer messages) queued for the Raft loop.")
            .gauge(gauges.consensus_waiting);
        out.metric("quorate_log_last_index")
            .help("Index of the last Raft log entry, committed or not; the term label is its term.")
            .labels(&[("term", &gauges.last_term.to_string())])
            .gauge(gauges.last);
        out.metric("quorate_wal_batch_writes")
            .help("Number of writes per WAL fsync.")
            .histogram(&self.work.wal_batch.snapshot());
        out.metric("quorate_watch_lag_revisions")
            .help("Number of revisions by which the slowest watcher is behind.")
            .gauge(gauges.watch_lag);
    }
}

/// Writes the snapshot transfer metrics for one peer. As in etcd, the send metrics appear only
/// after the first snapshot is sent, and the receive metrics appear only after the first snapshot
/// is received.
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
    out.metric(success)
        .help("Number of successful snapshot transfers.")
        .labels(&labels)
        .counter(&snapshots.succeeded);
    out.metric(failures)
        .help("Number of failed snapshot transfers.")
        .labels(&labels)
        .counter(&snapshots.failed);
    out.metric(inflights)
        .help("Number of snapshot transfers in progress.")
        .labels(&labels)
        .gauge(&snapshots.in_flight);
    out.metric(duration)
        .help("Duration of snapshot transfers in seconds.")
        .labels(&labels)
        .histogram(&snapshots.duration.snapshot());
}
