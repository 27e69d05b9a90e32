//! A wrapper around raft-rs that uses etcd's message types and withholds messages until they are
//! safe to send.
//!
//! [`Consensus`] owns one member's Raft state: the log, the term and vote, and the followers'
//! progress. It decides when a message may be sent and which entries are committed. It never
//! applies entries.
//!
//! raft-rs produces numbered `Ready` batches. Each batch that changes the log or the vote becomes a
//! [`Write`], and its messages are held until the driver reports that write as durable. Messages
//! that do not depend on local durability are exempt. In particular, a leader sends appends in
//! parallel with its own fsync (Raft thesis, 10.2.1).
//!
//! ```text
//!   Ready 7 --- Write 4 --.                       Written(4)
//!   Ready 8 (no write) ---+-- in_flight [7:4, 8:4] ------> on_persist_ready(8), send 7 and 8
//! ```
//!
//! This module works around three problems in raft-rs 0.7:
//!
//! - Election timeouts come from OS entropy, so [`Consensus::reseed`] replaces them after every
//!   call.
//! - A sole voter that steps down with a write in flight panics when it elects itself, so it does
//!   not tick until the write is durable.
//! - A leader drops ReadIndex requests before its first commit, so they are deferred until then.

mod check;
mod commit_notify;
mod conf_change_tag;
mod convert;
mod elections;
#[cfg(feature = "museum")]
mod injected_bugs;
mod log;
mod old_entries;
mod proposals;
mod read_contexts;
mod rejections;
mod snapshot;
#[cfg(test)]
mod tests;
mod transfer;

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_proto::raftpb;
use raft::eraftpb;
use raft::{RawNode, ReadOnlyOption, StateRole};

use commit_notify::CommitNotifier;
pub use convert::ConvertError;
use log::Log;
pub(crate) use proposals::Proposal;
use snapshot::{AcceptedSnapshot, RestoringSnapshot};
use transfer::TransferState;

use crate::boundary::{Config, Output, SnapshotRecord, Write};
use crate::museum::{self, Bug};
use crate::types::{Index, MemberId, Term, WriteNumber};

/// The maximum number of pipelined appends to one follower, as in etcd.
const APPENDS_IN_FLIGHT_MAX: usize = 512;
/// The size limit for the committed entries that one step returns.
const COMMITTED_BYTES_PER_STEP_MAX: u64 = 16 << 20;

/// The recovered Raft state that [`Consensus`] starts from.
#[derive(Debug)]
pub(crate) struct InitialState {
    pub(crate) hard_state: raftpb::HardState,
    pub(crate) conf_state: raftpb::ConfState,
    /// The index of the last entry that the snapshot covers.
    pub(crate) snapshot_index: Index,
    pub(crate) snapshot_term: Term,
    /// Entries after the snapshot, oldest first.
    pub(crate) entries: Vec<eraftpb::Entry>,
    /// The entries up to the snapshot that the WAL still holds, as (first index, term) for each
    /// term.
    pub(crate) older: Vec<(Index, Term)>,
}

/// The results of one call to [`Consensus::step`].
#[derive(Debug, Default)]
pub(crate) struct StepOutcome {
    /// Whether the log was reset to a received snapshot, whose state the node must now adopt.
    pub(crate) is_restored: bool,
    /// Entries to apply, in order.
    pub(crate) committed: Vec<eraftpb::Entry>,
    /// The (context, read index) of each ReadIndex request that a quorum has confirmed.
    pub(crate) reads: Vec<(Bytes, Index)>,
}

/// A `Ready` whose messages are held until a WAL write is durable.
#[derive(Debug)]
struct PendingReady {
    ready: u64,
    write: WriteNumber,
    messages: Vec<eraftpb::Message>,
}

