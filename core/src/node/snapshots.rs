//! Snapshot transfer: sends the checkpoint to a follower that needs purged entries, and installs a
//! snapshot from the leader.
//!
//! ```text
//!   SnapshotReceived ─► wait for running checkpoint ─► Raft accepts ─► state replaced
//!                                    └ Raft ignores: Discard └─► Write{install, record} ─► Written
//! ```
//!
//! The in-memory state is replaced immediately, because the snapshot holds only committed data. The
//! acknowledgment waits until the write is durable. Store views stay valid, so watches resume from
//! their current revision.

use quorate_proto::raftpb;

use super::checkpoints::snapshot_record;
use super::{Node, nanos};
use crate::apply::{ReceivedSnapshot, State};
use crate::auth::TokenChange;
use crate::boundary::{Output, SnapshotRecord};
use crate::museum::{self, Bug};
use crate::types::{Index, MemberId, Term, Time};

/// How long the entries after a snapshot are retained once it is sent, so that the receiver can
/// catch up from them, as in etcd.
const WAL_RETENTION_AFTER_SEND: std::time::Duration = std::time::Duration::from_secs(30);

/// A received snapshot that has not been passed to Raft yet.
#[derive(Debug)]
pub(super) struct IncomingSnapshot {
    message: raftpb::Message,
    received: Box<ReceivedSnapshot>,
}

/// A snapshot that Raft has accepted.
#[derive(Debug)]
pub(super) struct AcceptedState {
    state: State,
    /// Whether the snapshot file has an outdated membership, which `state` corrects.
    is_stale: bool,
}

/// A snapshot transfer that is in progress or recently finished.
#[derive(Clone, Copy, Debug)]
pub(super) struct OutgoingSnapshot {
    /// The snapshot's index. The receiver needs the entries after it.
    index: Index,
    /// When the transfer finished, or `None` while it is in progress.
    finished_at: Option<Time>,
}

impl Node {
    /// Validates and queues a received snapshot. It replaces any snapshot that is still queued.
    pub(super) fn on_snapshot(
        &mut self,
        from: MemberId,
        message: raftpb::Message,
        mut received: Box<ReceivedSnapshot>,
    ) {
        let from_member = message.from == from.0 && !self.state.membership.is_removed(from);
        if !from_member
            || received.reconcile(&message).is_err()
            || !metadata_matches(&message, &received)
        {
            return self.out.push(Output::Discard(received.install));
        }
        let waiting = self
            .incoming_snapshot
            .replace(IncomingSnapshot { message, received });
        if let Some(IncomingSnapshot { received, .. }) = waiting {
            self.out.push(Output::Discard(received.install));
        }
    }

    /// Passes the queued snapshot to Raft. Waits for a running checkpoint, which would otherwise
    /// overwrite the installed file.
    pub(super) fn process_incoming_snapshot(&mut self) {
        if self.incoming_snapshot.is_none() || self.consensus.is_restoring() {
            return;
        }
        if self.checkpoints.in_flight.is_some() && !museum::strikes(Bug::CheckpointDuringInstall) {
            return;
        }
        let Some(IncomingSnapshot { message, received }) = self.incoming_snapshot.take() else {
            return;
        };
        let record = snapshot_record(&received.state);
        let ReceivedSnapshot {
            state,
            install,
            is_stale,
            ..
        } = *received;
        // A crash during an installation can leave the state ahead of the log. Discard an older
        // snapshot, but accept one at the same index, because the log still needs it.
        if state.index < self.state.index {
            return self.out.push(Output::Discard(install));
        }
        match self.consensus.receive_snapshot(message, record, install) {
            Ok(()) => self.accepted_snapshot = Some(Box::new(AcceptedState { state, is_stale })),
            Err(install) => self.out.push(Output::Discard(install)),
        }
    }

