# Production configuration for one member of a three-member cluster. etcd 3.7 accepts the same file.
# With --config-file, etcd's flags and environment variables are ignored. Quorate's own, such as
# QUORATE_INITIAL_ROOT_PASSWORD and QUORATE_BACKUP_DIR, apply unless this file sets the same key.
# Write durations with a unit, as in `backup-retention: 30d`. If etcd must read the file, write etcd's
# own durations, such as grpc-keepalive-interval, as integer nanoseconds.

# Change the name and the addresses for each member.
name: m1
data-dir: /var/lib/quorate/data
listen-peer-urls: https://10.0.0.1:2380
initial-advertise-peer-urls: https://10.0.0.1:2380
# Do not add an http URL, even on loopback: its clients would need no certificate.
listen-client-urls: https://10.0.0.1:2379
advertise-client-urls: https://10.0.0.1:2379
# Serves health checks and /metrics, but no keys. It has no TLS, so that probes need no certificate.
listen-metrics-urls: http://10.0.0.1:2381

# The initial members. A member that joins later needs `initial-cluster-state: existing`.
initial-cluster: m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380,m3=https://10.0.0.3:2380
initial-cluster-state: new
initial-cluster-token: quorate-1

# In milliseconds. Across distant sites, set the heartbeat interval to about the round-trip time.
# Keep the election timeout at ten times the heartbeat interval.
heartbeat-interval: 100
election-timeout: 1000

# An 8 GiB storage quota, for a volume of 24 GiB. Compaction keeps one hour of history.
quota-backend-bytes: 8589934592
auto-compaction-mode: periodic
auto-compaction-retention: "1h"

# Locks the member's memory so that it is never swapped out. Requires LimitMEMLOCK=infinity.
memory-mlock: true

# Members compare data hashes. A mismatch prevents startup or, after a compaction, raises the CORRUPT alarm.
feature-gates: InitialCorruptCheck=true,CompactHashCheck=true

client-transport-security:
  cert-file: /etc/quorate/server.pem
  key-file: /etc/quorate/server.key
  client-cert-auth: true
  trusted-ca-file: /etc/quorate/clients-ca.pem

peer-transport-security:
  cert-file: /etc/quorate/peer.pem
  key-file: /etc/quorate/peer.key
  client-cert-auth: true
  trusted-ca-file: /etc/quorate/peers-ca.pem

# The systemd journal captures stderr. For log files with rotation, see docs/guides/monitor.md.
log-level: info
log-outputs: [stderr]