/// One member's Raft state machine.
pub(crate) struct Consensus {
    raw: RawNode<Log>,
    member: u64,
    seed: u64,
    election_ticks: u64,
    /// The number of election timeouts sampled so far.
    timeout_samples: u64,
    /// The term and role when the election timeout was last sampled, to detect changes.
    last_term_and_role: (u64, StateRole),
    in_flight: VecDeque<PendingReady>,
    /// The last write emitted to the driver.
    last_write: WriteNumber,
    /// The last write that requires an fsync. Later messages are held until it is durable.
    last_sync_write: WriteNumber,
    /// The last write known to be durable.
    last_durable_write: WriteNumber,
    /// A hard state that is not yet in the WAL. If only its commit index changed, it waits for the
    /// next write.
    commit_unwritten: Option<raftpb::HardState>,
    /// Followers' ReadIndex requests that arrived before this leader's first commit.
    deferred_reads: Vec<eraftpb::Message>,
    /// The number of ReadIndex requests received from followers, used to make their contexts
    /// unique.
    read_sequence: u64,
    /// Leadership transfer state, including the forwarded proposals that wait for a leader.
    transfer: TransferState,
    notifier: CommitNotifier,
    /// The raft-rs operation to resume when the pending WAL read completes.
    fetch_context: Option<raft::GetEntriesContext>,
    /// The first index that WAL purges have retained.
    retained_from: Index,
    /// A snapshot that raft-rs has accepted but not yet returned in a `Ready`.
    accepted: Option<AcceptedSnapshot>,
    /// A snapshot that is being installed.
    restoring: Option<RestoringSnapshot>,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let raft = &self.raw.raft;
        write!(
            f,
            "Consensus {{ member: {:x}, term: {}, role: {:?}, ",
            self.member, raft.term, raft.state
        )?;
        write!(
            f,
            "commit: {}, last: {} }}",
            raft.raft_log.committed,
            raft.raft_log.last_index()
        )
    }
}

impl Consensus {
    pub(crate) fn new(config: &Config, start: InitialState) -> Self {
        let log = Log::new(
            convert::hard_state_in(&start.hard_state),
            convert::conf_state_in(&start.conf_state),
            start.snapshot_index.0,
            start.snapshot_term.0,
            start
                .older
                .iter()
                .map(|&(first, term)| (first.0, term.0))
                .collect(),
            start.entries,
        );
        let raft_config = raft::Config {
            id: config.member.0,
            election_tick: config.election_ticks as usize,
            heartbeat_tick: 1,
            applied: start.snapshot_index.0,
            max_size_per_msg: config.append_bytes_max,
            max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: config.pre_vote,
            read_only_option: ReadOnlyOption::Safe,
            // Must stay off: it makes followers acknowledge entries that they do not have
            // (raft-rs#599). Proposals are batched before they reach raft-rs anyway.
            batch_append: false,
            skip_bcast_commit: true,
            max_uncommitted_size: raft::NO_LIMIT,
            max_committed_size_per_ready: COMMITTED_BYTES_PER_STEP_MAX,
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&raft_config, log, &logger)
            .expect("the recovered Raft log and hard state must be consistent");
        let mut consensus = Self {
            member: config.member.0,
            seed: config.seed,
            election_ticks: u64::from(config.election_ticks),
            timeout_samples: 0,
            last_term_and_role: (0, StateRole::Follower),
            in_flight: VecDeque::new(),
            last_write: WriteNumber(0),
            last_sync_write: WriteNumber(0),
            last_durable_write: WriteNumber(0),
            commit_unwritten: None,
            deferred_reads: Vec::new(),
            read_sequence: 0,
            transfer: TransferState::default(),
            notifier: CommitNotifier::default(),
            fetch_context: None,
            retained_from: Index(0),
            accepted: None,
            restoring: None,
            raw,
        };
        consensus.reseed();
        consensus
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub(crate) fn leader(&self) -> Option<MemberId> {
        let leader = self.raw.raft.leader_id;
        (leader != 0).then_some(MemberId(leader))
    }

    pub(crate) fn committed(&self) -> Index {
        Index(self.raw.raft.raft_log.committed)
    }

    /// Returns the first index that can still be read from the log.
    pub(crate) fn first_index(&self) -> Index {
        Index(self.raw.store().first())
    }

    /// Whether this leader has committed an entry of its own term.
    pub(crate) fn has_committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term() || museum::planted(Bug::ReadBeforeFirstCommit)
    }

    /// Whether this leader can serve ReadIndex requests: it must have committed an entry in its
    /// term and still be a member. With one voter left, raft-rs would let a removed leader skip the
    /// quorum round, although that voter may have moved on alone.
    pub(crate) fn can_confirm_reads(&self) -> bool {
        self.has_committed_in_term() && !self.is_removed_leader()
    }

    pub(crate) fn is_single_voter(&self) -> bool {
        let voters = self.raw.raft.prs().conf().voters().ids();
        voters.len() == 1 && voters.contains(self.member)
    }

