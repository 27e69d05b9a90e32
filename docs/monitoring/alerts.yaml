# Alert rules for Prometheus. `job=~".*(quorate|etcd).*"` chooses the members; adapt it to yours. A cluster is what shares all
# labels but those of one member, which `without (instance, pod)` removes.
groups:
  - name: quorate
    rules:
      - alert: QuorateMemberDown
        expr: |
          sum without (instance, pod) (up{job=~".*(quorate|etcd).*"} == bool 0) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members cannot be scraped."
          description: "The cluster goes on as long as more than half of its voters are up. Start the members again, or replace them."

      - alert: QuorateMemberUnreachable
        expr: |
          count without (To) (
            sum without (instance, pod) (rate(etcd_network_peer_sent_failures_total{job=~".*(quorate|etcd).*"}[2m])) > 0.01
          ) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members cannot be reached by the others."
          description: "Messages between members are lost. Check the network between them, and the members that the logs name."

      - alert: QuorateQuorumLost
        expr: |
          sum without (instance, pod) (up{job=~".*(quorate|etcd).*"} == bool 1)
            < (count without (instance, pod) (up{job=~".*(quorate|etcd).*"}) + 1) / 2
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Only {{ $value }} members are up, which is no majority."
          description: "Nothing can be written, and no linearizable read is answered, until more members are up."

      - alert: QuorateNoLeader
        expr: |
          etcd_server_has_leader{job=~".*(quorate|etcd).*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader."
          description: "It refuses writes and linearizable reads. It is cut off, or the cluster cannot elect."

      - alert: QuorateLeaderChangesOften
        expr: |
          max without (instance, pod) (increase(etcd_server_leader_changes_seen_total{job=~".*(quorate|etcd).*"}[15m])) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader changed {{ $value }} times within 15 minutes."
          description: "Too little processor time, a disk that stalls, or links that are slower than the election timeout allows."

      - alert: QuorateCallsFail
        expr: |
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(quorate|etcd).*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(quorate|etcd).*"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} % of {{ $labels.grpc_method }} fail on {{ $labels.instance }}."
          description: "The code of the failures says why; ResourceExhausted is a full member or one with too much to do."

      - alert: QuorateCallsFail
        expr: |
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(quorate|etcd).*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(quorate|etcd).*"}[5m])) > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} % of {{ $labels.grpc_method }} fail on {{ $labels.instance }}."
          description: "The code of the failures says why; ResourceExhausted is a full member or one with too much to do."

      - alert: QuorateRequestsSlow
        expr: |
          histogram_quantile(0.99, sum without (success) (rate(etcd_server_request_duration_seconds_bucket{job=~".*(quorate|etcd).*"}[5m]))) > 0.15
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "One of 100 {{ $labels.type }} takes more than {{ $value }} s on {{ $labels.instance }}."
          description: "Compare with the syncs of the log and the round trips between members: a write waits for both."

      - alert: QuorateMembersFarApart
        expr: |
          histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*(quorate|etcd).*"}[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The round trip from {{ $labels.instance }} to {{ $labels.To }} takes {{ $value }} s."
          description: "Writes take at least a round trip to a majority, and elections may begin needlessly."

      - alert: QuorateProposalsFail
        expr: |
          rate(etcd_server_proposals_failed_total{job=~".*(quorate|etcd).*"}[15m]) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} proposals a second fail on {{ $labels.instance }}."
          description: "Clients get timeouts and do not know whether their writes were made."

      - alert: QuorateSyncsSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(quorate|etcd).*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One of 100 syncs of the log takes more than {{ $value }} s on {{ $labels.instance }}."
          description: "The disk is too slow or shared. Every write waits for it."

      - alert: QuorateSyncsSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(quorate|etcd).*"}[5m])) > 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "One of 100 syncs of the log takes more than {{ $value }} s on {{ $labels.instance }}."
          description: "The disk is too slow or shared. Every write waits for it."

      - alert: QuorateCheckpointsSlow
        expr: |
          histogram_quantile(0.99, rate(quorate_checkpoint_duration_seconds_bucket{job=~".*(quorate|etcd).*"}[1h])) > 8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A checkpoint takes more than {{ $value }} s on {{ $labels.instance }}."
          description: "Requests do not wait for it, but until it is done the log grows, and a restart replays it."

      - alert: QuorateSpaceLow
        expr: |
          100 * last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*(quorate|etcd).*"}[5m])
            / (last_over_time(etcd_server_quota_backend_bytes{job=~".*(quorate|etcd).*"}[5m]) > 0) > 95
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The data of {{ $labels.instance }} take {{ $value }} % of the quota."
          description: "At 100 % writes are refused. Compact, delete, or raise --quota-backend-bytes on every member."

      - alert: QuorateSpaceRunsOut
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*(quorate|etcd).*"}[4h], 4 * 60 * 60)
            > (etcd_server_quota_backend_bytes{job=~".*(quorate|etcd).*"} > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "At this pace {{ $labels.instance }} reaches its quota within four hours."
          description: "Compact, delete, or raise --quota-backend-bytes on every member."

      - alert: QuorateFragmented
        expr: |
          last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(quorate|etcd).*"}[5m])
            / last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*(quorate|etcd).*"}[5m]) < 0.5
            and etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(quorate|etcd).*"} > 104857600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Less than half of the file of {{ $labels.instance }} is in use."
          description: "This happens to members of etcd only: defragment them."

      - alert: QuorateAlarm
        expr: |
          max without (instance, pod) (etcd_debugging_server_alarms{job=~".*(quorate|etcd).*"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The alarm {{ $labels.alarm_type }} of member {{ $labels.server_id }} is raised."
          description: "Writes are refused until its cause is gone and it is disarmed."

      - alert: QuorateWatcherLags
        expr: |
          quorate_watch_lag_revisions{job=~".*(quorate|etcd).*"} > 100000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A watcher of {{ $labels.instance }} is {{ $value }} revisions behind."
          description: "Its client does not read fast enough. A compaction beyond it ends the watch."

      - alert: QuorateDiskStalls
        expr: |
          quorate_wal_sync_in_flight_seconds{job=~".*(quorate|etcd).*"} > 5
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has not answered for {{ $value }} s."
          description: "Writes wait for it. See what else uses the disk (iostat -x 1) and whether it fails (dmesg)."

      - alert: QuorateProcessorStarved
        expr: |
          quorate_processor_waiting_ratio{job=~".*(quorate|etcd).*"} > 0.75
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} waits for a processor for {{ $value | humanizePercentage }} of the time in which it has work."
          description: "Other programs, or a limit of its container, take the processor. Give the member more, or move them away."

      - alert: QuorateCertificateExpires
        expr: |
          quorate_certificate_end_timestamp_seconds{job=~".*(quorate|etcd).*"} - time() < 7 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value }} s."
          description: "Put the new certificate and its key in the place of the old files; no restart is needed."

      - alert: QuorateBackupBehind
        expr: |
          quorate_backup_behind_seconds{job=~".*(quorate|etcd).*"} > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup lacks the writes of the last {{ $value }} s."
          description: "The place that --backup-dir names is full, slow or away. The log of {{ $labels.instance }} says why."

      - alert: QuorateBackupFailing
        expr: |
          increase(quorate_backup_failures_total{job=~".*(quorate|etcd).*"}[5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Backup operations of {{ $labels.instance }} keep failing."
          description: "Full backups or audits may be failing while the log is still uploaded. The member's log gives the cause."

      - alert: QuorateBackupHistoryLost
        expr: |
          increase(quorate_backup_losses_total{job=~".*(quorate|etcd).*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Some revisions within the backup retention can no longer be restored."
          description: "The log of {{ $labels.instance }} names what is missing. Run quorateutl backup verify --all."

      - alert: QuorateBackupConflict
        expr: |
          quorate_backup_conflict{job=~".*(quorate|etcd).*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Two clusters with the same id share the backup target of {{ $labels.instance }}."
          description: "Give the other cluster its own --backup-dir, and remove its timelines. quorateutl backup list shows them."
