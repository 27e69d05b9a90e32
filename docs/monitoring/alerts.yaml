# Prometheus alert rules. The selector `job=~".*(quorate|etcd).*"` matches the members; adapt it to your job names.
# Cluster-wide rules aggregate `without (instance, pod)`, so a cluster's members must share all other labels.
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
          description: "The cluster stays available while a majority of its voters is up. Restart or replace the members that are down."

      # Prometheus drops a target that has no address, such as a Pending pod, so its `up` ends instead of becoming 0.
      - alert: QuorateMemberMissing
        expr: |
          1 + max without (instance, pod) (count without (To) (quorate_peer_reachable{job=~".*(quorate|etcd).*"}))
            - count without (instance, pod) (up{job=~".*(quorate|etcd).*"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members are not among the targets of Prometheus."
          description: "Look for Pending pods. If the members run, add them to the scrape configuration."

      - alert: QuorateNoTargets
        expr: |
          absent(up{job=~".*(quorate|etcd).*"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no member to scrape."
          description: "All members may be gone. Look for Pending pods, and check the scrape configuration."

      # Covers one of several clusters. Prometheus cannot know that it should exist, so this alert ends after six hours.
      - alert: QuorateClusterVanished
        expr: |
          group without (instance, pod) (last_over_time(up{job=~".*(quorate|etcd).*"}[6h]))
            unless group without (instance, pod) (up{job=~".*(quorate|etcd).*"})
            and on () up{job=~".*(quorate|etcd).*"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "All members of this cluster have left the targets of Prometheus."
          description: "Look for Pending pods. If you removed the cluster or changed its labels, silence this alert."

      - alert: QuorateMemberUnreachable
        expr: |
          count without (To) (
            sum without (instance, pod) (rate(etcd_network_peer_sent_failures_total{job=~".*(quorate|etcd).*"}[2m])) > 0.01
          ) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members cannot be reached by the others."
          description: "Raft messages cannot be sent. Check the peer network, and the peers that the members' logs report as unreachable."

      - alert: QuorateQuorumLost
        expr: |
          sum without (instance, pod) (up{job=~".*(quorate|etcd).*"} == bool 1)
            < (count without (instance, pod) (up{job=~".*(quorate|etcd).*"}) + 1) / 2
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Quorum lost: only {{ $value }} members are up."
          description: "Writes and linearizable reads fail until a majority is up. Restart members, or see docs/guides/recover.md."

      - alert: QuorateMemberOutOfQuorum
        expr: |
          quorate_member_condition{job=~".*(quorate|etcd).*",condition=~"disk_full|disk_hung|disk_stalled|isolated|no_leader"} > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is up, but does not count toward the quorum ({{ $labels.condition }})."
          description: "Stop no other member until this one is repaired or replaced. Run quoratectl check health."

      - alert: QuorateQuorumHung
        expr: |
          quorate_member_condition{job=~".*(quorate|etcd).*",condition="quorum_hung"} > 0
        labels: {severity: critical}
        annotations:
          summary: "No write can commit, because too few voters have a working disk."
          description: "Run quoratectl check health to find the hung disks, and start any voter that is down."

      - alert: QuorateNoLeader
        expr: |
          etcd_server_has_leader{job=~".*(quorate|etcd).*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader."
          description: "The member cannot serve writes or linearizable reads. It is partitioned from its peers, or the cluster cannot elect a leader."

      - alert: QuorateLeaderChangesOften
        expr: |
          max without (instance, pod) (increase(etcd_server_leader_changes_seen_total{job=~".*(quorate|etcd).*"}[15m])) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader changed {{ $value }} times within 15 minutes."
          description: "Check for CPU starvation, disk stalls, and network latency that is too high for the election timeout."

      - alert: QuorateCallsFail
        expr: |
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(quorate|etcd).*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(quorate|etcd).*"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }}% of {{ $labels.grpc_method }} requests fail on {{ $labels.instance }}."
          description: "Check the grpc_code label of grpc_server_handled_total. ResourceExhausted means that the member is out of space or overloaded."

      - alert: QuorateCallsFail
        expr: |
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(quorate|etcd).*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(quorate|etcd).*"}[5m])) > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }}% of {{ $labels.grpc_method }} requests fail on {{ $labels.instance }}."
          description: "Check the grpc_code label of grpc_server_handled_total. ResourceExhausted means that the member is out of space or overloaded."

      - alert: QuorateRequestsSlow
        expr: |
          histogram_quantile(0.99, sum without (success) (rate(etcd_server_request_duration_seconds_bucket{job=~".*(quorate|etcd).*"}[5m]))) > 0.15
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The p99 latency of {{ $labels.type }} requests is {{ $value }} s on {{ $labels.instance }}."
          description: "Check the WAL fsync latency and the peer round-trip time. Every write waits for both."

      - alert: QuorateMembersFarApart
        expr: |
          histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*(quorate|etcd).*"}[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 round-trip time from {{ $labels.instance }} to {{ $labels.To }} is {{ $value }} s."
          description: "Every write needs a round trip to a majority. High network latency can also trigger unnecessary elections."

      - alert: QuorateProposalsFail
        expr: |
          rate(etcd_server_proposals_failed_total{job=~".*(quorate|etcd).*"}[15m]) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} Raft proposals per second fail on {{ $labels.instance }}."
          description: "Clients see timeouts, and the outcome of their writes is unknown. Check for leader changes and quorum loss."

      - alert: QuorateSyncsSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(quorate|etcd).*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 WAL fsync latency is {{ $value }} s on {{ $labels.instance }}."
          description: "Every write waits for an fsync. Use a faster disk, or move other workloads off this one."

      - alert: QuorateSyncsSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(quorate|etcd).*"}[5m])) > 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The p99 WAL fsync latency is {{ $value }} s on {{ $labels.instance }}."
          description: "Every write waits for an fsync. Use a faster disk, or move other workloads off this one."

      - alert: QuorateCheckpointsSlow
        expr: |
          histogram_quantile(0.99, rate(quorate_checkpoint_duration_seconds_bucket{job=~".*(quorate|etcd).*"}[1h])) > 8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 checkpoint duration is {{ $value }} s on {{ $labels.instance }}."
          description: "Checkpoints do not block requests, but the WAL grows until one completes, and a restart must replay that WAL."

      - alert: QuorateSpaceLow
        expr: |
          100 * last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*(quorate|etcd).*"}[5m])
            / (last_over_time(etcd_server_quota_backend_bytes{job=~".*(quorate|etcd).*"}[5m]) > 0) > 95
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The database of {{ $labels.instance }} uses {{ $value }}% of its storage quota."
          description: "Writes are rejected at 100%. Delete keys and compact the history, or raise --quota-backend-bytes on every member."

      - alert: QuorateSpaceRunsOut
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*(quorate|etcd).*"}[4h], 4 * 60 * 60)
            > (etcd_server_quota_backend_bytes{job=~".*(quorate|etcd).*"} > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "At its current growth rate, {{ $labels.instance }} will reach its storage quota within four hours."
          description: "Delete keys and compact the history, or raise --quota-backend-bytes on every member."

      - alert: QuorateVolumeLow
        expr: |
          (quorate_disk_room_bytes{job=~".*(quorate|etcd).*"} >= 0) < etcd_mvcc_db_total_size_in_bytes{job=~".*(quorate|etcd).*"} / 4
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The data of {{ $labels.instance }} can grow by only {{ $value | humanize }}B before its volume is full."
          description: "A volume must hold two checkpoints and the WAL. Enlarge it, or delete keys and compact the history."

      - alert: QuorateMemberFull
        expr: |
          quorate_shortage{job=~".*(quorate|etcd).*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot take more data (cause: {{ $labels.cause }})."
          description: "Run quoratectl check health. The member recovers, and clears its alarm, once the cause is gone."

      - alert: QuorateFragmented
        expr: |
          last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(quorate|etcd).*"}[5m])
            / last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*(quorate|etcd).*"}[5m]) < 0.5
            and etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(quorate|etcd).*"} > 104857600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Less than half of the database file of {{ $labels.instance }} is in use."
          description: "Only members that run etcd become fragmented. Run quoratectl defrag on the member."

      - alert: QuorateAlarm
        expr: |
          max without (instance, pod) (etcd_debugging_server_alarms{job=~".*(quorate|etcd).*"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.server_id }} has an active {{ $labels.alarm_type }} alarm."
          description: "Writes are rejected while the alarm is active. Fix the cause, then run quoratectl alarm disarm."

      - alert: QuorateWatcherLags
        expr: |
          quorate_watch_lag_revisions{job=~".*(quorate|etcd).*"} > 100000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A watcher on {{ $labels.instance }} is {{ $value }} revisions behind."
          description: "The client reads events too slowly. The watch is canceled if a compaction passes its revision."

      - alert: QuorateDiskStalls
        expr: |
          quorate_wal_sync_in_flight_seconds{job=~".*(quorate|etcd).*"} > 5
        labels: {severity: critical}
        annotations:
          summary: "A WAL fsync on {{ $labels.instance }} has been running for {{ $value }} s."
          description: "The member cannot persist writes until it completes. Check for competing I/O (iostat -x 1) and disk errors (dmesg)."

      - alert: QuorateProcessorStarved
        expr: |
          quorate_processor_waiting_ratio{job=~".*(quorate|etcd).*"} > 0.75
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A thread of {{ $labels.instance }} spends {{ $value | humanizePercentage }} of its runnable time waiting for a CPU."
          description: "Raise the container's CPU limit, add CPUs, or move competing processes to another machine."

      - alert: QuorateMemberCrashes
        expr: |
          quorate_recent_crashes{job=~".*(quorate|etcd).*"} >= 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has crashed {{ $value }} times within 5 minutes."
          description: "Read its log before the last start, and check for the OOM killer and for a failing liveness probe."

      - alert: QuorateForceNewClusterIsSet
        expr: |
          quorate_force_new_cluster{job=~".*(quorate|etcd).*"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was started with --force-new-cluster."
          description: "A restart with this setting either fails or removes all other members. Remove it, and restart the member."

      - alert: QuorateMemberPauses
        expr: |
          quorate_recent_pauses{job=~".*(quorate|etcd).*"} >= 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} pauses {{ $value }} times a minute for 250 ms or more."
          description: "Check for CPU throttling, swapping and steal time."

      - alert: QuorateCompactsOften
        expr: |
          quorate_recent_compactions{job=~".*(quorate|etcd).*"} >= 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The history is compacted {{ $value }} times a minute."
          description: "Watches and paginated lists fail if their revision is compacted. Keep more history if they do."

      - alert: QuorateCertificateExpires
        expr: |
          quorate_certificate_end_timestamp_seconds{job=~".*(quorate|etcd).*"} - time() < 7 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.side }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: "Replace the certificate and key files, or rotate the CA as in docs/guides/secure.md. The member reloads them without a restart."

      - alert: QuorateBackupBehind
        expr: |
          quorate_backup_behind_seconds{job=~".*(quorate|etcd).*"} > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup in the target of {{ $labels.instance }} is {{ $value }} s behind."
          description: "The --backup-dir target may be full, slow, unreachable or not shared by all members, or the leader may run etcd. Run quoratectl check health."

      - alert: QuorateBackupFailing
        expr: |
          increase(quorate_backup_failures_total{job=~".*(quorate|etcd).*"}[5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Backup operations of {{ $labels.instance }} keep failing."
          description: "A follower may be unable to use the target, or a leader's snapshots or audits may be failing. The member's log gives the cause."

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
          summary: "Two clusters with the same ID share the backup target of {{ $labels.instance }}."
          description: "Give the other cluster its own --backup-dir, and remove its timelines. quorateutl backup list shows them."

      - alert: QuorateBackupUnrelated
        expr: |
          quorate_backup_unrelated{job=~".*(quorate|etcd).*"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The cluster of {{ $labels.instance }} started empty, or from an older state, next to an earlier backup."
          description: "If data was lost, restore the earlier timeline. Otherwise, move it out of the target. quorateutl backup verify lists both."

      - alert: QuorateDiskDamage
        expr: |
          increase(quorate_repair_files_total{job=~".*(quorate|etcd).*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired a damaged file."
          description: "No data was lost, but the disk may be failing. The member's log names the file."

      - alert: QuorateDamageNotRepaired
        expr: |
          quorate_repair_damaged_files{job=~".*(quorate|etcd).*"} + quorate_repair_damaged_value{job=~".*(quorate|etcd).*"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged data, and may not survive a restart."
          description: "Run quoratectl check health, and read the member's log."

      - alert: QuorateMemberRejoined
        expr: |
          increase(quorate_rejoin_replacements_total{job=~".*(quorate|etcd).*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A member lost its data, and the leader {{ $labels.instance }} has replaced it."
          description: "The leader's log names the member and the cause. Check that member's disk."

      - alert: QuorateRejoinBlocked
        expr: |
          quorate_rejoin_waiting_peers{job=~".*(quorate|etcd).*"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A member has lost its data and cannot rejoin the cluster."
          description: "Run quoratectl check health. The member's log gives the reason and the command to run."

      - alert: QuorateMemberDegraded
        expr: |
          quorate_member_condition{job=~".*(quorate|etcd).*",condition!="healthy"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports the condition {{ $labels.condition }}."
          description: "Clients may not notice, but another fault could stop the cluster. Run quoratectl check health."

      - alert: QuorateMemberStarting
        expr: |
          quorate_starting{job=~".*(quorate|etcd).*"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is still starting (phase: {{ $labels.phase }})."
          description: "The member serves no clients yet. In the phases others and cluster, it waits for a quorum; its log gives any connection error."

      - alert: QuoratePeerLinkBroken
        expr: |
          quorate_peer_reachable{job=~".*(quorate|etcd).*"} == 0
            and ignoring (instance, pod) max without (instance, pod) (quorate_peer_reachable{job=~".*(quorate|etcd).*"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach member {{ $labels.To }}, which another member reaches."
          description: "Check the routes, firewalls and peer certificates between the two. Run quoratectl check health."

      - alert: QuoratePeerCannotReconnect
        expr: |
          quorate_peer_connect_failures{job=~".*(quorate|etcd).*"} >= 3 and quorate_peer_reachable{job=~".*(quorate|etcd).*"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is connected to member {{ $labels.To }}, but new connections fail."
          description: "The next restart or network fault breaks this link. Restart no member, and run quoratectl check health."

      - alert: QuoratePeerLinkLossy
        expr: |
          quorate_peer_late_probes{job=~".*(quorate|etcd).*"} >= 4
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The probes of {{ $labels.instance }} to member {{ $labels.To }} are often late."
          description: "Check for packet loss, a saturated link, slow DNS lookups or an overloaded host."

      - alert: QuorateClockSkew
        expr: |
          abs(quorate_peer_clock_offset_seconds{job=~".*(quorate|etcd).*"}) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.instance }} and member {{ $labels.To }} differ by {{ $value | humanizeDuration }}."
          description: "JWTs, certificates and the times in backups depend on the clocks. Run quoratectl check health to find the wrong one."

      - alert: QuorateDataDirectoryChanged
        expr: |
          quorate_data_directory_changed{job=~".*(quorate|etcd).*"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The data directory of {{ $labels.instance }} was deleted or replaced."
          description: "The member stores no writes. Stop no other member, and run quoratectl check health."

      - alert: QuorateTlsFilesUnusable
        expr: |
          quorate_tls_files_unusable{job=~".*(quorate|etcd).*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot load its changed {{ $labels.side }} TLS files."
          description: "The member would not start with these files. Its log names the file and the error."

      - alert: QuorateClientCertificateExpired
        expr: |
          max_over_time(quorate_tls_expired_client{job=~".*(quorate|etcd).*"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects a client whose certificate has expired."
          description: "The member's log gives the client's address, in the line about a rejected connection."

      - alert: QuoratePrefixQuotaLow
        expr: |
          max without (instance, pod) (quorate_prefix_quota_usage_ratio{job=~".*(quorate|etcd).*"}) >= 0.8 < 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A key prefix uses {{ $value | humanizePercentage }} of its quota."
          description: "Run quoratectl check health to find the prefix. Delete keys and compact the history, or raise --prefix-quota-bytes."

      - alert: QuoratePrefixQuotaFull
        expr: |
          max without (instance, pod) (quorate_prefix_quota_usage_ratio{job=~".*(quorate|etcd).*"}) >= 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A key prefix has reached its quota, so its puts are rejected."
          description: "Run quoratectl check health to find the prefix. Delete keys and compact the history, or raise --prefix-quota-bytes."

      - alert: QuorateSettingsDiffer
        expr: |
          max without (instance, pod) (quorate_settings_hash{job=~".*(quorate|etcd).*"})
            != min without (instance, pod) (quorate_settings_hash{job=~".*(quorate|etcd).*"})
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The members differ in a setting that must be equal."
          description: "Run quoratectl check health, which names the flag."

      - alert: QuorateBackupNotOnAllMembers
        expr: |
          count without (instance, pod) (quorate_backup_conflict{job=~".*(quorate|etcd).*"})
            < count without (instance, pod, version) (quorate_build_info{job=~".*(quorate|etcd).*"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Only {{ $value }} members have --backup-dir."
          description: "Backups stop whenever a member without the flag is leader. Set it on all members."

      - alert: QuorateAuthNotEnabled
        expr: |
          quorate_auth_setup_pending{job=~".*(quorate|etcd).*"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has --require-auth, but authentication is not enabled."
          description: "The member rejects requests until you run quoratectl auth init."

      - alert: QuorateLeaseLeak
        expr: |
          max without (instance, pod) (quorate_leases{job=~".*(quorate|etcd).*"} - etcd_debugging_mvcc_keys_total{job=~".*(quorate|etcd).*"}) >= 1000
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "At least {{ $value }} leases have no key."
          description: "Leases count against the storage quota. Run quoratectl top to find the client that holds them."

      - alert: QuorateWatchLeak
        expr: |
          etcd_debugging_mvcc_watcher_total{job=~".*(quorate|etcd).*"} > 2000
            and min_over_time(etcd_debugging_mvcc_watcher_total{job=~".*(quorate|etcd).*"}[10m]) > max_over_time(etcd_debugging_mvcc_watcher_total{job=~".*(quorate|etcd).*"}[10m] offset 20m)
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "The watches on {{ $labels.instance }} have grown for two hours, to {{ $value }}."
          description: "Each watch takes memory. Run quoratectl top to find the client that holds them."

      - alert: QuorateFileDescriptorsLow
        expr: |
          process_open_fds{job=~".*(quorate|etcd).*"} / process_max_fds{job=~".*(quorate|etcd).*"} >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          description: "At the limit, the member accepts no clients. Raise the limit, or find the client that opens too many connections."

      - alert: QuorateTooManyConnections
        expr: |
          quorate_connection_usage_ratio{job=~".*(quorate|etcd).*"} >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its limit on client connections."
          description: "New clients wait at 100%. Find the client that opens them, or raise the limit on open files."

      - alert: QuorateRequestsRejected
        expr: |
          sum without (rank) (quorate_client_rejected_per_second{job=~".*(quorate|etcd).*"}) >= 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded, and rejects {{ $value }} requests per second."
          description: "Run quoratectl top to find the busiest client."
