//! Snapshots between members: sending the checkpoint to a follower that is too far behind for the log, and taking the
//! leader's in the place of everything this member has.
//!
//! ```text
//!   SnapshotReceived ─► wait for a checkpoint under way ─► raft takes it ─► the state is the image's
//!                                          └ or not: Discard           └─► Write{install, record} ─► Written
//! ```
//!
//! The state changes at once, since what it shows is committed in the cluster; what this member says of its disk
//! waits for the write. Views stay valid: watchers go on in the new history where they were in the old one.

use quorate_proto::raftpb;

use super::checkpoints::snapshot_record;
use super::{Node, nanos};
use crate::apply::{ReceivedSnapshot, State};
use crate::auth::TokenChange;
use crate::boundary::{Output, SnapshotRecord};
use crate::museum::{self, Bug};
use crate::types::{Index, MemberId, Term, Time};

/// Entries behind a snapshot are kept for this long after it was sent, for its receiver to go on with; etcd's value.
const WAL_RETENTION_AFTER_SEND: std::time::Duration = std::time::Duration::from_secs(30);

/// A snapshot that raft has not seen yet.
#[derive(Debug)]
pub(super) struct IncomingSnapshot {
    message: raftpb::Message,
    received: Box<ReceivedSnapshot>,
}

/// A snapshot that Raft has accepted.
#[derive(Debug)]
pub(super) struct AcceptedState {
    state: State,
    /// Whether its file has a wrong membership, which `state` corrects.
    is_stale: bool,
}

/// A snapshot that was sent, or is being sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct OutgoingSnapshot {
    /// The receiver goes on after this.
    index: Index,
    /// When all of it was there.
    finished_at: Option<Time>,
}

impl Node {
    /// An image is there. One at a time: a newer one takes the place of one that still waits.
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

    /// Lets raft decide on the snapshot that waits. A checkpoint under way would later replace what it installs.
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
        // An installation that a crash has cut leaves an image, and so a state, that is ahead of the log. What is older
        // is of no use then; the same is taken, for the log's sake.
        if state.index < self.state.index {
            return self.out.push(Output::Discard(install));
        }
        match self.consensus.receive_snapshot(message, record, install) {
            Ok(()) => self.accepted_snapshot = Some(Box::new(AcceptedState { state, is_stale })),
            Err(install) => self.out.push(Output::Discard(install)),
        }
    }

    /// The log begins anew after the snapshot, and so does the state.
    pub(super) fn restore(&mut self) {
        let AcceptedState {
            mut state,
            is_stale,
        } = *self
            .accepted_snapshot
            .take()
            .expect("raft restores what it was given");
        assert!(
            state.index >= self.state.index,
            "a snapshot never takes the state back"
        );
        // Views belong to the store and to the auth store, which stay; only their content is another.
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
        // It is on the disk before this member can lead and send it.
        self.consensus
            .offer_checkpoint(self.checkpoints.record.as_ref());
        // They were compactions of a store that is gone; logically they have happened.
        self.reply_to_compactions();
        self.refresh_alarms();
        self.announce_peers();
    }

    /// Starts a checkpoint as soon as one more entry is applied. If it fails, the usual schedule
    /// resumes.
    pub(super) fn make_checkpoint_due(&mut self) {
        self.checkpoints.bytes_since = u64::MAX;
    }

    /// Users, roles and what the views of them see become the image's. Which logins were revoked in between is not
    /// known, so that all are.
    fn replace_auth(&mut self, state: &mut State) {
        if state.auth.rules() != self.state.auth.rules() {
            self.state.auth.replace(state.auth.export());
            self.out.push(Output::Token(TokenChange::AllVoid));
        }
        std::mem::swap(&mut self.state.auth, &mut state.auth);
    }

    /// Remembers what leaves, so that the log is kept for its receiver.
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

    /// A snapshot has reached its receiver, or has not.
    pub(super) fn on_snapshot_sent(&mut self, to: MemberId, done: bool) {
        if let Some(outgoing) = self.outgoing_snapshots.get_mut(&to) {
            outgoing.finished_at = Some(self.now);
            if !done {
                self.outgoing_snapshots.remove(&to);
            }
        }
        self.consensus.report_snapshot(to, done);
    }

    /// The first entry that must stay when there is a checkpoint at `index`.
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

/// Whether message and image are of one and the same snapshot.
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