    pub(crate) fn is_voter(&self, member: MemberId) -> bool {
        self.raw.raft.prs().conf().voters().contains(member.0)
    }

    /// Advances Raft's logical clock by one heartbeat interval.
    pub(crate) fn tick(&mut self) {
        self.expire_held();
        let applied = self.raw.raft.raft_log.applied;
        self.raw.mut_store().tick(applied);
        if self.must_wait_for_disk() {
            return;
        }
        self.raw.tick();
        self.reseed();
    }

    /// Starts an election without waiting for the election timeout.
    pub(crate) fn campaign(&mut self) {
        if self.must_wait_for_disk() || self.is_leader() {
            return;
        }
        // This fails only if the member may not campaign yet. The election timeout then retries.
        let _ = self.raw.campaign();
        self.reseed();
    }

    /// Whether campaigning would make raft-rs panic: either a sole voter has unsynced entries, or a
    /// snapshot is being installed.
    fn must_wait_for_disk(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let is_unsynced_sole_voter =
            !self.is_leader() && self.is_single_voter() && log.persisted < log.last_index();
        is_unsynced_sole_voter || self.is_restoring()
    }

    /// Handles a message from a peer. Messages that cannot be handled in the current state are
    /// dropped, which Raft tolerates.
    pub(crate) fn receive(&mut self, message: raftpb::Message) -> Result<(), ConvertError> {
        let message = convert::message_in(message)?;
        let kind = message.get_msg_type();
        let is_timeout_during_restore =
            kind == eraftpb::MessageType::MsgTimeoutNow && self.is_restoring();
        if kind == eraftpb::MessageType::MsgSnapshot || is_timeout_during_restore {
            return Ok(());
        }
        if self.is_single_voter() && self.raw.raft.prs().get(message.from).is_none() {
            return Ok(());
        }
        let is_for_a_leader = matches!(
            kind,
            eraftpb::MessageType::MsgAppendResponse | eraftpb::MessageType::MsgReadIndex
        );
        if is_for_a_leader && self.is_removed_leader() {
            return Ok(());
        }
        let is_read = kind == eraftpb::MessageType::MsgReadIndex;
        if is_read && self.is_leader() && !self.has_committed_in_term() {
            self.deferred_reads.push(message);
            return Ok(());
        }
        let from = message.from;
        let message = self.hold_forwarded_proposal(message);
        let Some(message) = message.and_then(|message| self.filter_stale_rejection(message)) else {
            return Ok(());
        };
        #[cfg(feature = "museum")]
        let message = self.inject_into_message(message);
        let message = self.with_unique_context(message);
        // To its sender, a rejected message (dropped proposal, unknown peer) looks like message
        // loss.
        let is_accepted = self.raw.step(message).is_ok();
        if is_read || kind == eraftpb::MessageType::MsgPropose {
            self.mark_waiting(from, is_accepted && !is_read);
        }
        self.reseed();
        Ok(())
    }

    /// Starts a ReadIndex request, which may get no response. `context` must never have been used
    /// before (etcd#20418).
    pub(crate) fn read_index(&mut self, context: Vec<u8>) {
        assert!(
            !self.is_leader() || self.has_committed_in_term(),
            "raft-rs drops the reads of a leader before its first commit"
        );
        #[cfg(feature = "museum")]
        self.inject_unconfirmed_read(&context);
        self.raw.read_index(context);
        self.reseed();
    }

    pub(crate) fn report_unreachable(&mut self, member: MemberId) {
        self.raw.report_unreachable(member.0);
        self.reseed();
    }

    /// Updates the Raft configuration. Called when a conf change entry is applied.
    pub(crate) fn apply_conf_change(
        &mut self,
        change: &raftpb::ConfChange,
    ) -> Result<raftpb::ConfState, ConvertError> {
        let change = convert::conf_change_in(change)?.unwrap_or_default();
        let state = self
            .raw
            .apply_conf_change(&change)
            .expect("the conf change was validated against the membership");
        self.raw.mut_store().set_conf_state(state.clone());
        self.reseed();
        Ok(convert::conf_state_out(&state))
    }

    /// Returns the active Raft configuration.
    pub(crate) fn conf_state(&self) -> raftpb::ConfState {
        let state = self.raw.raft.prs().conf().to_conf_state();
        raftpb::ConfState {
            voters_outgoing: state.get_voters_outgoing().to_vec(),
            learners_next: state.get_learners_next().to_vec(),
            ..convert::conf_state_out(&state)
        }
    }

