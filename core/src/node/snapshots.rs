//! Snapshot transfer: sends the checkpoint to a follower that needs purged entries, and installs a
//! snapshot from the leader.
//!
//! A received snapshot waits until no local checkpoint is being written, and is then passed to
//! Raft. If Raft ignores it, the file is discarded. If Raft accepts it, it replaces the applied
//! state, and one WAL write installs the file and records it.
//!
//! The in-memory state is replaced immediately, because the snapshot holds only committed data. The
//! acknowledgment to the leader waits until the write is durable. Read handles for the store stay
//! valid, so watches resume from their current revision.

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

/// How long the WAL keeps the entries that follow a snapshot after the snapshot has been sent, so
/// that the receiver can catch up from them, as in etcd.
const WAL_RETENTION_AFTER_SEND: Duration = Duration::from_secs(30);

/// The snapshot transfers to and from this member.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// A received snapshot that has not been passed to Raft yet.
    incoming: Option<(raftpb::Message, Box<ReceivedSnapshot>)>,
    /// The state of a snapshot that Raft has accepted, held until the log is reset.
    accepted: Option<Box<AcceptedState>>,
    outgoing: BTreeMap<MemberId, OutgoingSnapshot>,
}

/// A snapshot that Raft has accepted.
#[derive(Debug)]
struct AcceptedState {
    state: State,
    /// Whether the snapshot file has an outdated membership, which `state` corrects.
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

    /// Passes the queued snapshot to Raft. Does nothing while a local checkpoint is being written,
    /// because that checkpoint would overwrite the installed snapshot file.
    pub(super) fn pass_to_raft(&mut self, cx: &mut Context, is_checkpointing: bool) {
        if self.incoming.is_none() || cx.consensus.is_restoring() {
            return;
        }
        failpoint!(CheckpointDuringInstall if is_checkpointing => let is_checkpointing = false);
        let Some((message, received)) = self.incoming.take_if(|_| !is_checkpointing) else {
            return;
        };
        let (state, install, is_stale) = (received.state, received.install, received.is_stale);
        // A crash during an earlier installation can leave the applied state ahead of the Raft log,
        // so Raft might accept a snapshot that is older than the state. Discard such a snapshot. A
        // snapshot at the state's own index is accepted, because it brings the log up to date.
        if state.index < cx.state.index {
            return cx.out.push(Output::Discard(install));
        }
        let record = snapshot_record(&state);
        match cx.consensus.receive_snapshot(message, record, install) {
            Ok(()) => self.accepted = Some(Box::new(AcceptedState { state, is_stale })),
            Err(install) => cx.out.push(Output::Discard(install)),
        }
    }

    /// Replaces the applied state with the accepted snapshot, after Raft has reset the log. Returns
    /// whether the snapshot file has an outdated membership.
    pub(super) fn restore(&mut self, cx: &mut Context) -> bool {
        let accepted = self.accepted.take().expect("a snapshot was accepted");
        let mut state = accepted.state;
        assert!(state.index >= cx.state.index, "the snapshot is outdated");
        // Move the snapshot's data into the existing store and auth store, and carry those two
        // objects over into the new state, so that read handles held by other threads stay valid.
        cx.state.store.replace(std::mem::take(&mut state.store));
        std::mem::swap(&mut cx.state.store, &mut state.store);
        if state.auth.rules() != cx.state.auth.rules() {
            cx.state.auth.replace(state.auth.export());
            // Invalidate all auth tokens: the entries that the snapshot replaces may have revoked
            // any of them.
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

    /// Returns the first index that the WAL must keep after a checkpoint at `index`. It is lowered
    /// to cover the entries that follow any snapshot that is being sent or was sent recently.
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
