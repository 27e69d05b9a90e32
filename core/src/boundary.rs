//! The two enums that tell the whole story of a member: what goes in, what comes out.
//!
//! A driver (the server, the simulator) feeds [`Input`]s to `Node::handle`, calls `Node::flush` once per batch
//! and carries out the [`Output`]s in order. It needs no knowledge of Raft to be correct: a message or a reply
//! leaves `flush` only when everything that it depends on is durable, and the only promise a driver makes is
//! that [`Input::Written`] comes after the write (and all before it) is on the disk.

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

/// What can happen to a member.
#[derive(Debug)]
pub enum Input {
    /// Nothing but time has passed.
    Wake,
    /// A message from another member arrived.
    Receive {
        /// The sender.
        from: MemberId,
        /// The message, decoded.
        message: raftpb::Message,
    },
    /// A client (or this member's own shell) wants something; answered exactly once with [`Output::Reply`].
    Request {
        /// Names the answer.
        ticket: Ticket,
        /// What is wanted.
        request: Request,
    },
    /// Every [`Output::Write`] up to this number is durable.
    Written(WriteNumber),
    /// The answer to [`Output::ReadEntries`]: entries from `first` on, without gaps; empty if they are gone.
    EntriesRead {
        /// The index that was asked for.
        first: Index,
        /// The entries found, which may end before the asked range does.
        entries: Vec<raftpb::Entry>,
    },
    /// The answer to [`Output::Checkpoint`]: the image at this index has replaced the previous one, durably, or
    /// could not be made.
    Checkpointed {
        /// The applied index of the image.
        index: Index,
        /// Whether it is there.
        done: bool,
    },
    /// A snapshot arrived: its message, and its image, which lies on the disk and was read. It is answered with
    /// [`Output::Write`] that carries an [`Install`], or with [`Output::Discard`].
    SnapshotReceived {
        /// The sender.
        from: MemberId,
        /// The message that came before the image.
        message: raftpb::Message,
        /// The image.
        image: Box<ReceivedSnapshot>,
    },
    /// The answer to [`Output::SendSnapshot`].
    SnapshotSent {
        /// The receiver.
        to: MemberId,
        /// Whether the receiver has taken all of it.
        done: bool,
    },
    /// The answer to [`Output::GatherHashes`].
    HashesGathered(GatheredHashes),
    /// A message to this member could not be delivered.
    Unreachable(MemberId),
    /// The links to another member came up, or went down.
    PeerActivity {
        /// The other member.
        member: MemberId,
        /// Whether they are up now.
        is_active: bool,
    },
    /// What the shell learned of another member's version (`X.Y.Z`); `None` when it cannot be reached.
    PeerVersion {
        /// The other member.
        member: MemberId,
        /// Its server version.
        version: Option<String>,
    },
}

/// Hashes of the members' data, as far as they could be had.
#[derive(Clone, Debug, PartialEq)]
pub struct GatheredHashes {
    /// The number of the question.
    pub number: u64,
    /// This member's own, if it was asked for.
    pub own: Option<Result<MemberHash, RequestError>>,
    /// What the others said; one for each that was asked.
    pub peers: Vec<PeerHash>,
}

/// What a client or the shell can ask of a node. Requests are legal by construction: the checks of
/// [`crate::request`] have passed.
#[derive(Clone, Debug)]
pub enum Request {
    /// Put this encoded `InternalRaftRequest`, whose header id is the ticket, through the log; answered when
    /// this member has applied it.
    Propose(Bytes),
    /// Answered with [`Response::ReadReady`] when this member has applied everything that was committed in the
    /// cluster when the request came: from then on a read of the view is linearizable.
    ReadIndex,
    /// Renew a lease: answered by the leader only, without the log, once it has confirmed that it still leads.
    LeaseRenew(LeaseId),
    /// Remaining time of a lease and, if asked, its keys: answered by the leader only.
    LeaseTimeToLive {
        /// The lease.
        id: LeaseId,
        /// Whether the attached keys are wanted.
        keys: bool,
    },
    /// All leases.
    LeaseLeases,
    /// Whether a user may touch a lease's keys, answered from what this member has applied: for the calls on leases
    /// that do not go through the log.
    PermitLease {
        /// The user.
        who: Identity,
        /// The lease; `None` is all of them.
        id: Option<LeaseId>,
        /// Whether to write its keys rather than to read them.
        writes: bool,
    },
    /// Change the members, one at a time; answered with [`Response::Members`] when this member has applied it.
    ChangeMembers(MembersChange),
    /// Hand leadership to a voter; with `None`, to the most up-to-date one (used at shutdown).
    TransferLeader(Option<MemberId>),
    /// Write a checkpoint now and answer when it is durable (used at shutdown).
    Checkpoint,
    /// What a checkpoint of the state as it is now would hold, for a backup; nothing is written. Waits for a compaction
    /// that is under way.
    Image,
}