    /// Replaces the applied state with the accepted snapshot, after Raft has reset the log.
    pub(super) fn restore(&mut self) {
        let AcceptedState {
            mut state,
            is_stale,
        } = *self
            .accepted_snapshot
            .take()
            .expect("Raft only restores a snapshot that was accepted");
        assert!(
            state.index >= self.state.index,
            "a snapshot never rolls the state back"
        );
        // Replace the contents of the store and the auth store in place, so existing views stay
        // valid.
        self.state.store.replace(std::mem::take(&mut state.store));
        std::mem::swap(&mut self.state.store, &mut state.store);
        self.replace_auth(&mut state);
        self.state = state;
        let data_bytes = self.state.store.size_bytes();
        self.checkpoints
            .on_installed(snapshot_record(&self.state), data_bytes);
        if is_stale {
            self.make_checkpoint_due();
        }
        // The snapshot will be on disk before this member can become leader and send it.
        self.consensus
            .offer_checkpoint(self.checkpoints.record.as_ref());
        // The pending compactions are logically complete, because their store was replaced.
        self.reply_to_compactions();
        self.refresh_alarms();
        self.announce_peers();
    }

    /// Starts a checkpoint as soon as one more entry is applied. If it fails, the usual schedule
    /// resumes.
    pub(super) fn make_checkpoint_due(&mut self) {
        self.checkpoints.bytes_since = u64::MAX;
    }

    /// Adopts the snapshot's users and roles in place. If they differ, all tokens are invalidated,
    /// because the skipped entries may have revoked any of them.
    fn replace_auth(&mut self, state: &mut State) {
        if state.auth.rules() != self.state.auth.rules() {
            self.state.auth.replace(state.auth.export());
            self.out.push(Output::Token(TokenChange::AllVoid));
        }
        std::mem::swap(&mut self.state.auth, &mut state.auth);
    }

    /// Records each snapshot in the pending outputs, so that the WAL is retained for its receiver.
    pub(super) fn track_outgoing_snapshots(&mut self) {
        for output in &self.out {
            if let Output::SendSnapshot { to, message } = output {
                let index = message
                    .snapshot
                    .as_ref()
                    .map_or(0, |snapshot| snapshot.metadata.index);
                let outgoing = OutgoingSnapshot {
                    index: Index(index),
                    finished_at: None,
                };
                self.outgoing_snapshots.insert(*to, outgoing);
            }
        }
    }

    /// Records the result of a snapshot transfer and reports it to Raft.
    pub(super) fn on_snapshot_sent(&mut self, to: MemberId, done: bool) {
        if let Some(outgoing) = self.outgoing_snapshots.get_mut(&to) {
            outgoing.finished_at = Some(self.now);
            if !done {
                self.outgoing_snapshots.remove(&to);
            }
        }
        self.consensus.report_snapshot(to, done);
    }

    /// Returns the first index to retain after a checkpoint at `index`, allowing for recent
    /// snapshot transfers.
    pub(super) fn purge_before(&mut self, index: Index) -> Index {
        let retention = nanos(WAL_RETENTION_AFTER_SEND);
        let (now, is_leader) = (self.now, self.consensus.is_leader());
        self.outgoing_snapshots.retain(|_, outgoing| {
            is_leader
                && outgoing
                    .finished_at
                    .is_none_or(|done| done.0 + retention > now.0)
        });
        let needed = self
            .outgoing_snapshots
            .values()
            .map(|outgoing| outgoing.index);
        needed.fold(index, Index::min).next()
    }
}

/// Whether the index, term and membership in `message` match the received snapshot file.
fn metadata_matches(message: &raftpb::Message, received: &ReceivedSnapshot) -> bool {
    let Some(snapshot) = &message.snapshot else {
        return false;
    };
    let SnapshotRecord {
        index,
        term,
        conf_state,
    } = snapshot_record(&received.state);
    let metadata = &snapshot.metadata;
    let sorted = |ids: &[u64]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    message.kind() == Ok(raftpb::MessageType::MsgSnap)
        && (Index(metadata.index), Term(metadata.term)) == (index, term)
        && sorted(&metadata.conf_state.voters) == conf_state.voters
        && sorted(&metadata.conf_state.learners) == conf_state.learners
}
