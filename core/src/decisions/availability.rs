//! Adaptive availability: keeps one faulty member from affecting the cluster's clients.
//!
//! | Mechanism | Module |
//! |---|---|
//! | Followers replace a dead leader without waiting for the timeout | `consensus/elections.rs` |
//! | A write is proposed again after a leader change | `consensus/forwarding.rs` |
//! | A member with a slow disk applies entries that a quorum has stored | `consensus/slow_disk.rs` |
//! | Members compare their health, and a leader that fails requests steps down | `policy/health/mod.rs` |
//! | Early elections and transfers share one rate limit | `policy/move_limit.rs` |
//!
//! Clocks and failure detectors decide only when these mechanisms act. Each is safe at any time.

use std::fmt;
use std::time::Duration;

use quorate_proto::raftpb::{Message, MessageType};

/// A member's condition, and the counts of its adaptive actions since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Availability {
    /// The member's current condition.
    pub condition: Condition,
    /// Pre-votes that started because the leader's process seemed to be dead.
    pub early_elections: u64,
    /// Writes that were proposed again after a leader change.
    pub proposals_retried: u64,
    /// Committed entries that were applied before the local disk had them.
    pub entries_applied_early: u64,
    /// Leadership transfers to a healthier member that this member started.
    pub leader_moves: u64,
    /// Whether the rate limit currently stops early elections and automatic transfers.
    pub are_moves_paused: bool,
    /// For how long the member has been without a reachable leader. `None` without adaptive
    /// availability.
    pub leaderless_for: Option<Duration>,
    /// Whether a stalled or full disk keeps this member from applying entries while another voter's
    /// disk works.
    pub is_left_behind: bool,
    /// Always `false`, because leadership does not move for slow links.
    pub is_yielding: bool,
}

/// A member's view of its own health.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The member has no known fault that its peers do not share.
    #[default]
    Healthy,
    /// The member's disk is much slower than a peer's.
    SlowDisk,
    /// The member takes much longer than a peer to reach a majority.
    SlowLinks,
    /// The member reaches fewer voters than a peer does.
    PartialPartition,
    /// The member reaches neither a majority nor a leader.
    Isolated,
    /// The member has had no leader for longer than an election takes.
    NoLeader,
    /// The member cannot apply entries until its disk responds.
    DiskStalled,
    /// The member's disk stores nothing. It serves clients, but does not count toward a quorum.
    DiskHung,
    /// Hung disks leave the leader without a majority that can store entries.
    QuorumHung,
    /// The data has outgrown the member's volume, but not a peer's.
    DiskLow,
    /// The member has no space for more entries, and leaves them to the peers that have.
    DiskFull,
}

impl Condition {
    /// Every condition.
    pub const ALL: &[Self] = &[
        Self::Healthy,
        Self::SlowDisk,
        Self::SlowLinks,
        Self::PartialPartition,
        Self::Isolated,
        Self::NoLeader,
        Self::DiskStalled,
        Self::DiskHung,
        Self::QuorumHung,
        Self::DiskLow,
        Self::DiskFull,
    ];

    /// Whether clients should keep sending writes and linearizable reads to this member.
    pub fn can_serve(self) -> bool {
        !matches!(
            self,
            Self::Isolated | Self::NoLeader | Self::DiskStalled | Self::DiskFull
        )
    }

    /// Whether a hung or full disk keeps this member from helping to commit a write. Such a member
    /// may still serve clients, but it is not safe to stop another one.
    pub fn is_blocked_by_disk(self) -> bool {
        matches!(
            self,
            Self::DiskStalled | Self::DiskHung | Self::QuorumHung | Self::DiskFull
        )
    }

    /// Returns the condition's name in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::SlowDisk => "slow_disk",
            Self::SlowLinks => "slow_links",
            Self::PartialPartition => "partial_partition",
            Self::Isolated => "isolated",
            Self::NoLeader => "no_leader",
            Self::DiskStalled => "disk_stalled",
            Self::DiskHung => "disk_hung",
            Self::QuorumHung => "quorum_hung",
            Self::DiskLow => "disk_low",
            Self::DiskFull => "disk_full",
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Healthy => "the member is healthy",
            Self::SlowDisk => "the member's disk is much slower than a peer's",
            Self::SlowLinks => "the member's network links are much slower than a peer's",
            Self::PartialPartition => "the member cannot reach a voter that a peer can reach",
            Self::Isolated => "the member cannot reach a majority of the voters",
            Self::NoLeader => "the member cannot reach a leader",
            Self::DiskStalled => "the member cannot apply entries until its disk responds",
            Self::DiskHung => "the member's disk hangs, so it does not count toward the quorum",
            Self::QuorumHung => "no write can commit, because too few voters have a working disk",
            Self::DiskLow => "the data has outgrown the member's volume, but not a peer's",
            Self::DiskFull => "the member's volume is full, so it has stopped storing entries",
        })
    }
}

/// A peer message that is not part of Raft.
///
/// It travels as a `MsgBeat`, with its kind in `reject_hint`. That type is local to a Raft node, so
/// etcd drops the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Extension {
    /// The sender's health, in `context`.
    Report = 1,
    /// Forwarded `entries` that only the leader of term `log_term` may append.
    Proposal = 2,
    /// The sender holds the entries of the leader of `log_term` up to `index`, but only in memory.
    /// `reject` means that it missed the next ones.
    Receipt = 3,
}

impl Extension {
    /// Returns the kind of `message`, or `None` if it is not an extension.
    pub fn of(message: &Message) -> Option<Self> {
        let is_extension = message.r#type == MessageType::MsgBeat as i32;
        let mut kinds = [Self::Report, Self::Proposal, Self::Receipt].into_iter();
        kinds.find(|kind| is_extension && *kind as u64 == message.reject_hint)
    }

    /// Turns `message` into an extension of this kind.
    pub(crate) fn wrap(self, message: Message) -> Message {
        Message {
            r#type: MessageType::MsgBeat.into(),
            reject_hint: self as u64,
            ..message
        }
    }
}