/// What a member wants done, in this order.
#[derive(Debug)]
pub enum Output {
    /// Send a message; it is safe to do so now. It may be lost.
    Send {
        /// The receiver.
        to: MemberId,
        /// The message; `from`, `to` and `term` are set.
        message: raftpb::Message,
    },
    /// Send a snapshot: this message, then the checkpoint that is on the disk now (open it before the next
    /// [`Output::Checkpoint`] is carried out); then [`Input::SnapshotSent`].
    SendSnapshot {
        /// The receiver.
        to: MemberId,
        /// The message; its snapshot has no data.
        message: raftpb::Message,
    },
    /// Remove a received image that is not wanted.
    Discard(crate::checkpoint::Install),
    /// Append to the log; then [`Input::Written`].
    Write(Write),
    /// Read old entries of the log from the disk, from `first` to `last` inclusive, at most about `bytes_max`;
    /// then [`Input::EntriesRead`].
    ReadEntries {
        /// The first wanted.
        first: Index,
        /// The last wanted.
        last: Index,
        /// Enough when reached.
        bytes_max: u64,
    },
    /// Write a checkpoint image of the state as it is now; then [`Input::Checkpointed`].
    Checkpoint(Box<crate::checkpoint::Job>),
    /// Answer a request.
    Reply {
        /// The request.
        ticket: Ticket,
        /// The answer.
        result: Result<Response, RequestError>,
    },
    /// The store has reached a new revision (or a new compact revision): let the watch hubs go on.
    StoreAdvanced,
    /// What the tokens of this member's shell are good for has changed. To be done before the replies of the same
    /// flush are given.
    Token(TokenChange),
    /// Ask these members for the hash of their data, through their peer ports, at this revision; without one, hash this
    /// member's own at the newest revision first, and ask the others at that. Then [`Input::HashesGathered`].
    GatherHashes {
        /// Names the answer.
        number: u64,
        /// The revision; `None` if it follows from the own hash.
        revision: Option<Revision>,
        /// The members to ask.
        peers: Vec<MemberId>,
    },
    /// Members were compared, and this is worth a line in the log.
    Compared(Vec<Finding>),
    /// The set of other members or their addresses changed: connect to exactly these.
    Peers(Vec<Peer>),
    /// This member must end; the reason is for the log. Nothing comes after it.
    Stop(String),
}

/// One addition to the log. The WAL writes them in order; what comes after a write that failed is never written.
#[derive(Clone, Debug, Default)]
pub struct Write {
    /// Counts from 1.
    pub number: WriteNumber,
    /// Entries to append; the first may overwrite a tail.
    pub entries: Vec<raftpb::Entry>,
    /// The hard state after these entries, if it changed.
    pub hard_state: Option<raftpb::HardState>,
    /// A received image that must be installed, durably, before any of this write reaches the disk.
    pub install: Option<Box<crate::checkpoint::Install>>,
    /// A snapshot record: the checkpoint at this index is durable.
    pub snapshot: Option<SnapshotRecord>,
    /// Once this write is durable, entries before this index are not needed any more.
    pub purge_before: Option<Index>,
    /// Whether [`Input::Written`] must wait for a sync. A commit index alone need not be durable.
    pub must_sync: bool,
}

/// Says in the log that a checkpoint is durable.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotRecord {
    /// The applied index of the checkpoint.
    pub index: Index,
    /// The term of the entry at that index.
    pub term: Term,
    /// The voters and learners at that index.
    pub conf_state: raftpb::ConfState,
}
