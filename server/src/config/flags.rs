//! The flag table: each flag's name, type, default and level of support.
//!
//! The parser, the environment variables, the help text, the configuration file keys and the table
//! in `docs/reference/compatibility.md` are all derived from this table.

/// The section of the help text that lists a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Member,
    Clustering,
    Security,
    Auth,
    Profiling,
    Logging,
    Tracing,
    Features,
    /// Quorate-only flags for continuous backup.
    Backup,
    /// Quorate-only flags for required auth, membership changes, leadership transfers and repair.
    Policies,
    Unsafe,
    Meta,
    /// Flags that etcd accepts and ignores. The help text omits them.
    Obsolete,
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Text,
    Bool,
    /// An integer from 0 to the given maximum.
    Unsigned(u64),
    Signed,
    Duration,
    /// A duration that may use days and weeks. Only for Quorate's own flags.
    ExtendedDuration,
    /// Bytes, with an optional unit. Only for Quorate's own flags.
    Size,
    /// A list of `PREFIX=SIZE` items.
    Quotas,
    /// Comma-separated URLs, sorted and deduplicated.
    Urls,
    /// Comma-separated strings, sorted and deduplicated.
    Set,
    /// Comma-separated strings, in the given order.
    List,
    /// One of the listed strings.
    Choice(&'static [&'static str]),
    Gates,
    /// An obsolete flag, which may be given with or without a value. Any value is discarded.
    Obsolete,
}

/// Quorate's level of support for a flag or feature gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// Behaves as in etcd.
    Works,
    /// Accepted, but has no effect for the given reason. Setting a flag to a non-default value logs
    /// a warning.
    NoEffect(&'static str),
    /// Not implemented. Any value other than the default is rejected.
    NotYet,
    /// Accepted and ignored, as in etcd.
    Obsolete,
}

/// An entry in the flag table.
#[derive(Debug)]
pub(crate) struct Flag {
    /// The flag's name, without leading dashes.
    pub(crate) name: &'static str,
    pub(crate) section: Section,
    pub(crate) kind: Kind,
    /// The default value in command-line syntax. For a list flag, an empty string means an empty
    /// list.
    pub(crate) default: &'static str,
    pub(crate) support: Support,
    pub(crate) help: &'static str,
}

impl Flag {
    /// Whether this is one of Quorate's own flags, which etcd does not have.
    pub(crate) fn is_extension(&self) -> bool {
        matches!(self.section, Backup | Policies)
    }
}

/// Looks up a flag by name.
pub(crate) fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Looks up a flag, or a setting that only the configuration file has.
pub(crate) fn find_setting(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().chain(FILE_ONLY).find(|flag| flag.name == name)
}

/// Settings for which etcd has a configuration file key, but no flag.
#[rustfmt::skip]
const FILE_ONLY: &[Flag] = &[
    flag(Security, "client-cert-allowed-cn", List, "", Works, ""),
    flag(Security, "client-skip-client-san-verification", Bool, "false", Works, ""),
    flag(Clustering, "discovery-server-name", Text, "", Works, ""),
];

const U32: Kind = Kind::Unsigned(u32::MAX as u64);
const U64: Kind = Kind::Unsigned(u64::MAX);
use Kind::{Bool, Choice, Duration, ExtendedDuration, List, Set, Signed, Size, Text, Urls};
use Section::{
    Auth, Backup, Clustering, Features, Logging, Member, Meta, Policies, Profiling, Security,
    Tracing, Unsafe,
};
use Support::{NoEffect, Obsolete, Works};

const fn flag(
    section: Section,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    support: Support,
    help: &'static str,
) -> Flag {
    Flag {
        name,
        section,
        kind,
        default,
        support,
        help,
    }
}

const fn obsolete(name: &'static str) -> Flag {
    flag(Section::Obsolete, name, Kind::Obsolete, "", Obsolete, "")
}

