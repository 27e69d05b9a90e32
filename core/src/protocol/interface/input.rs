//! Everything that enters a node.

use quorate_proto::raftpb;

#[cfg(doc)]
use super::Output;
use super::Request;
use crate::decisions::corruption::{MemberHash, PeerHash};
use crate::primitives::error::RequestError;
use crate::primitives::repair::{FileDamage, RejoinRequest, ValueCopy, ValueId};
use crate::primitives::types::{Index, MemberId, Ticket, WriteNumber};
use crate::state::apply::ReceivedSnapshot;

/// An event that a driver delivers to a node.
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
    /// the snapshot, it emits an [`Output::Write`] that contains the install. Otherwise it emits
    /// [`Output::Discard`].
    SnapshotReceived {
        /// The sender.
        from: MemberId,
        /// The `MsgSnap` message that preceded the snapshot file.
        message: raftpb::Message,
        /// The stored snapshot file and the state loaded from it.
        snapshot: Box<ReceivedSnapshot>,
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
    /// A peer's version. The leader queries all peers, and a peer that runs etcd 3.4 must also be
    /// reported before its first message.
    PeerVersion {
        /// The peer.
        member: MemberId,
        /// The peer's server version (`X.Y.Z`), or `None` if the peer is unreachable.
        version: Option<String>,
    },
    /// The peer's process seems to be dead: its stream broke, and a new connection failed. The
    /// report may be wrong or repeated.
    PeerDown(MemberId),
    /// No client waits for this proposal or membership change any longer. The node does not submit
    /// it from now on, but a copy that Raft already has may still commit. It still gets one reply.
    Canceled(Ticket),
    /// A new measurement of the disk. A node that gets none assumes that its disk never fills up.
    SpaceMeasured(DiskSpace),
    /// `SpaceCommand::RecordAlarm` with this value has succeeded.
    AlarmRecorded(bool),
    /// The member's memory pressure has changed.
    MemoryMeasured(MemoryPressure),
    /// A checkpoint or WAL segment is damaged, and needs a local repair. A damaged value is
    /// ignored, because the store reports those itself.
    FileDamaged(FileDamage),
    /// The result of [`Output::FetchValue`]: the responses up to the first copy that
    /// [repairs](ValueId::is_repaired_by) the value, or those of all members.
    ValueFetched(ValueId, Vec<(MemberId, ValueCopy)>),
    /// The peer had another KV hash at startup, and no quorum outvoted this member. The node raises
    /// a CORRUPT alarm, so that the members find out which of them has diverged.
    HashMismatch(MemberId),
    /// A request from a peer that has no usable data. It gets one [`Output::RejoinReply`].
    RejoinRequest {
        /// The ID of this request. The reply carries the same ID.
        ticket: Ticket,
        /// The peer's request.
        request: Box<RejoinRequest>,
        /// The result of [`RejoinRequest::is_confirmed_by`] for the state at the request's peer
        /// URLs. Only a leader needs it.
        is_at_address: bool,
    },
}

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

/// How close a member is to its memory limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemoryPressure {
    /// Usage is below the threshold for rejecting writes.
    #[default]
    None,
    /// Usage is above the threshold, but only because of values that could be evicted.
    Releasable,
    /// Like `Releasable`, but so far above the threshold that usage must stop growing.
    Critical,
    /// Usage would be above the threshold even without those values.
    Exhausted,
}

/// One measurement of a member's files and volumes, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// The free space on the checkpoint's volume.
    pub free: u64,
    /// The free space on the WAL's volume, if that is another one.
    pub wal_free: Option<u64>,
    /// The checkpoint.
    pub checkpoint: u64,
    /// The checkpoint that is being written, and the snapshots that are not installed yet.
    pub unfinished: u64,
    /// The files on the checkpoint's volume that the member deletes when space is short.
    pub optional: u64,
    /// The files that buffer snapshots for slow clients. Deleting them makes those backups fail.
    pub spools: u64,
    /// The WAL segments before the active one.
    pub closed_segments: u64,
    /// The active WAL segment.
    pub active_segment: u64,
    /// The unused end of the active segment.
    pub tail: u64,
    /// The preallocated next segment.
    pub spare_segment: u64,
    /// The size of a new segment on a volume with ample space.
    pub segment_max: u64,
}
