//! The kinds of wait. `docs/simulation/waits.md` gives the bound of each.

use std::time::Duration;

use quorate_sim_clients::history::Request;

/// Everything that a client or a member can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    Read,
    Write,
    Login,
    /// A renewal or a TTL query, which a follower forwards to the leader.
    LeaseRequest,
    /// The expiry of a lease with this TTL.
    LeaseExpiry(Duration),
    /// The end of a keep-alive stream whose client has sent its last request.
    KeepAliveEnd,
    WatchCreation,
    WatchEvent,
    /// The response to a progress request.
    WatchProgress,
    PeriodicProgress,
    WatchCancellation,
    /// The end of a stream that requires a leader, on a member that has none.
    LeaderlessStream,
    /// A free lock or election.
    Lock,
    /// The report of an election's leader to an observer.
    Observation,
    /// The report of a lost session or lock to its owner.
    SessionLoss,
    PhysicalCompaction,
    Checkpoint,
    Download,
    /// The response to `MoveLeader`.
    Transfer,
    Membership,
    Health,
    Start,
    Shutdown,
    Election,
    CatchUp,
    PeerStream,
}

impl Wait {
    pub(crate) fn of(request: &Request) -> Self {
        match request {
            Request::KeepAlive(_) => Self::LeaseRequest,
            Request::Lock(_) | Request::Unlock(_) => Self::Lock,
            Request::Compact(it) if it.physical => Self::PhysicalCompaction,
            _ if request.is_read() => Self::Read,
            _ => Self::Write,
        }
    }

    /// Returns what is awaited, as a noun without an article.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Login => "login",
            Self::LeaseRequest => "lease renewal or query",
            Self::LeaseExpiry(_) => "lease expiry",
            Self::KeepAliveEnd => "end of a keep-alive stream",
            Self::WatchCreation => "watch creation",
            Self::WatchEvent => "watch event",
            Self::WatchProgress => "watch progress request",
            Self::PeriodicProgress => "periodic progress notification",
            Self::WatchCancellation => "watch cancellation",
            Self::LeaderlessStream => "end of a stream that requires a leader",
            Self::Lock => "free lock or election",
            Self::Observation => "election observer",
            Self::SessionLoss => "report of a lost session",
            Self::PhysicalCompaction => "physical compaction",
            Self::Checkpoint => "defragmentation",
            Self::Download => "snapshot download",
            Self::Transfer => "leadership transfer",
            Self::Membership => "membership request",
            Self::Health => "status or health request",
            Self::Start => "start of a member",
            Self::Shutdown => "shutdown",
            Self::Election => "leader election",
            Self::CatchUp => "replication",
            Self::PeerStream => "peer stream",
        }
    }
}
