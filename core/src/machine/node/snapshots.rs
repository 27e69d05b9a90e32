//! Snapshot transfer. If a follower needs entries that the leader has purged from its WAL, the
//! leader sends its checkpoint (its `db` file) as a snapshot. The follower installs the snapshot.
//!
//! The follower first finishes any checkpoint of its own, and then passes the snapshot to Raft. If
//! Raft ignores the snapshot, the file is discarded. If Raft accepts it, the snapshot replaces the
//! follower's applied state. A single WAL write then installs the file and appends a snapshot
//! record.
//!
//! The in-memory state is replaced without waiting for that write, which is safe because a snapshot
//! holds only committed data. The acknowledgment to the leader waits until the write is durable.
//! Read handles for the store stay valid, so watches resume from their current revision.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::raftpb;

use super::checkpoints::{Checkpoints, snapshot_record};
use super::context::Context;
use super::repair::lost_state;
use crate::bugs::failpoint;
use crate::primitives::types::{Index, MemberId, Term, Time};
use crate::protocol::consensus::convert::sorted;
use crate::protocol::interface::{InFlight, Output};
use crate::state::apply::{ReceivedSnapshot, State};
use crate::state::auth::TokenChange;

/// How long after sending a snapshot the leader keeps the subsequent Raft entries in its WAL, as in
/// etcd. The receiver of the snapshot needs those entries to catch up.
const WAL_RETENTION_AFTER_SEND: Duration = Duration::from_secs(30);

/// The longest delay before a failed transfer is retried, in election timeouts. The first retry is
/// immediate, and the delay then doubles from one heartbeat interval.
const RETRY_DELAY_TIMEOUTS_MAX: u32 = 8;

/// The snapshot transfers to and from this member.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// A received snapshot that has not been passed to Raft yet.
    incoming: Option<(raftpb::Message, Box<ReceivedSnapshot>)>,
    /// The state from a received snapshot that Raft has accepted. It replaces the applied state
    /// once Raft has reset its log to the snapshot.
    accepted: Option<Box<AcceptedState>>,
    outgoing: BTreeMap<MemberId, OutgoingSnapshot>,
    failures: BTreeMap<MemberId, Failures>,
}

/// The consecutive failures of the transfers to one follower.
#[derive(Clone, Copy, Debug, Default)]
struct Failures {
    count: u32,
    /// When to report the last failure to Raft, which then sends the snapshot again.
    report_at: Option<Time>,
}

/// A snapshot that Raft has accepted.
#[derive(Debug)]
struct AcceptedState {
    state: State,
    /// Whether the snapshot file contained an outdated membership. If so, the membership in `state`
    /// has been corrected, but the file has not.
    is_stale: bool,
}

/// The effect of a snapshot that Raft has accepted.
#[derive(Clone, Copy, Debug)]
pub(super) enum Restored {
    /// The snapshot has replaced the applied state. The file `is_stale` if its member list is
    /// outdated, and was corrected only in memory.
    State { is_stale: bool },
    /// The applied state is newer than the snapshot, so only the log restarts at this index.
    LogOnly(Index),
}

/// A snapshot transfer that is in progress or recently finished.
#[derive(Clone, Copy, Debug)]
struct OutgoingSnapshot {
    /// The index of the last Raft entry that the snapshot covers. The receiver will need all later
    /// entries.
    index: Index,
    /// When the transfer finished, or `None` while it is in progress.
    finished_at: Option<Time>,
}

