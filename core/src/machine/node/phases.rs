//! Lets the simulator inspect a node between the phases of `handle` and `flush`, to find the phase
//! that first damaged the node's state. A node without an observer pays one branch per phase.

use quorate_proto::raftpb;
use raft::eraftpb;

use super::Node;
use crate::files::checkpoint::AuthContents;
use crate::primitives::types::{LeaseId, MemberId, Time};
use crate::protocol::consensus::convert;
use crate::protocol::interface::{Input, Output};

/// A part of the node's work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// Raft handles a message, a tick or a completed write, or emits its outputs.
    Raft,
    /// A client request is queued or rejected.
    Request,
    /// One committed entry is applied.
    Apply,
    /// The requests that waited for a ReadIndex round are served.
    ReadIndex,
    /// A compaction takes one step.
    Compaction,
    /// A checkpoint is started or reported as complete.
    Checkpoint,
    /// A snapshot is validated or installed.
    Snapshot,
    /// The leader proposes lease expirations and lease checkpoints.
    LeaseTimer,
    /// The members' hashes are compared.
    CorruptionCheck,
    /// The automatic membership policies run.
    Policy,
    /// Any other work, such as request timeouts.
    Background,
    /// `flush` is about to return.
    Idle,
}

/// The start of a phase, as reported to the function passed to [`Node::observe_phases`].
#[derive(Debug)]
pub struct PhaseStart<'a> {
    /// The member that the node belongs to.
    pub member: MemberId,
    /// The phase that starts now.
    pub phase: Phase,
    /// The entry that [`Phase::Apply`] is about to apply.
    pub entry: Option<raftpb::Entry>,
    /// The outputs that earlier phases have produced since the last `flush` returned.
    pub outputs: &'a [Output],
}

/// The function that a node calls at the start of each phase.
pub(super) type Observer = fn(&Node, PhaseStart<'_>);

impl Node {
    /// Makes the node call `observer` at the start of each phase.
    pub fn observe_phases(&mut self, observer: fn(&Self, PhaseStart<'_>)) {
        self.observer = Some(observer);
    }

    /// Returns whether a request is partly applied. The lease table is then ahead of the applied
    /// index.
    pub fn is_mid_request(&self) -> bool {
        self.backlog.request.is_some()
    }

    /// Returns the keys that are attached to a lease, in byte order.
    pub fn leased_keys(&self, lease: LeaseId) -> impl Iterator<Item = &[u8]> {
        self.cx.state.lessor.keys(lease)
    }

    /// Returns each lease with the time at which it expires, if this node runs the lease timers.
    pub fn lease_expiries(&self) -> impl Iterator<Item = (LeaseId, Time)> {
        self.cx.state.lessor.expiries()
    }

    /// Returns a copy of the users and roles.
    pub fn auth_contents(&self) -> AuthContents {
        self.cx.state.auth.export()
    }

    #[inline]
    pub(super) fn enter(&self, phase: Phase) {
        if let Some(observer) = self.observer {
            self.notify(observer, phase, None);
        }
    }

    #[inline]
    pub(super) fn enter_apply(&self, entry: &eraftpb::Entry) {
        if let Some(observer) = self.observer {
            self.notify(observer, Phase::Apply, Some(entry));
        }
    }

    #[inline]
    pub(super) fn enter_input(&self, input: &Input) {
        self.enter(match input {
            Input::Receive { .. } | Input::Written(_) | Input::EntriesRead { .. } => Phase::Raft,
            Input::Request { .. } => Phase::Request,
            Input::Checkpointed { .. } => Phase::Checkpoint,
            Input::SnapshotReceived { .. } | Input::SnapshotSent { .. } => Phase::Snapshot,
            Input::HashesGathered(_) => Phase::CorruptionCheck,
            _ => Phase::Background,
        });
    }

    #[cold]
    fn notify(&self, observer: Observer, phase: Phase, entry: Option<&eraftpb::Entry>) {
        let start = PhaseStart {
            member: self.cx.config.member,
            phase,
            entry: entry.map(convert::entry_out),
            outputs: &self.cx.out,
        };
        observer(self, start);
    }
}
