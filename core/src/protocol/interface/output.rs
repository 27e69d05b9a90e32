//! Everything that leaves a node.

use std::time::Duration;

use quorate_proto::raftpb;

#[cfg(doc)]
use super::Input;
use super::{Peer, Response, Write};
use crate::decisions::corruption::Finding;
use crate::decisions::policy::Decision;
use crate::files::checkpoint::{Install, Job};
use crate::primitives::error::RequestError;
use crate::primitives::repair::{Cause, PARTIAL_RESTORE, PeerState, ValueQuery};
use crate::primitives::types::{Index, MemberId, Revision, Ticket};
use crate::state::apply::ApplyError;
use crate::state::apply::v2_data::V2DataError;
use crate::state::auth::TokenChange;

/// An action for the driver to execute. Outputs must be executed in order.
#[derive(Clone, Debug)]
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
    Discard(Install),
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
    Checkpoint(Box<Job>),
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
    /// Run `View::copy_value` on the listed members, then report [`Input::ValueFetched`].
    FetchValue(Box<ValueQuery>),
    /// Reply to an [`Input::RejoinRequest`].
    RejoinReply(Ticket, Box<PeerState>),
    /// Log an automatic action, such as a learner promotion, that this member took as leader.
    Decided(Decision),
    /// Record the latencies of these applied requests. They need `Config::stopwatch`.
    Measured(Vec<Applied>),
    /// Manage the disk space.
    Space(SpaceCommand),
    /// Log this reason and shut the member down. The node ignores all further input.
    Stop(StopReason),
}

/// A command of the plan for disk space. The node repeats one that frees space while it is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceCommand {
    /// Report [`Input::SpaceMeasured`] now.
    Measure,
    /// Resume preallocating the next WAL segment, or stop and delete it.
    Preallocate(bool),
    /// Delete the files that `DiskSpace::optional` counts.
    DeleteOptionalFiles,
    /// Delete the files that `DiskSpace::spools` counts.
    DeleteSpools,
    /// End the transfers and stalled responses that read files older than this checkpoint.
    ReleaseReplacedFiles(Index),
    /// End the slow downloads that hold back a compaction.
    ReleaseHistory,
    /// Create or delete the marker of a shortage's alarm, then report [`Input::AlarmRecorded`].
    RecordAlarm(bool),
}

/// The latency sample of one applied request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The operation's name in etcd's metrics.
    pub operation: &'static str,
    /// Whether the request succeeded.
    pub succeeded: bool,
    /// The time spent applying the request.
    pub took: Duration,
}

/// The message of a removed member, in etcd's wording.
pub const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Why a member has stopped itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    /// The member was removed from its cluster. This is not a failure.
    #[error("{REMOVED}")]
    Removed,
    /// The member must not run under its ID again; see
    /// [`crate::maintenance::repair::rejoin::Journal::condemn`].
    #[error("{}", .0.with_remedy())]
    LostState(Cause),
    /// The member was restored from a snapshot, but its peers were not.
    #[error("{PARTIAL_RESTORE}")]
    PartialRestore,
    /// This version cannot apply a committed entry.
    #[error(transparent)]
    CannotApply(ApplyError),
    /// The leader's snapshot holds data of etcd's v2 API.
    #[error("cannot install the leader's snapshot: {0}")]
    V2Data(V2DataError),
}

impl StopReason {
    /// Returns the damage that a restart with `--auto-rejoin` would repair, if that is the reason.
    pub fn damage(&self) -> Option<&Cause> {
        match self {
            Self::LostState(cause) => Some(cause).filter(|it| !it.needs_operator()),
            Self::Removed | Self::PartialRestore | Self::CannotApply(_) | Self::V2Data(_) => None,
        }
    }
}
