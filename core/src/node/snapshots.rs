//! Snapshot transfer. A leader sends its checkpoint to a follower that needs purged entries, and
//! the follower installs it.
//!
//! A received snapshot is passed to Raft once no local checkpoint is being written. If Raft ignores
//! the snapshot, the file is discarded. If Raft accepts the snapshot, it replaces the applied
//! state. A single WAL write then installs the file and appends a snapshot record.
//!
//! The in-memory state is replaced immediately, because the snapshot holds only committed data. The
//! acknowledgment to the leader waits until the WAL write is durable. Read handles for the store
//! stay valid, so watches resume from their current revision.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::raftpb;

use super::checkpoints::snapshot_record;
use super::context::Context;
use crate::apply::{ReceivedSnapshot, State};
use crate::auth::TokenChange;
use crate::boundary::Output;
use crate::consensus::convert::sorted;
use crate::museum::failpoint;
use crate::types::{Index, MemberId, Term, Time};

/// After a snapshot has been sent, the WAL keeps the entries that follow the snapshot for this
/// long, as etcd does. The receiver needs those entries to catch up.
const WAL_RETENTION_AFTER_SEND: Duration = Duration::from_secs(30);

/// The snapshot transfers to and from this member.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// A received snapshot that has not been passed to Raft yet.
    incoming: Option<(raftpb::Message, Box<ReceivedSnapshot>)>,
    /// The state from a received snapshot that Raft has accepted. It replaces the applied state
    /// once Raft has reset its log to the snapshot.
    accepted: Option<Box<AcceptedState>>,
    outgoing: BTreeMap<MemberId, OutgoingSnapshot>,
}

/// A snapshot that Raft has accepted.
#[derive(Debug)]
struct AcceptedState {
    state: State,
    /// Whether the membership stored in the snapshot file is outdated. `state` holds the corrected
    /// membership.
    is_stale: bool,
}

/// A snapshot transfer that is in progress or recently finished.
#[derive(Clone, Copy, Debug)]
struct OutgoingSnapshot {
    /// The snapshot's index. The receiver needs the entries after it.
    index: Index,
    /// When the transfer finished, or `None` while it is in progress.
    finished_at: Option<Time>,
}

impl Snapshots {
    /// Validates and queues a received snapshot. It replaces any snapshot that is still queued.
    pub(super) fn on_received(
        &mut self,
        cx: &mut Context,
        from: MemberId,
        message: raftpb::Message,
        mut received: Box<ReceivedSnapshot>,
    ) {
        if !cx.is_valid_sender(from, message.from)
            || received.reconcile(&message).is_err()
            || !metadata_matches(&message, &received)
        {
            return cx.out.push(Output::Discard(received.install));
        }
        if let Some((_, replaced)) = self.incoming.replace((message, received)) {
            cx.out.push(Output::Discard(replaced.install));
        }
    }

    /// Passes the queued incoming snapshot to Raft. Does nothing while another snapshot is being
    /// installed. Also does nothing while a local checkpoint is being written, because the finished
    /// checkpoint would overwrite the installed snapshot.
    pub(super) fn pass_to_raft(&mut self, cx: &mut Context, is_checkpointing: bool) {
        if self.incoming.is_none() || cx.consensus.is_restoring() {
            return;
        }
        failpoint!(CheckpointDuringInstall if is_checkpointing => let is_checkpointing = false);
        let Some((message, received)) = self.incoming.take_if(|_| !is_checkpointing) else {
            return;
        };
        let (state, install, is_stale) = (received.state, received.install, received.is_stale);
        // A crash during an earlier snapshot installation can leave this member's applied index
        // ahead of its Raft log. Raft might then accept a snapshot that is older than the applied
        // index, so discard such a snapshot here. Accept a snapshot at exactly the applied index,
        // because installing it brings the Raft log up to date.
        if state.index < cx.state.index {
            return cx.out.push(Output::Discard(install));
        }
        let record = snapshot_record(&state);
        match cx.consensus.receive_snapshot(message, record, install) {
            Ok(()) => self.accepted = Some(Box::new(AcceptedState { state, is_stale })),
            Err(install) => cx.out.push(Output::Discard(install)),
        }
    }

    /// Replaces the applied state with the snapshot that Raft has accepted. Call it after Raft has
    /// reset its log. Returns `true` if the member list in the snapshot file is outdated and was
    /// corrected in memory.
    pub(super) fn restore(&mut self, cx: &mut Context) -> bool {
        let accepted = self.accepted.take().expect("a snapshot was accepted");
        let mut state = accepted.state;
        assert!(state.index >= cx.state.index, "the snapshot is outdated");
        // Other threads hold read handles to the current key-value store and auth store, so these
        // two objects must stay in use. Load the snapshot's data into them. Then swap them into
        // `state`, which becomes the node's new state.
        cx.state.store.replace(std::mem::take(&mut state.store));
        std::mem::swap(&mut cx.state.store, &mut state.store);
        if state.auth.rules() != cx.state.auth.rules() {
            cx.state.auth.replace(state.auth.export());
            // Invalidate all auth tokens. This member never applies the entries that the snapshot
            // covers, and those entries may have revoked any token.
            cx.out.push(Output::Token(TokenChange::AllVoid));
        }
        std::mem::swap(&mut cx.state.auth, &mut state.auth);
        cx.state = state;
        accepted.is_stale
    }

    /// Records each snapshot that `outputs` sends, so that the WAL keeps the entries that the
    /// receiver will need after it.
    pub(super) fn track_outgoing(&mut self, outputs: &[Output]) {
        for output in outputs {
            if let Output::SendSnapshot { to, message } = output {
                let index = message.snapshot.as_ref().map_or(0, |it| it.metadata.index);
                let outgoing = OutgoingSnapshot {
                    index: Index(index),
                    finished_at: None,
                };
                self.outgoing.insert(*to, outgoing);
            }
        }
    }

    /// Records the result of a snapshot transfer and reports it to Raft.
    pub(super) fn on_sent(&mut self, cx: &mut Context, to: MemberId, done: bool) {
        if !done {
            self.outgoing.remove(&to);
        } else if let Some(outgoing) = self.outgoing.get_mut(&to) {
            outgoing.finished_at = Some(cx.now);
        }
        cx.consensus.report_snapshot(to, done);
    }

    /// Returns the first index that the WAL must keep after a checkpoint at `index`. Normally this
    /// is `index + 1`. If this leader is sending or recently sent an older snapshot, the WAL must
    /// also keep the entries after that snapshot.
    pub(super) fn purge_before(&mut self, cx: &Context, index: Index) -> Index {
        let is_recent = |finished: Time| cx.now < finished.after(WAL_RETENTION_AFTER_SEND);
        let is_leader = cx.consensus.is_leader();
        self.outgoing
            .retain(|_, it| is_leader && it.finished_at.is_none_or(is_recent));
        let needed = self.outgoing.values().map(|outgoing| outgoing.index);
        needed.fold(index, Index::min).next()
    }
}

/// Whether the index, term and membership in `message` match the received snapshot file.
fn metadata_matches(message: &raftpb::Message, received: &ReceivedSnapshot) -> bool {
    let Some(raftpb::Snapshot { metadata, .. }) = &message.snapshot else {
        return false;
    };
    let record = snapshot_record(&received.state);
    message.kind() == Ok(raftpb::MessageType::MsgSnap)
        && (Index(metadata.index), Term(metadata.term)) == (record.index, record.term)
        && sorted(&metadata.conf_state.voters) == record.conf_state.voters
        && sorted(&metadata.conf_state.learners) == record.conf_state.learners
}