    /// Marks all writes up to `number` as durable and sends the messages that were held for them.
    pub(crate) fn on_written(&mut self, number: WriteNumber, out: &mut Vec<Output>) {
        assert!(
            number <= self.last_write,
            "write {} was never emitted",
            number.0
        );
        self.last_durable_write = self.last_durable_write.max(number);
        let released = self
            .in_flight
            .partition_point(|waiting| waiting.write <= number);
        let released: Vec<_> = self.in_flight.drain(..released).collect();
        let Some(last) = released.last() else { return };
        let ready = last.ready;
        self.mark_persisted(ready);
        self.finish_restore(number);
        self.reseed();
        for message in released.into_iter().flat_map(|waiting| waiting.messages) {
            send(message, out);
        }
    }

    /// Emits the WAL write for the bootstrap entries, which are already in the in-memory log.
    pub(crate) fn write_bootstrap(
        &mut self,
        entries: Vec<raftpb::Entry>,
        hard_state: raftpb::HardState,
        out: &mut Vec<Output>,
    ) {
        let number = self.next_write(true);
        let hard_state = Some(hard_state);
        out.push(Output::Write(Write {
            number,
            entries,
            hard_state,
            must_sync: true,
            ..Write::default()
        }));
    }

    /// Emits a checkpoint's snapshot record, with a hard state that makes it valid (commit >= its
    /// index). Entries before `purge_before` may be purged once the write is durable.
    pub(crate) fn write_snapshot_record(
        &mut self,
        record: SnapshotRecord,
        purge_before: Index,
        out: &mut Vec<Output>,
    ) {
        self.commit_unwritten = None;
        self.retained_from = self.retained_from.max(purge_before);
        let number = self.next_write(true);
        let hard_state = Some(convert::hard_state_out(&self.raw.raft.hard_state()));
        let write = Write {
            number,
            hard_state,
            snapshot: Some(record),
            purge_before: Some(self.retained_from),
            must_sync: true,
            ..Write::default()
        };
        out.push(Output::Write(write));
    }

    /// Processes one raft-rs `Ready`. Returns `None` if there is no work until the next input.
    pub(crate) fn step(&mut self, out: &mut Vec<Output>) -> Option<StepOutcome> {
        if !self.deferred_reads.is_empty() && (!self.is_leader() || self.has_committed_in_term()) {
            let held = std::mem::take(&mut self.deferred_reads);
            if !self.is_removed_leader() {
                for message in held {
                    let message = self.with_unique_context(message);
                    let _ = self.raw.step(message);
                }
            }
        }
        self.release_held();
        #[cfg(feature = "museum")]
        self.inject_early_commit();
        if !self.raw.has_ready() {
            return None;
        }
        let mut ready = self.raw.ready();
        for message in ready.take_messages() {
            send(message, out);
        }
        let progress = StepOutcome {
            is_restored: !ready.snapshot().is_empty(),
            committed: ready.take_committed_entries(),
            reads: ready
                .take_read_states()
                .into_iter()
                .map(|state| (Bytes::from(state.request_ctx), Index(state.index)))
                .collect(),
        };
        self.persist_ready(ready, out);
        self.reseed();
        Some(progress)
    }

