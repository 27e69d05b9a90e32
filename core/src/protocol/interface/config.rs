//! The startup configuration of a node.

use std::time::Duration;

use crate::primitives::request_ids::RequestIds;
use crate::primitives::types::{ClusterId, MemberId};

/// etcd's size limit for the entries in one Raft append message. See [`Config::append_bytes_max`].
pub const APPEND_BYTES_MAX: u64 = 1 << 20;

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
}

impl Config {
    pub(crate) fn election_timeout(&self) -> Duration {
        self.tick * self.election_ticks
    }
}