/// The default value of `--log-rotation-config-json`.
const LOG_ROTATION_DEFAULT: &str =
    r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;

const NO_BOLT: &str = "Quorate does not run bbolt";
/// The reason why `--downgrade-check-time` has no effect.
const NO_DOWNGRADE_POLLING: &str = "a downgrade ends as soon as all members run the target version";
const SIZE_BASED_CHECKPOINTS: &str = "checkpoints depend on WAL size, not entry count";
const SELF_PACED_COMPACTION: &str = "compaction paces itself";

/// All flags of etcd 3.7, in the order of its help text, plus the Quorate-only flags.
#[rustfmt::skip]
pub(crate) const FLAGS: &[Flag] = &[
    flag(Member, "name", Text, "default", Works, "Name of this member; must be unique in the cluster."),
    flag(Member, "data-dir", Text, "", Works, "Path to the data directory."),
    flag(Member, "wal-dir", Text, "", Works, "Path to a dedicated WAL directory. By default the WAL is in the data directory."),
    flag(Member, "snapshot-count", U64, "10000", NoEffect(SIZE_BASED_CHECKPOINTS), "Number of committed entries between snapshots."),
    flag(Member, "heartbeat-interval", U64, "100", Works, "Interval between Raft heartbeats, in milliseconds."),
    flag(Member, "election-timeout", U64, "1000", Works, "Time without a heartbeat before a follower starts an election, in milliseconds."),
    flag(Member, "initial-election-tick-advance", Bool, "true", Works, "Shorten the first election timeout after startup to elect a leader sooner."),
    flag(Member, "listen-peer-urls", Urls, "http://localhost:2380", Works, "Comma-separated URLs to listen on for peer traffic."),
    flag(Member, "listen-client-urls", Urls, "http://localhost:2379", Works, "Comma-separated URLs to listen on for client gRPC and HTTP traffic."),
    flag(Member, "listen-client-http-urls", Urls, "", Works, "Comma-separated URLs to listen on for client HTTP traffic. If set, --listen-client-urls serves only gRPC."),
    flag(Member, "max-snapshots", U64, "5", NoEffect("only the newest checkpoint is kept"), "Maximum number of snapshot files to keep (deprecated)."),
    flag(Member, "max-wals", U64, "5", Works, "Keep the WAL that a checkpoint covers until later writes span this many files, or for ten minutes (1 to keep none, 0 for only the time limit)."),
    flag(Member, "memory-mlock", Bool, "false", Works, "Lock the process's memory in RAM so that it is never swapped out."),
    flag(Member, "quota-backend-bytes", Signed, "0", Works, "Reject writes and raise NOSPACE when the data exceeds this size (0 for 2 GiB, negative for no quota)."),
    flag(Member, "backend-bbolt-freelist-type", Text, "", NoEffect(NO_BOLT), "bbolt freelist type: 'map' or 'array'."),
    flag(Member, "backend-batch-interval", Duration, "0s", NoEffect(NO_BOLT), "Maximum time between backend commits."),
    flag(Member, "backend-batch-limit", Signed, "0", NoEffect(NO_BOLT), "Maximum number of operations per backend commit."),
    flag(Member, "max-txn-ops", U64, "128", Works, "Maximum number of operations in a transaction."),
    flag(Member, "max-request-bytes", U64, "1572864", Works, "Maximum size of a client request, in bytes."),
    flag(Member, "max-concurrent-streams", U32, "4294967295", Works, "Maximum number of concurrent streams per client connection. The default value means unlimited."),
    flag(Member, "grpc-keepalive-min-time", Duration, "5s", NoEffect("client pings are not rate-limited"), "Minimum interval between keepalive pings from a client."),
    flag(Member, "grpc-keepalive-interval", Duration, "2h", Works, "Interval between keepalive pings to clients (0 to disable)."),
    flag(Member, "grpc-keepalive-timeout", Duration, "20s", Works, "Close a client connection that does not acknowledge a ping within this time (0 to disable)."),
    flag(Member, "socket-reuse-port", Bool, "false", Works, "Set SO_REUSEPORT on listeners."),
    flag(Member, "socket-reuse-address", Bool, "false", NoEffect("listeners always set SO_REUSEADDR"), "Set SO_REUSEADDR on listeners."),
    flag(Member, "enable-grpc-gateway", Bool, "true", Works, "Serve the v3 API as JSON over HTTP under /v3/."),
    flag(Member, "raft-read-timeout", Duration, "5s", Works, "Read timeout for peer connections (minimum 5s)."),
    flag(Member, "raft-write-timeout", Duration, "5s", Works, "Write timeout for peer connections (minimum 5s)."),
    flag(Member, "feature-gates", Kind::Gates, "", Works, "Comma-separated feature gates to set, each as NAME=true|false."),

    flag(Clustering, "initial-advertise-peer-urls", Urls, "http://localhost:2380", Works, "Peer URLs that other members use to reach this member."),
    flag(Clustering, "initial-cluster", Text, "default=http://localhost:2380", Works, "Initial members of the cluster, as name=url,name=url. By default, only this member."),
    flag(Clustering, "initial-cluster-state", Choice(&["new", "existing"]), "new", Works, "'new' to bootstrap a cluster, 'existing' to join one. Ignored once the member has data."),
    flag(Clustering, "initial-cluster-token", Text, "etcd-cluster", Works, "Token that makes the cluster and member IDs unique. Use a different one for each cluster."),
    flag(Clustering, "advertise-client-urls", Urls, "http://localhost:2379", Works, "Client URLs that this member advertises to clients and other members."),
    flag(Clustering, "discovery-token", Text, "", Works, "Token that identifies this cluster in the discovery service."),
    flag(Clustering, "discovery-endpoints", Set, "", Works, "Comma-separated gRPC endpoints of the discovery service."),
    flag(Clustering, "discovery-dial-timeout", Duration, "2s", Works, "Timeout for connecting to the discovery service."),
    flag(Clustering, "discovery-request-timeout", Duration, "5s", Works, "Timeout for each request to the discovery service."),
    flag(Clustering, "discovery-keepalive-time", Duration, "2s", Works, "Interval between keepalive pings to the discovery service."),
    flag(Clustering, "discovery-keepalive-timeout", Duration, "6s", Works, "Timeout for keepalive pings to the discovery service."),
    flag(Clustering, "discovery-insecure-transport", Bool, "true", Works, "Connect to the discovery service without TLS."),
    flag(Clustering, "discovery-insecure-skip-tls-verify", Bool, "false", Works, "Do not verify the discovery service's certificate (insecure)."),
    flag(Clustering, "discovery-cert", Text, "", Works, "Path to the TLS client certificate for the discovery service."),
    flag(Clustering, "discovery-key", Text, "", Works, "Path to the private key for --discovery-cert."),
    flag(Clustering, "discovery-cacert", Text, "", Works, "Path to the CA bundle that verifies the discovery service's certificate."),
    flag(Clustering, "discovery-user", Text, "", Works, "User name for the discovery service."),
    flag(Clustering, "discovery-password", Text, "", Works, "Password for the discovery service."),
    flag(Clustering, "discovery-fallback", Choice(&["exit", "proxy"]), "exit", Works, "Action to take if discovery fails. Only 'exit' is supported."),
    flag(Clustering, "discovery-srv", Text, "", Works, "DNS domain whose SRV records list the initial members."),
    flag(Clustering, "discovery-srv-name", Text, "", Works, "Suffix to append to the SRV service name for DNS discovery."),
    flag(Clustering, "strict-reconfig-check", Bool, "true", Works, "Reject membership changes that would cause a loss of quorum."),
    flag(Clustering, "pre-vote", Bool, "true", Works, "Use Raft's pre-vote phase, so that a rejoining member does not disrupt the leader."),
    flag(Clustering, "auto-compaction-retention", Text, "0", Works, "Amount of history that automatic compaction keeps (0 to disable). See --auto-compaction-mode."),
    flag(Clustering, "auto-compaction-mode", Text, "periodic", Works, "Unit of --auto-compaction-retention: 'periodic' for a duration, 'revision' for a number of revisions."),
    flag(Clustering, "v2-deprecation", Choice(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), "", Works, "Set to 'write-only-skip-check' to discard the data of etcd's v2 API, instead of refusing to start. Other values have no effect."),

    flag(Security, "cert-file", Text, "", Works, "Path to the TLS certificate for the client URLs."),
    flag(Security, "key-file", Text, "", Works, "Path to the private key for --cert-file."),
    flag(Security, "client-cert-auth", Bool, "false", Works, "Require clients to present a certificate signed by a trusted CA."),
    flag(Security, "client-cert-file", Text, "", Works, "Path to the certificate that the member presents when it acts as a TLS client."),
    flag(Security, "client-key-file", Text, "", Works, "Path to the private key for --client-cert-file."),
    flag(Security, "client-crl-file", Text, "", Works, "Path to the certificate revocation list (CRL) for client certificates."),
    flag(Security, "client-cert-allowed-hostname", List, "", Works, "Accept only client certificates that are valid for one of these comma-separated host names."),
    flag(Security, "trusted-ca-file", Text, "", Works, "Path to the CA bundle that verifies client certificates."),
    flag(Security, "auto-tls", Bool, "false", Works, "Generate a self-signed certificate for the client URLs."),
    flag(Security, "peer-cert-file", Text, "", Works, "Path to the TLS certificate for peer connections."),
    flag(Security, "peer-key-file", Text, "", Works, "Path to the private key for --peer-cert-file."),
    flag(Security, "peer-client-cert-auth", Bool, "false", Works, "Require peers to present a certificate signed by a trusted CA."),
    flag(Security, "peer-client-cert-file", Text, "", Works, "Path to the certificate for outgoing peer connections. Defaults to --peer-cert-file."),
    flag(Security, "peer-client-key-file", Text, "", Works, "Path to the private key for --peer-client-cert-file."),
    flag(Security, "peer-trusted-ca-file", Text, "", Works, "Path to the CA bundle that verifies peer certificates."),
    flag(Security, "peer-cert-allowed-cn", List, "", Works, "Accept only peer certificates that have one of these comma-separated common names (CN)."),
    flag(Security, "peer-cert-allowed-hostname", List, "", Works, "Accept only peer certificates that are valid for one of these comma-separated host names."),
    flag(Security, "peer-auto-tls", Bool, "false", Works, "Generate a self-signed certificate for peer connections."),
    flag(Security, "self-signed-cert-validity", U64, "1", Works, "Validity of the certificates that --auto-tls and --peer-auto-tls generate, in years."),
    flag(Security, "peer-crl-file", Text, "", Works, "Path to the certificate revocation list (CRL) for peer certificates."),
    flag(Security, "cipher-suites", List, "", Works, "Comma-separated TLS cipher suites to allow."),
    flag(Security, "cors", Urls, "*", Works, "Comma-separated origins allowed for cross-origin (CORS) requests, or '*' for all."),
    flag(Security, "host-whitelist", Set, "*", Works, "Comma-separated Host header values allowed in HTTP requests without TLS, or '*' for all."),
    flag(Security, "tls-min-version", Text, "TLS1.2", Works, "Minimum TLS version: TLS1.2 or TLS1.3."),
    flag(Security, "tls-max-version", Text, "", Works, "Maximum TLS version: TLS1.2 or TLS1.3."),
    flag(Security, "peer-skip-client-san-verification", Bool, "false", Works, "Do not check a connecting peer's address against the subject alternative names (SAN) in its certificate."),

    flag(Auth, "auth-token", Text, "simple", Works, "Type of authentication token ('simple' or 'jwt'), followed by its comma-separated options."),
    flag(Auth, "bcrypt-cost", U64, "10", Works, "bcrypt cost factor for password hashes, from 4 to 31."),
    flag(Auth, "auth-token-ttl", U64, "300", Works, "Lifetime of a simple token, in seconds."),

    flag(Profiling, "enable-pprof", Bool, "false", Works, "Serve CPU profiles under /debug/pprof/ on the client URLs."),
    flag(Profiling, "metrics", Text, "basic", Works, "Level of detail for metrics: 'basic', or 'extensive' to add a latency histogram per gRPC method."),
    flag(Profiling, "listen-metrics-urls", Urls, "", Works, "Additional comma-separated URLs that serve /metrics and the health endpoints."),

    flag(Logging, "logger", Text, "zap", Works, "Logger type. Only 'zap' is supported."),
    flag(Logging, "log-outputs", Set, "default", Works, "Comma-separated log destinations: default, stderr, stdout, systemd/journal or file paths."),
    flag(Logging, "log-level", Text, "info", Works, "Minimum level to log: debug, info, warn, error, panic or fatal."),
    flag(Logging, "log-format", Text, "json", Works, "Log format: json or console."),
    flag(Logging, "enable-log-rotation", Bool, "false", Works, "Rotate the log file given in --log-outputs when it reaches its maximum size."),
    flag(Logging, "log-rotation-config-json", Text, LOG_ROTATION_DEFAULT, Works, "Log rotation settings: file size (MB), retention (days), files to keep, local time in names, compression."),
    flag(Logging, "warning-unary-request-duration", Duration, "300ms", Works, "Log a warning for each unary request that takes longer than this."),

    flag(Tracing, "enable-distributed-tracing", Bool, "false", Works, "Export OpenTelemetry traces to a collector."),
    flag(Tracing, "distributed-tracing-address", Text, "localhost:4317", Works, "Address of the OpenTelemetry collector (OTLP over gRPC)."),
    flag(Tracing, "distributed-tracing-service-name", Text, "etcd", Works, "Service name to report in traces."),
    flag(Tracing, "distributed-tracing-instance-id", Text, "", Works, "Instance ID that identifies this member in traces."),
    flag(Tracing, "distributed-tracing-sampling-rate", Signed, "0", Works, "Number of requests to trace per million. A caller's own sampling decision takes precedence."),

    flag(Features, "corrupt-check-time", Duration, "0s", Works, "Interval between corruption checks, which compare data hashes across members (0 to disable)."),
    flag(Features, "compact-hash-check-time", Duration, "1m", Works, "Interval between comparisons of the members' compaction hashes (needs the CompactHashCheck gate)."),
    flag(Features, "compaction-batch-limit", Signed, "0", NoEffect(SELF_PACED_COMPACTION), "Maximum number of revisions per compaction batch (0 for 1000)."),
    flag(Features, "compaction-sleep-interval", Duration, "0s", NoEffect(SELF_PACED_COMPACTION), "Pause between compaction batches (0 for 10ms)."),
    flag(Features, "watch-progress-notify-interval", Duration, "0s", Works, "Interval between watch progress notifications (0 for 10m)."),
    flag(Features, "downgrade-check-time", Duration, "5s", NoEffect(NO_DOWNGRADE_POLLING), "Interval between downgrade status checks."),
    flag(Features, "warning-apply-duration", Duration, "100ms", Works, "Log a warning for each entry that takes longer than this to apply."),
    flag(Features, "bootstrap-defrag-threshold-megabytes", U64, "0", NoEffect(NO_BOLT), "Defragment at startup if that would free at least this many megabytes."),
    flag(Features, "max-learners", Signed, "1", Works, "Maximum number of learners in the cluster."),
    flag(Features, "snapshot-catchup-entries", U64, "5000", NoEffect("slow followers catch up from the WAL"), "Number of entries to keep for slow followers after a snapshot."),

    flag(Backup, "backup-dir", Text, "", Works, "Enable continuous backup to this directory or s3://BUCKET/PREFIX. Set the same value on all members."),
    flag(Backup, "backup-image-interval", ExtendedDuration, "24h0m0s", Works, "Interval between full snapshots. The Raft log between snapshots is backed up continuously."),
    flag(Backup, "backup-key-file", Text, "", Works, "Encrypt and authenticate backups with the keys in this file from `age-keygen`. The first key encrypts, and all keys decrypt."),
    flag(Backup, "backup-retention", ExtendedDuration, "168h0m0s", Works, "How far back point-in-time restore must reach; older backups are deleted (0 to keep everything)."),

    flag(Policies, "require-auth", Bool, "false", Works, "Serve no data while authentication is disabled, and reject requests to disable it."),
    flag(Policies, "initial-root-password", Text, "", Works, "If authentication is disabled at startup, enable it with this root password. Implies --require-auth. Not accepted on the command line: set QUORATE_INITIAL_ROOT_PASSWORD."),
    flag(Policies, "promote-learners-after", ExtendedDuration, "0s", Works, "Promote a learner to voter once it has been in sync with the leader for this long (0 to disable)."),
    flag(Policies, "replace-members-after", ExtendedDuration, "0s", Works, "Replace a voter with an in-sync learner once the voter has been unreachable for this long (0 to disable)."),
    flag(Policies, "leave-slow-disk-after", ExtendedDuration, "0s", Works, "Transfer leadership when an entry has waited this long for the leader's disk (0 to disable)."),
    flag(Policies, "adaptive-availability", Bool, "true", Works, "Work around a faulty member: replace a dead leader at once, retry lost proposals, serve despite a slow disk, move leadership to a healthier member, and divert clients while this member cannot serve."),
    flag(Policies, "auto-rejoin", Bool, "false", Works, "If this member's data is missing, diverged or damaged beyond repair, rejoin the cluster under a new ID and copy the data from the leader. A new cluster then forms only once all initial members have started."),
    flag(Policies, "value-cache-bytes", Size, "0", Works, "Memory for values; the others are read from disk (0 for up to 512 MiB, of which 8 MiB for values of 1 KiB or more)."),
    flag(Policies, "prefix-quota-bytes", Kind::Quotas, "", Works, "Storage quotas for key prefixes, including history, as in '/a/=100MB,/b/=1GiB'. Puts under a full prefix fail, and no alarm is raised."),
    flag(Policies, "scrub-interval", ExtendedDuration, "10m0s", Works, "Longest pause between background verifications of the checkpoint and WAL (0 to disable)."),

    flag(Unsafe, "unsafe-no-fsync", Bool, "false", Works, "Disable fsync. A power loss can then lose acknowledged writes or all data."),
    flag(Unsafe, "force-new-cluster", Bool, "false", Works, "Start a new single-member cluster from this member's data, removing all other members."),

    flag(Meta, "config-file", Text, "", Works, "Path to a YAML configuration file. If set, etcd's flags and environment variables are ignored. Quorate's own apply unless the file sets them."),
    flag(Meta, "version", Bool, "false", Works, "Print the version and exit."),

    obsolete("cluster-active-size"),
    obsolete("cluster-remove-delay"),
    obsolete("cluster-sync-interval"),
    obsolete("config"),
    obsolete("force"),
    obsolete("max-result-buffer"),
    obsolete("max-retry-attempts"),
    obsolete("peer-heartbeat-interval"),
    obsolete("peer-election-timeout"),
    obsolete("retry-interval"),
    obsolete("snapshot"),
    obsolete("v"),
    obsolete("vv"),
    obsolete("test.coverprofile"),
    obsolete("test.outputdir"),
];