    /// Emits the WAL write for a `Ready` and holds the messages that depend on it.
    fn persist_ready(&mut self, mut ready: raft::Ready, out: &mut Vec<Output>) {
        let entries = ready.take_entries();
        #[cfg(feature = "museum")]
        self.inject_change_at_append(&entries);
        let accepted = (!ready.snapshot().is_empty()).then(|| self.restart_log(&ready));
        if let Some(hard_state) = ready.hs() {
            self.raw.mut_store().set_hard_state(hard_state.clone());
            self.commit_unwritten = Some(convert::hard_state_out(hard_state));
        }
        let needs_write = ready.must_sync()
            && (!entries.is_empty() || accepted.is_some() || !museum::strikes(Bug::VoteUnsynced));
        if needs_write {
            let number = self.next_write(true);
            let mut write = Write {
                number,
                entries: entries.iter().map(convert::entry_out).collect(),
                hard_state: self.commit_unwritten.take(),
                must_sync: true,
                ..Write::default()
            };
            if let Some(AcceptedSnapshot { record, install }) = accepted {
                let index = record.index.0;
                assert!(
                    write.hard_state.is_some_and(|state| state.commit >= index),
                    "the hard state commits the snapshot's index"
                );
                self.restoring = Some(RestoringSnapshot {
                    index,
                    write: number,
                });
                self.retained_from = record.index.next();
                write.purge_before = Some(self.retained_from);
                write.install = Some(Box::new(install));
                write.snapshot = Some(record);
            }
            out.push(Output::Write(write));
        }
        let has_unsynced_write = self.last_sync_write > self.last_durable_write;
        let follows_unsynced_write = entries.is_empty() && has_unsynced_write;
        self.raw.mut_store().append(entries);
        // Only a leader sends snapshots.
        let (immediate, waiting) = ready
            .take_persisted_messages()
            .into_iter()
            .filter(|message| message.get_msg_type() != eraftpb::MessageType::MsgSnapshot)
            .partition(|message| {
                can_send_before_sync(message)
                    || follows_unsynced_write && museum::strikes(Bug::AnswerBeforeSync)
            });
        for message in immediate {
            send(message, out);
        }
        let number = ready.number();
        self.raw.advance_append_async(ready);
        let skips_sync_wait = has_unsynced_write
            && self.is_single_voter()
            && museum::strikes(Bug::SingleVoterCommitsUnsynced);
        if has_unsynced_write && !skips_sync_wait {
            self.in_flight.push_back(PendingReady {
                ready: number,
                write: self.last_sync_write,
                messages: waiting,
            });
        } else {
            self.mark_persisted(number);
            for message in waiting {
                send(message, out);
            }
        }
    }

    /// Reports that entries up to `index` are applied, and trims the log cache to
    /// `window_bytes_max`.
    pub(crate) fn on_applied(&mut self, index: Index, window_bytes_max: usize) {
        self.raw.advance_apply_to(index.0);
        self.raw.mut_store().shrink(index.0, window_bytes_max);
    }

    /// Tells raft-rs that every `Ready` up to number `ready` is durable.
    fn mark_persisted(&mut self, ready: u64) {
        if !self.is_removed_leader() {
            self.raw.on_persist_ready(ready);
        }
    }

    /// Whether this member is still leader after its own removal. raft-rs has no progress record
    /// for such a leader and would panic on the next commit. Its heartbeats still tell the
    /// followers that the removal is committed.
    fn is_removed_leader(&self) -> bool {
        self.is_leader() && self.raw.raft.prs().get(self.member).is_none()
    }

    fn next_write(&mut self, must_sync: bool) -> WriteNumber {
        self.last_write = WriteNumber(self.last_write.0 + 1);
        if must_sync {
            self.last_sync_write = self.last_write;
        }
        self.last_write
    }
}

/// Whether a follower may send `message` before its WAL is synced. These messages make no claim
/// about term, vote or log that a crash could invalidate. etcd's Raft also sends them immediately.
fn can_send_before_sync(message: &eraftpb::Message) -> bool {
    use eraftpb::MessageType::{MsgHeartbeatResponse, MsgPropose, MsgReadIndex, MsgReadIndexResp};
    matches!(
        message.get_msg_type(),
        MsgHeartbeatResponse | MsgReadIndex | MsgReadIndexResp | MsgPropose
    )
}

fn send(mut message: eraftpb::Message, out: &mut Vec<Output>) {
    read_contexts::strip_prefix(&mut message);
    let to = MemberId(message.to);
    let is_snapshot = message.get_msg_type() == eraftpb::MessageType::MsgSnapshot;
    let message = convert::message_out(message);
    out.push(if is_snapshot {
        Output::SendSnapshot { to, message }
    } else {
        Output::Send { to, message }
    });
}

/// Returns an entry's encoded `ConfChange` in etcd's format.
pub(crate) fn conf_change_payload(entry: &eraftpb::Entry) -> Bytes {
    convert::payload(entry)
}

/// Converts etcd's entries to raft-rs entries.
pub(crate) fn entries_in(entries: Vec<raftpb::Entry>) -> Result<Vec<eraftpb::Entry>, ConvertError> {
    let mut converted = Vec::with_capacity(entries.len());
    for entry in entries {
        converted.push(convert::entry_in(entry)?);
    }
    Ok(converted)
}