impl OutgoingSnapshot {
    /// Returns whether the follower may still need this checkpoint, or the entries after it.
    fn is_needed(&self, now: Time) -> bool {
        self.finished_at
            .is_none_or(|finished| now < finished.after(WAL_RETENTION_AFTER_SEND))
    }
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
        self.discard_incoming(cx);
        self.incoming = Some((message, received));
    }

    pub(super) fn discard_incoming(&mut self, cx: &mut Context) {
        if let Some((_, received)) = self.incoming.take() {
            cx.out.push(Output::Discard(received.install));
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
        let Some((mut message, received)) = self.incoming.take_if(|_| !is_checkpointing) else {
            return;
        };
        let (state, mut install, is_stale) = (received.state, received.install, received.is_stale);
        // A crash during an earlier installation leaves the `db` file ahead of the log. The log
        // still needs this snapshot, because the leader may be unable to commit a newer one alone.
        if state.index < cx.state.index {
            failpoint!(OlderSnapshotDiscarded => return cx.out.push(Output::Discard(install)));
            if state.index <= cx.consensus.committed()
                || lost_state::stop_if_forked(cx, state.index, state.term)
            {
                return cx.out.push(Output::Discard(install));
            }
            install.keep_database();
            if state.index <= cx.state.membership_index() {
                // The conf changes in between will be skipped, so Raft must not undo them.
                let metadata = &mut message.snapshot.get_or_insert_default().metadata;
                metadata.conf_state = cx.state.membership.conf_state();
            }
        }
        let record = snapshot_record(&state);
        match cx.consensus.receive_snapshot(message, record, install) {
            Ok(()) => self.accepted = Some(Box::new(AcceptedState { state, is_stale })),
            Err(install) => cx.out.push(Output::Discard(install)),
        }
    }

    /// Adopts the snapshot that Raft has accepted. Call this after Raft has reset its log.
    pub(super) fn restore(&mut self, cx: &mut Context) -> Restored {
        let accepted = self.accepted.take().expect("a snapshot was accepted");
        let mut state = accepted.state;
        if state.index < cx.state.index {
            cx.state.catch_up_membership_to(&state);
            return Restored::LogOnly(state.index);
        }
        // The key-value store and auth store in `cx.state` must stay in use, because other threads
        // hold read handles to them. Load the snapshot's data into these existing stores. Then move
        // the stores into `state`, which becomes the node's new state.
        if state.auth.rules() != cx.state.auth.rules() {
            cx.state.auth.replace(state.auth.export());
            // Invalidate all auth tokens. The snapshot replaces entries that this member will never
            // apply, so the member cannot know which tokens those entries revoked.
            cx.out.push(Output::Token(TokenChange::AllVoid));
        }
        std::mem::swap(&mut cx.state.auth, &mut state.auth);
        // Replace the keys last, so that no reader sees them under the old permissions.
        cx.state.store.replace(std::mem::take(&mut state.store));
        std::mem::swap(&mut cx.state.store, &mut state.store);
        cx.state = state;
        Restored::State {
            is_stale: accepted.is_stale,
        }
    }

    /// Returns whether `cx.out` sends a snapshot.
    pub(super) fn are_queued(cx: &Context) -> bool {
        let is_snapshot = |it: &Output| matches!(it, Output::SendSnapshot { .. });
        cx.out.iter().any(is_snapshot)
    }

    /// Drops the snapshots in `cx.out`, which Raft retries later. The WAL keeps the entries that
    /// follow an earlier snapshot, because the follower may still be installing it.
    pub(super) fn withhold(&mut self, cx: &mut Context) {
        for output in std::mem::take(&mut cx.out) {
            match output {
                Output::SendSnapshot { to, .. } => self.retry_later(cx, to),
                other => cx.out.push(other),
            }
        }
    }

    /// Records each outgoing snapshot in `outputs`. The WAL then keeps the entries that follow the
    /// snapshot, because the receiver will need them to catch up.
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

    /// Records the result of a snapshot transfer and reports it to Raft. The report of a repeated
    /// failure is delayed.
    pub(super) fn on_sent(
        &mut self,
        cx: &mut Context,
        checkpoints: &mut Checkpoints,
        to: MemberId,
        done: bool,
    ) {
        if !done {
            checkpoints.replace_if_shrunk(cx);
            let failed = self.outgoing.remove(&to);
            // A newer checkpoint may have ended the transfer. A delay would shorten the time that
            // the next one has.
            if failed.is_some_and(|it| it.index < checkpoints.durable_index()) {
                self.failures.remove(&to);
            }
            return self.retry_later(cx, to);
        }
        if let Some(outgoing) = self.outgoing.get_mut(&to) {
            outgoing.finished_at = Some(cx.now);
        }
        self.failures.remove(&to);
        cx.consensus.report_snapshot(to, true);
    }

    fn retry_later(&mut self, cx: &mut Context, to: MemberId) {
        let failures = self.failures.entry(to).or_default();
        let delay = cx.config.tick * ((1 << failures.count.min(16)) / 2);
        let delay = delay.min(cx.config.election_timeout() * RETRY_DELAY_TIMEOUTS_MAX);
        failures.count += 1;
        failures.report_at = Some(cx.now.after(delay));
        self.retry_when_due(cx);
    }

    /// Lets Raft retry the failed transfers whose delay has passed.
    pub(super) fn retry_when_due(&mut self, cx: &mut Context) {
        self.failures.retain(|to, failures| {
            if failures.report_at.take_if(|at| *at <= cx.now).is_some() {
                cx.consensus.report_snapshot(*to, false);
            }
            cx.consensus.matched(*to).is_some()
        });
    }

    /// Returns whether a transfer is in progress, which keeps its checkpoint file open.
    pub(super) fn is_sending(&self) -> bool {
        self.outgoing.values().any(|it| it.finished_at.is_none())
    }

    /// Returns whether a follower is receiving the checkpoint at `index`, or has just received it.
    pub(super) fn is_serving(&self, index: Index, now: Time) -> bool {
        let mut transfers = self.outgoing.values();
        transfers.any(|it| it.index == index && it.is_needed(now))
    }

    /// Returns the first index that the WAL must keep after a checkpoint at `index`. Normally this
    /// is `index + 1`. If this leader is sending or recently sent an older snapshot, the WAL must
    /// also keep the entries after that snapshot.
    pub(super) fn purge_before(&mut self, cx: &Context, index: Index) -> Index {
        let is_leader = cx.consensus.is_leader();
        self.outgoing
            .retain(|_, it| is_leader && it.is_needed(cx.now));
        let needed = self.outgoing.values().map(|outgoing| outgoing.index);
        needed.fold(index, Index::min).next()
    }

    /// `is_busy` tells whether a checkpoint or an apply backlog delays an installation.
    pub(super) fn check(&self, cx: &Context, in_flight: &InFlight, is_busy: bool) {
        assert!(self.accepted.is_none(), "accepted_snapshot_is_restored");
        assert_eq!(
            usize::from(self.incoming.is_some()),
            in_flight.snapshots_received,
            "received_snapshot_is_installed_or_discarded"
        );
        assert!(
            self.incoming.is_none() || is_busy || cx.consensus.is_restoring(),
            "idle_node_installs_its_snapshot"
        );
        for (to, outgoing) in &self.outgoing {
            assert_eq!(
                outgoing.finished_at.is_none(),
                in_flight.snapshots_to.contains(to),
                "unfinished_snapshot_is_in_flight"
            );
        }
        let resumes = |to| {
            let retry_at = self.failures.get(&to).and_then(|it| it.report_at);
            let latest = cx
                .now
                .after(cx.config.election_timeout() * RETRY_DELAY_TIMEOUTS_MAX);
            in_flight.snapshots_to.contains(&to)
                || retry_at.is_some_and(|at| cx.now < at && at <= latest)
        };
        assert!(
            cx.consensus.all_awaiting_snapshot(resumes),
            "paused_follower_has_a_snapshot_or_a_deadline"
        );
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
