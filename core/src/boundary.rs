//! The requests, WAL writes and other payloads that a node exchanges with its driver, inside
//! `internal::Input` and `internal::Output`.

use bytes::Bytes;
use quorate_proto::raftpb;

use crate::auth::Identity;
pub use crate::compat::boundary::*;
pub use crate::config::{APPEND_BYTES_MAX, Config};
use crate::corruption::{MemberHash, PeerHash};
use crate::error::RequestError;
pub use crate::member::{MembersChange, Peer};
pub use crate::request_ids::RequestIds;
pub use crate::response::Response;
use crate::types::{Index, LeaseId, MemberId, Term, WriteNumber};

/// The `HashKV` results that were collected from this member and its peers for a corruption check.
#[derive(Clone, Debug, PartialEq)]
pub struct GatheredHashes {
    /// The sequence number of the `Output::GatherHashes` request.
    pub number: u64,
    /// This member's hash, or `None` if the request was only for the peers' hashes.
    pub own: Option<Result<MemberHash, RequestError>>,
    /// One response for each peer that was queried.
    pub peers: Vec<PeerHash>,
}

/// An operation that a client or the local server requests from a node. It has already passed the
/// validation in [`crate::request`].
#[derive(Clone, Debug)]
pub enum Request {
    /// Proposes an encoded `InternalRaftRequest`, whose header ID must equal the request's
    /// ticket. The reply is sent once this member has applied the entry.
    Propose(Bytes),
    /// Starts a linearizable read. The reply, [`Response::ReadReady`], is sent once this member has
    /// applied every entry that was committed when the request arrived. The caller may then read
    /// the store.
    ReadIndex,
    /// Renews a lease. Only the leader serves renewals. A renewal writes no Raft entry, but it
    /// waits until a quorum has confirmed that this member is still the leader.
    LeaseRenew(LeaseId),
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
    /// [`Response::Members`], is sent once this member has applied the change.
    ChangeMembers(MembersChange),
    /// Transfers leadership to a voter. `None` selects the most up-to-date voter (used at
    /// shutdown).
    TransferLeader(Option<MemberId>),
    /// Writes a checkpoint immediately and replies once it is durable (used at shutdown).
    Checkpoint,
    /// Captures a consistent view of the applied state for a backup, without writing to disk.
    Image,
}

/// One append to the WAL. Writes are executed in order, and none is executed after a failed one.
#[derive(Clone, Debug, Default)]
pub struct Write {
    /// The write's sequence number, starting at 1.
    pub number: WriteNumber,
    /// Entries to append. They may overwrite the tail of the log.
    pub entries: Vec<raftpb::Entry>,
    /// The hard state after these entries, if it changed.
    pub hard_state: Option<raftpb::HardState>,
    /// A received snapshot that must be durably installed before any of this write reaches the
    /// disk.
    pub install: Option<Box<crate::checkpoint::Install>>,
    /// A snapshot record, which marks the checkpoint at its index as durable.
    pub snapshot: Option<SnapshotRecord>,
    /// Entries before this index may be purged once this write is durable.
    pub purge_before: Option<Index>,
    /// Whether `Input::Written` must wait for an fsync. A write that changes only the commit
    /// index needs no fsync.
    pub must_sync: bool,
}

/// A WAL record that marks a checkpoint as durable.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotRecord {
    /// The applied index of the checkpoint.
    pub index: Index,
    /// The term of the entry at that index.
    pub term: Term,
    /// The voters and learners at that index.
    pub conf_state: raftpb::ConfState,
}
