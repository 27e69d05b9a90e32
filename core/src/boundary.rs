//! The sans-IO interface between a node (one member's Raft state machine) and its driver: the
//! [`Input`] and [`Output`] enums.
//!
//! The driver is either the server or the simulator. It passes inputs to `Node::handle`, calls
//! `Node::flush` once per batch, and executes the outputs in order.
//!
//! The driver needs no knowledge of Raft, because `flush` holds back each message or reply until
//! the state that it depends on is durable. The driver has one obligation: it must report
//! [`Input::Written`] for a WAL write once that write and all earlier writes are on disk.

use bytes::Bytes;
use quorate_proto::raftpb;

use crate::apply::ReceivedSnapshot;
use crate::auth::{Identity, TokenChange};
pub use crate::compat::boundary::*;
pub use crate::config::{APPEND_BYTES_MAX, Config};
use crate::corruption::{Finding, MemberHash, PeerHash};
use crate::error::RequestError;
pub use crate::member::{MembersChange, Peer};
pub use crate::request_ids::RequestIds;
pub use crate::response::Response;
use crate::types::{Index, LeaseId, MemberId, Revision, Term, Ticket, WriteNumber};

/// An input event for the node (one member's Raft state machine). The server or the simulator
/// delivers these events.
#[derive(Debug)]
pub enum Input {
    /// A timer wakeup, which only advances the node's clock.
    Wake,
    /// A Raft message arrived from a peer.
    Receive {
        /// The sender.
        from: MemberId,
        /// The decoded message.
        message: raftpb::Message,
    },
    /// A request from a client or from the local server. It gets exactly one [`Output::Reply`].
    Request {
        /// The ID of this request. The reply carries the same ID.
        ticket: Ticket,
        /// The requested operation.
        request: Request,
    },
    /// Every [`Output::Write`] up to this number is durable.
    Written(WriteNumber),
    /// The result of [`Output::ReadEntries`]: contiguous entries starting at `first`, or none if
    /// the WAL no longer has them.
    EntriesRead {
        /// The index of the first entry that was requested.
        first: Index,
        /// The entries that were read, possibly fewer than requested.
        entries: Vec<raftpb::Entry>,
    },
    /// The result of [`Output::Checkpoint`]. Either writing the new checkpoint failed, or the new
    /// checkpoint has durably replaced the previous one.
    Checkpointed {
        /// The applied index of the checkpoint.
        index: Index,
        /// Whether the checkpoint was written successfully.
        done: bool,
    },
    /// A snapshot arrived from a peer, and its file has been stored and loaded. If the node accepts
    /// the snapshot, it emits an [`Output::Write`] that contains an [`Install`]. Otherwise it emits
    /// [`Output::Discard`].
    SnapshotReceived {
        /// The sender.
        from: MemberId,
        /// The `MsgSnap` message that preceded the snapshot file.
        message: raftpb::Message,
        /// The stored snapshot file and the state loaded from it.
        image: Box<ReceivedSnapshot>,
    },
    /// The result of [`Output::SendSnapshot`].
    SnapshotSent {
        /// The receiver.
        to: MemberId,
        /// Whether the receiver accepted the whole snapshot.
        done: bool,
    },
    /// The result of [`Output::GatherHashes`].
    HashesGathered(GatheredHashes),
    /// A message to the given peer could not be delivered.
    Unreachable(MemberId),
    /// The connections to a peer came up or went down.
    PeerActivity {
        /// The peer.
        member: MemberId,
        /// Whether the peer is connected.
        is_active: bool,
    },
    /// The result of querying a peer's version.
    PeerVersion {
        /// The peer.
        member: MemberId,
        /// The peer's server version (`X.Y.Z`), or `None` if the peer is unreachable.
        version: Option<String>,
    },
}

/// The `HashKV` results that were collected from this member and its peers for a corruption check.
#[derive(Clone, Debug, PartialEq)]
pub struct GatheredHashes {
    /// The sequence number of the [`Output::GatherHashes`] request.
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
    /// [`Ticket`]. The reply is sent once this member has applied the entry.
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

/// An action for the driver to execute. Outputs must be executed in order.
#[derive(Debug)]
pub enum Output {
    /// Send a Raft message. Any state that must be persisted before this message is sent is already
    /// durable. Delivery is best effort.
    Send {
        /// The receiver.
        to: MemberId,
        /// The Raft message. Its `from`, `to` and `term` fields are already filled in.
        message: raftpb::Message,
    },
    /// Send this message followed by the current checkpoint file, then report
    /// [`Input::SnapshotSent`]. Open the file before executing the next [`Output::Checkpoint`].
    SendSnapshot {
        /// The receiver.
        to: MemberId,
        /// The `MsgSnap` message, which carries only the snapshot's metadata.
        message: raftpb::Message,
    },
    /// Delete a received snapshot file that will not be installed.
    Discard(crate::checkpoint::Install),
    /// Append to the WAL, then report [`Input::Written`].
    Write(Write),
    /// Read the entries `first..=last` from the WAL, then report [`Input::EntriesRead`].
    ReadEntries {
        /// The index of the first entry to read.
        first: Index,
        /// The index of the last entry to read.
        last: Index,
        /// A soft limit on the total size of the entries.
        bytes_max: u64,
    },
    /// Write a checkpoint of the captured state, then report [`Input::Checkpointed`].
    Checkpoint(Box<crate::checkpoint::Job>),
    /// Reply to a request.
    Reply {
        /// The ID of the request.
        ticket: Ticket,
        /// The response or error.
        result: Result<Response, RequestError>,
    },
    /// The store's revision or compact revision advanced. The driver (the server or the simulator)
    /// should now deliver new events to its watch streams.
    StoreAdvanced,
    /// Apply this change to the server's auth tokens. Apply it before sending any reply from the
    /// same batch of outputs, that is, from the same call to `Node::flush`.
    Token(TokenChange),
    /// Collect `HashKV` results for a corruption check, then report [`Input::HashesGathered`]. The
    /// node starts no other check until then, so the driver must time out a silent peer.
    GatherHashes {
        /// A sequence number that matches the result to this request.
        number: u64,
        /// The revision to hash at. If it is `None`, first hash the local store at its latest
        /// revision, and then ask the peers for their hashes at that same revision.
        revision: Option<Revision>,
        /// The peers to query.
        peers: Vec<MemberId>,
    },
    /// Write these results of a corruption check to the server's log output.
    Compared(Vec<Finding>),
    /// The set of peers or their URLs changed. Connect to exactly these peers.
    Peers(Vec<Peer>),
    /// Log this reason and shut the member down. No output follows.
    Stop(String),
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
    /// Whether [`Input::Written`] must wait for an fsync. A write that changes only the commit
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
