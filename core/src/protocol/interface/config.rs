//! The startup configuration of a node.

use std::num::NonZeroUsize;
use std::time::Duration;

use crate::decisions::policy::Policies;
use crate::primitives::request_ids::RequestIds;
use crate::primitives::types::{ClusterId, MemberId};

/// etcd's size limit for the entries in one Raft append message. See [`Config::append_bytes_max`].
pub const APPEND_BYTES_MAX: u64 = 1 << 20;
/// The server's [`Config::rows_per_flush`], which takes a millisecond or two.
pub const ROWS_PER_FLUSH: NonZeroUsize = NonZeroUsize::new(4096).unwrap();

/// A node's settings, which are fixed at startup.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's ID.
    pub member: MemberId,
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The seed for all of the node's randomness.
    pub seed: u64,
    /// The length of one tick, which is also the heartbeat interval (`--heartbeat-interval`).
    pub tick: Duration,
    /// The election timeout in ticks (`--election-timeout` divided by the tick).
    pub election_ticks: u32,
    /// Whether elections start with a pre-vote round (`--pre-vote`).
    pub pre_vote: bool,
    /// Whether the downtime counts toward the first election timeout
    /// (`--initial-election-tick-advance`). Needs `pre_vote`, without which an early campaign could
    /// disrupt an existing leader.
    pub advances_election_ticks: bool,
    /// Whether a member whose last vote was for itself campaigns as soon as it can reach its peers.
    /// It was probably the leader, so a restarted cluster waits for no timeout. Needs `pre_vote`.
    pub campaigns_on_restart: bool,
    /// Whether the member exchanges health reports and acts on them; see
    /// [`crate::decisions::availability`].
    pub adaptive_availability: bool,
    /// Whether the driver replaces the data of a member that stops (`--auto-rejoin`). If so:
    ///
    /// - While a CORRUPT alarm is active, the member compares its KV hash with those of the voters,
    ///   and stops if they outvote it.
    /// - The member stops if its data fits its volume, but no longer beside its WAL.
    /// - A new cluster's first election uses pre-vote. If this member raised its term alone, a peer
    ///   that has yet to bootstrap would take it for an old cluster.
    pub auto_rejoin: bool,
    /// The automatic actions, such as learner promotion, that this member takes as the leader.
    pub policies: Policies,
    /// The size limit for the Raft entry of a client request (`--max-request-bytes`).
    pub request_bytes_max: usize,
    /// The effective storage quota in bytes. A negative value disables it.
    pub quota_bytes: i64,
    /// The maximum number of learners (`--max-learners`).
    pub learners_max: usize,
    /// Whether to reject membership changes that would endanger the quorum
    /// (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// How often the leader compares all members' data (`--corrupt-check-time`). Zero disables the
    /// check.
    pub corrupt_check_interval: Duration,
    /// How often the leader compares compaction hashes (`--compact-hash-check-time`). `None` if the
    /// CompactHashCheck feature gate is off.
    pub compact_hash_check_interval: Option<Duration>,
    /// Whether the LeaseCheckpoint feature gate is on.
    pub lease_checkpoint: bool,
    /// The minimum amount of applied Raft entries, in bytes, that makes the next checkpoint due.
    /// The count starts at the last checkpoint. The actual threshold is the larger of this value
    /// and the store's size at that checkpoint.
    pub checkpoint_bytes_min: u64,
    /// Whether a checkpoint is due whenever the `db` file has another storage version than the
    /// cluster version calls for, as in a new cluster or after an upgrade. After a downgrade, one
    /// is always due.
    pub keeps_storage_version_current: bool,
    /// How long the WAL stays after a checkpoint.
    pub purge_delay: PurgeDelay,
    /// Whether the member had raised NOSPACE for a shortage when it last ran; see
    /// [`super::SpaceCommand::RecordAlarm`].
    pub owns_space_alarm: bool,
    /// How many keys one flush may scan or delete while it applies requests. A small number lets
    /// tests interrupt small requests.
    pub rows_per_flush: NonZeroUsize,
    /// The size limit, in bytes, of the in-memory cache of applied Raft entries. The cache serves
    /// followers that lag behind. Entries that are no longer cached are read from the WAL.
    pub log_bytes_in_memory_max: usize,
    /// A soft limit on the total size of the entries in one append message. A single larger entry
    /// is still sent.
    pub append_bytes_max: u64,
    /// How long a proposal or read may wait before it times out.
    pub request_timeout: Duration,
    /// This member's name, which it publishes to the cluster through Raft when it starts.
    pub name: String,
    /// This member's client URLs, which it publishes to the cluster through Raft when it starts.
    pub client_urls: Vec<String>,
    /// The generator of request IDs for the proposals that the node makes itself, such as the
    /// revocation of an expired lease.
    pub request_ids: RequestIds,
    /// A monotonic clock for the apply latencies in [`super::Output::Measured`]. It never affects
    /// the node's behavior.
    pub stopwatch: Option<fn() -> Duration>,
}

impl Config {
    /// Returns a basis for tests and examples: etcd's timing, small limits and no optional feature.
    /// The server and the simulator set every field instead, so that they cannot miss a new one.
    pub fn minimal(member: MemberId, cluster: ClusterId) -> Self {
        Self {
            member,
            cluster,
            seed: 1,
            tick: Duration::from_millis(100),
            election_ticks: 10,
            pre_vote: true,
            advances_election_ticks: true,
            campaigns_on_restart: false,
            adaptive_availability: false,
            auto_rejoin: false,
            policies: Policies::default(),
            request_bytes_max: 1 << 20,
            quota_bytes: 1 << 30,
            learners_max: 1,
            strict_reconfig_check: true,
            corrupt_check_interval: Duration::ZERO,
            compact_hash_check_interval: None,
            lease_checkpoint: false,
            checkpoint_bytes_min: 1 << 30,
            keeps_storage_version_current: false,
            purge_delay: PurgeDelay::default(),
            owns_space_alarm: false,
            rows_per_flush: ROWS_PER_FLUSH,
            log_bytes_in_memory_max: 1 << 20,
            append_bytes_max: APPEND_BYTES_MAX,
            request_timeout: Duration::from_secs(7),
            name: format!("m{}", member.0),
            client_urls: Vec::new(),
            request_ids: RequestIds::new(member, 0, 0, 1),
            stopwatch: None,
        }
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.tick * self.election_ticks
    }
}

/// How long a member keeps the WAL that a checkpoint has covered. The first limit that is reached
/// ends the delay, as does a shortage of disk space. By default, there is no delay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PurgeDelay {
    /// The time since the checkpoint.
    pub time: Duration,
    /// The size of the entries that were applied since the checkpoint.
    pub bytes: u64,
}
