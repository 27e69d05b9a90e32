//! The requests that a node serves.

use bytes::Bytes;

use crate::primitives::types::{LeaseId, MemberId};
use crate::state::auth::Identity;
use crate::state::member::MembersChange;

/// An operation that a client or the local server requests from a node. It has already passed the
/// validation in [`crate::store::request`].
#[derive(Clone, Debug)]
pub enum Request {
    /// Proposes an encoded `InternalRaftRequest`, whose header ID must equal the request's
    /// ticket. The reply is sent once this member has applied the entry.
    Propose(Bytes),
    /// Starts a linearizable read. The reply, `Response::ReadReady`, is sent once this member has
    /// applied every entry that was committed when the request arrived. The caller may then read
    /// the store.
    ReadIndex,
    /// Renews a lease. Only the leader serves renewals. A renewal writes no Raft entry, but it
    /// waits until a quorum has confirmed that this member is still the leader.
    LeaseRenew(LeaseId),
    /// Renews a lease for a follower. Unlike `LeaseRenew`, this times out one second after the
    /// quorum's confirmation, and the follower then tries again.
    LeaseRenewForwarded(LeaseId),
    /// Returns a lease's remaining TTL and optionally its keys. Only the leader serves this.
    LeaseTimeToLive {
        /// The lease.
        id: LeaseId,
        /// Whether to include the attached keys.
        keys: bool,
    },
    /// Lists all leases.
    LeaseLeases,
    /// Checks whether a user may access the keys that are attached to a lease. The check uses the
    /// state that this member has applied. It authorizes the lease RPCs that bypass the Raft log.
    PermitLease {
        /// The user whose access is checked.
        who: Identity,
        /// The lease, or `None` for all leases.
        id: Option<LeaseId>,
        /// Whether write permission is required instead of read permission.
        writes: bool,
    },
    /// Proposes a membership change. Only one change runs at a time. The reply,
    /// `Response::Members`, is sent once this member has applied the change.
    ChangeMembers(MembersChange),
    /// Proposes a learner's promotion on any member, and replies like `ChangeMembers`. Only the
    /// leader tracks replication, so the driver must have confirmed that the learner has caught up.
    PromoteCaughtUp(MemberId),
    /// Transfers leadership to a voter. `None` selects the most up-to-date voter (used at
    /// shutdown).
    TransferLeader(Option<MemberId>),
    /// Writes a checkpoint immediately and replies once it is durable (used at shutdown).
    Checkpoint,
    /// Captures a consistent view of the applied state for a backup, without writing to disk.
    Snapshot,
}
