//! A wrapper around raft-rs that uses etcd's message types and withholds messages until they are
//! safe to send.
//!
//! [`Consensus`] owns one member's Raft state: the log, the term and vote, and the followers'
//! progress. It decides when a message may be sent and which entries are committed. It never
//! applies entries.
//!
//! A message that depends on the local log or vote is held until the code that performs the I/O
//! reports the WAL write as durable (`durability.rs`). A leader's messages are exempt: the leader
//! sends appends in parallel with its own fsync (Raft thesis, 10.2.1).
//!
//! This module works around three problems in raft-rs 0.7:
//!
//! - raft-rs samples election timeouts from OS entropy, which is not deterministic. After every
//!   call into raft-rs, [`Consensus::reseed`] replaces a new timeout with one derived from the
//!   node's seed.
//! - raft-rs panics if a sole voter steps down with a WAL write in flight and then elects itself.
//!   Such a voter therefore does not tick until the write is durable.
//! - raft-rs drops the ReadIndex requests that a leader receives before its first commit. This
//!   module defers those requests until that commit.

mod check;
mod commit_notify;
mod conf_change_tag;
pub(crate) mod convert;
mod durability;
mod elections;
mod follower_reads;
mod forwarding;
mod intake;
pub(crate) mod log;
mod old_entries;
mod proposals;
mod read_contexts;
mod rejections;
mod slow_disk;
mod snapshot;
mod stalled_appends;
#[cfg(test)]
mod tests;
mod transfer;

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::raftpb;
use raft::eraftpb::{self, MessageType};
use raft::{RawNode, ReadOnlyOption, StateRole};

use commit_notify::CommitNotifier;
pub use convert::ConvertError;
use durability::Writes;
use intake::Intake;
use log::Log;
pub(crate) use proposals::Proposal;
use slow_disk::Delivery;
use snapshot::{AcceptedSnapshot, RestoringSnapshot};
use stalled_appends::StalledAppends;
use transfer::TransferState;

use crate::bugs::failpoint;
use crate::decisions::availability::Extension;
use crate::primitives::sizes::Size;
use crate::primitives::types::{Index, MemberId, Term, Time};
use crate::protocol::interface::{Config, Output};

/// The maximum number of pipelined appends to one follower, as in etcd.
const APPENDS_IN_FLIGHT_MAX: Size = Size::new("consensus appends in flight", 512);
/// The size limit for the committed entries that one call to [`Consensus::step`] returns.
const COMMITTED_BYTES_PER_STEP_MAX: Size =
    Size::new("consensus committed bytes per step", 16 << 20);

/// The reason that a `ConfChangeV2` entry cannot be applied.
pub(crate) const JOINT_CONSENSUS_UNSUPPORTED: &str =
    "the entry is a ConfChangeV2 (joint consensus), which etcd does not use";

/// The Raft state that WAL recovery found.
#[derive(Clone, Debug, Default)]
pub struct LogContents {
    /// The last hard state.
    pub hard_state: raftpb::HardState,
    /// The index of the last valid snapshot record.
    pub snapshot_index: Index,
    /// The term of the Raft entry at `snapshot_index`, as stored in the WAL's snapshot record.
    pub snapshot_term: Term,
    /// The Raft entries after `snapshot_index`, without gaps.
    pub entries: Vec<raftpb::Entry>,
    /// The terms of the entries that the snapshot covers but that are still in the WAL. These
    /// entries can still be sent to followers.
    ///
    /// The terms are run-length encoded: each (first index, term) pair starts a run of entries with
    /// that term. The runs are in ascending order, and continue without a gap up to
    /// `snapshot_index`.
    pub older: Vec<(Index, Term)>,
}

impl LogContents {
    pub(crate) fn last_index(&self) -> Index {
        let last = self.entries.last();
        last.map_or(self.snapshot_index, |entry| Index(entry.index))
    }
}

/// The results of one call to [`Consensus::step`].
#[derive(Debug, Default)]
pub(crate) struct StepOutcome {
    /// Whether the Raft log was reset to a snapshot from the leader. If so, the caller must now
    /// replace its applied state with that snapshot's contents.
    pub(crate) is_restored: bool,
    /// Entries to apply, in order.
    pub(crate) committed: Vec<eraftpb::Entry>,
    /// The (context, read index) of each ReadIndex request that a quorum has confirmed.
    pub(crate) reads: Vec<(Bytes, Index)>,
}

/// One member's Raft state machine.
pub(crate) struct Consensus {
    raw: RawNode<Log>,
    member: u64,
    seed: u64,
    election_ticks: u64,
    election_timeout: Duration,
    now: Time,
    /// Whether [`crate::decisions::availability`] is enabled.
    is_adaptive: bool,
    /// Until this time, simultaneous pre-votes are ranked.
    tie_break_until: Time,
    /// Whether pre-vote is enabled only until the first election.
    is_pre_vote_temporary: bool,
    delivery: Delivery,
    /// The number of random election timeouts generated so far. It is hashed with the seed to
    /// generate the next timeout.
    timeout_samples: u64,
    /// The term and role when the current election timeout was generated. A change of either calls
    /// for a new timeout.
    last_term_and_role: (u64, StateRole),
    writes: Writes,
    intake: Intake,
    /// ReadIndex requests from followers, deferred until this leader has committed an entry in its
    /// term.
    deferred_reads: Vec<eraftpb::Message>,
    /// The number of ReadIndex requests received from followers. The leader prepends this counter
    /// to the context of each request, to make the context unique.
    read_sequence: u64,
    /// The state of a leadership transfer. It also holds proposals that other members forwarded,
    /// until a leader can accept them.
    transfer: TransferState,
    notifier: CommitNotifier,
    stalls: StalledAppends,
    /// The raft-rs operation to resume when the pending WAL read completes.
    fetch_context: Option<raft::GetEntriesContext>,
    /// The lowest Raft index that the WAL must keep. The WAL has been allowed to delete the entries
    /// before this index, so they might be gone.
    retained_from: Index,
    /// A snapshot that raft-rs has accepted but not yet returned in a `Ready`.
    accepted: Option<AcceptedSnapshot>,
    /// A snapshot that is being installed.
    restoring: Option<RestoringSnapshot>,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let raft = &self.raw.raft;
        f.debug_struct("Consensus")
            .field("member", &format_args!("{:x}", self.member))
            .field("term", &raft.term)
            .field("role", &raft.state)
            .field("commit", &raft.raft_log.committed)
            .field("last", &raft.raft_log.last_index())
            .finish()
    }
}

impl Consensus {
    /// Creates the Raft state machine from the recovered Raft log, `start`. `members` is the Raft
    /// configuration that this member has already applied.
    pub(crate) fn new(config: &Config, start: LogContents, members: &raftpb::ConfState) -> Self {
        let applied = start.snapshot_index.0;
        let log = Log::new(start, convert::conf_state_in(members));
        let raft_config = raft::Config {
            id: config.member.0,
            election_tick: config.election_ticks as usize,
            heartbeat_tick: 1,
            applied,
            max_size_per_msg: config.append_bytes_max,
            max_inflight_msgs: APPENDS_IN_FLIGHT_MAX.get(),
            check_quorum: true,
            pre_vote: config.pre_vote,
            read_only_option: ReadOnlyOption::Safe,
            // `batch_append` must stay off: it makes followers acknowledge entries that they do not
            // have (raft-rs#599). Proposals are batched before they reach raft-rs anyway.
            batch_append: false,
            skip_bcast_commit: true,
            max_uncommitted_size: raft::NO_LIMIT,
            max_committed_size_per_ready: COMMITTED_BYTES_PER_STEP_MAX.get() as u64,
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut raw = RawNode::new(&raft_config, log, &logger)
            .expect("the recovered Raft log and hard state must be consistent");
        // A torn write can keep its entries and lose the hard state that follows them.
        let last_term = raw.raft.raft_log.last_term();
        failpoint!(VoteForgotten if last_term > raw.raft.term => let last_term = 0);
        if last_term > raw.raft.term {
            raw.raft.become_follower(last_term, raft::INVALID_ID);
        }
        let mut consensus = Self {
            member: config.member.0,
            seed: config.seed,
            election_ticks: u64::from(config.election_ticks),
            election_timeout: config.election_timeout(),
            now: Time(0),
            is_adaptive: config.adaptive_availability,
            tie_break_until: Time(0),
            is_pre_vote_temporary: false,
            delivery: Delivery::default(),
            timeout_samples: 0,
            last_term_and_role: (0, StateRole::Follower),
            writes: Writes::default(),
            intake: Intake::default(),
            deferred_reads: Vec::new(),
            read_sequence: 0,
            transfer: TransferState::default(),
            notifier: CommitNotifier::default(),
            stalls: StalledAppends::default(),
            fetch_context: None,
            retained_from: Index(0),
            accepted: None,
            restoring: None,
            raw,
        };
        consensus.delivery.restart_at(applied);
        consensus.reseed();
        consensus
    }

    pub(crate) fn set_time(&mut self, now: Time) {
        self.now = now;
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

    /// Returns the last index of the Raft log that is known to be applied.
    pub(crate) fn applied(&self) -> Index {
        Index(self.raw.raft.raft_log.applied.max(self.delivery.applied))
    }

    /// Returns the commit index in `message`, if that proves that this member has lost entries. A
    /// heartbeat carries only an index that its receiver has acknowledged.
    pub(crate) fn lost_commit_index(&self, message: &raftpb::Message) -> Option<Index> {
        let is_heartbeat = message.kind() == Ok(raftpb::MessageType::MsgHeartbeat);
        let is_current = is_heartbeat && message.term >= self.raw.raft.term;
        (is_current && message.commit > self.last_index().0).then_some(Index(message.commit))
    }

    /// Whether this leader has committed an entry of its own term.
    pub(crate) fn has_committed_in_term(&self) -> bool {
        failpoint!(uncounted ReadBeforeFirstCommit => return true);
        self.raw.raft.commit_to_current_term()
    }

    /// Whether there is a leader that can serve ReadIndex requests.
    ///
    /// If this member is the leader, it must have committed an entry in its term, and it must not
    /// have been removed from the cluster. A removed leader could serve stale reads: if only one
    /// voter remains, raft-rs skips the quorum check, although that voter might already have
    /// elected itself.
    pub(crate) fn can_confirm_reads(&self) -> bool {
        if self.leader() == Some(MemberId(self.member)) {
            self.has_committed_in_term() && !self.is_removed_leader()
        } else {
            self.leader().is_some()
        }
    }

    pub(crate) fn is_single_voter(&self) -> bool {
        let voters = self.raw.raft.prs().conf().voters().ids();
        voters.len() == 1 && voters.contains(self.member)
    }

    pub(crate) fn is_voter(&self, member: MemberId) -> bool {
        self.raw.raft.prs().conf().voters().contains(member.0)
    }

    /// Advances Raft's logical clock by one tick (one heartbeat interval). The raft-rs clock does
    /// not advance while an election would be unsafe because of an unfinished disk write (see
    /// `must_wait_for_disk`), or while this member leaves an election to the others.
    pub(crate) fn tick(&mut self) {
        self.expire_held();
        let applied = self.raw.raft.raft_log.applied;
        self.raw.mut_store().tick(applied);
        if self.must_wait_for_disk() || self.is_abstaining() {
            return;
        }
        self.remember_successor();
        self.raw.tick();
        self.step_down_if_appends_stall();
        // If the tick has aborted a transfer, newer proposals must not overtake the held ones.
        self.release_held();
        self.reseed();
    }

    /// Starts an election without waiting for the election timeout. Does nothing if this member is
    /// already the leader. Also does nothing while a snapshot is being installed, or if this member
    /// is the only voter and has unsynced entries.
    pub(crate) fn campaign(&mut self) {
        if self.must_wait_for_disk() || self.is_leader() {
            return;
        }
        // Ignore the error, which only means that this member is not allowed to campaign yet. The
        // member tries again when its election timeout expires.
        let _ = self.raw.campaign();
        self.reseed();
    }

    /// Returns whether this member must wait for its disk before it campaigns, because raft-rs
    /// would otherwise panic. The member must wait if it is the only voter and has unsynced
    /// entries, or if it is installing a snapshot.
    fn must_wait_for_disk(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let is_unsynced_sole_voter =
            !self.is_leader() && self.is_single_voter() && log.persisted < log.last_index();
        is_unsynced_sole_voter || self.is_restoring()
    }

    /// Handles a message from a peer. Messages that cannot be handled in the current state are
    /// dropped, which Raft tolerates.
    pub(crate) fn receive(&mut self, message: raftpb::Message) -> Result<(), ConvertError> {
        failpoint!(let message = hook availability::misread(message));
        let message = match Extension::of(&message).filter(|_| self.is_adaptive) {
            Some(Extension::Proposal) => forwarding::unwrap(message),
            Some(Extension::Receipt) => {
                self.on_receipt(&message);
                return Ok(());
            }
            _ => message,
        };
        let message = convert::message_in(message)?;
        if let Some(message) = self.intercept(message) {
            self.pass_to_raft(message);
        }
        Ok(())
    }

    /// Drops, defers or adjusts a message that raft-rs must not get as it is. Returns the part that
    /// raft-rs gets now, if there is one.
    fn intercept(&mut self, message: eraftpb::Message) -> Option<eraftpb::Message> {
        let kind = message.get_msg_type();
        // This comes first, so that a member whose disk hangs does not campaign in a tie.
        let message = self.drop_if_buffer_is_full(message)?;
        let message = self.break_pre_vote_tie(message)?;
        failpoint!(PreVoteDropped if kind == MessageType::MsgRequestPreVote && message.term != self.raw.raft.term + 1 => return None);
        // A sole voter needs no peer, so a sender outside its configuration must not depose it.
        let is_sender_known = self.raw.raft.prs().get(message.from).is_some();
        if !is_sender_known && self.is_single_voter() {
            return None;
        }
        match kind {
            // A snapshot arrives together with its file, through `receive_snapshot`.
            MessageType::MsgSnapshot => None,
            // raft-rs would panic if it campaigned while a snapshot is being installed.
            MessageType::MsgTimeoutNow if self.is_restoring() => None,
            MessageType::MsgRequestPreVoteResponse if self.is_stale_pre_vote(&message) => None,
            MessageType::MsgAppend => self.trim_append(message),
            // A removed leader must neither commit entries nor serve reads.
            MessageType::MsgAppendResponse | MessageType::MsgReadIndex
                if self.is_removed_leader() =>
            {
                None
            }
            MessageType::MsgAppendResponse => self.filter_stale_rejection(message),
            MessageType::MsgReadIndex if self.is_leader() && !self.has_committed_in_term() => {
                self.deferred_reads.push(message);
                None
            }
            MessageType::MsgPropose => self.hold_forwarded_proposal(message),
            _ => Some(message),
        }
    }

    /// Passes a message to raft-rs, unless it is a ReadIndex request that needs no further
    /// confirmation.
    fn pass_to_raft(&mut self, message: eraftpb::Message) {
        let kind = message.get_msg_type();
        failpoint!(let message = hook consensus::on_message(&mut self.raw.raft, message));
        let message = self.with_unique_context(message);
        let message = self.serve_confirmed_read(message);
        // raft-rs can reject the message, for example because it drops a proposal or does not know
        // the sender. No error is sent back. The sender recovers in the same way as from a lost
        // message.
        let is_accepted = message.is_some_and(|it| self.step_message(it));
        if is_accepted && kind == MessageType::MsgPropose {
            self.on_proposed();
        }
        if matches!(kind, MessageType::MsgPropose | MessageType::MsgReadIndex) {
            self.on_forwarded();
        }
        self.reseed();
    }

    /// Starts a ReadIndex request. The request can be lost, in which case it gets no response.
    ///
    /// `context` must never have been used before. Otherwise, a late response to the earlier
    /// request could confirm this one (etcd#20418).
    pub(crate) fn read_index(&mut self, context: Vec<u8>) {
        assert!(
            !self.is_leader() || self.has_committed_in_term(),
            "raft-rs drops the reads of a leader before its first commit"
        );
        failpoint!(hook consensus::skip_read_confirmation(&mut self.raw.raft, &context));
        let queued = self.raw.raft.msgs.len();
        self.raw.read_index(context);
        self.add_term_to_read(queued);
        self.reseed();
    }

    pub(crate) fn report_unreachable(&mut self, member: MemberId) {
        if self.is_adaptive {
            self.probe_after_committed(member);
        }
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

    /// Returns the deadline for the next call to [`Self::step`].
    pub(crate) fn deadline(&self) -> Time {
        self.notify_deadline()
            .min(self.bypass_deadline())
            .min(self.commit_write_deadline())
    }

    /// Processes one raft-rs `Ready`: appends its messages and WAL write to `out`, and returns its
    /// committed entries and confirmed reads. Returns `None` if there is no work until the next
    /// input.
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
        failpoint!(hook consensus::commit_early(&mut self.raw.raft));
        if !self.raw.has_ready() {
            if self.now >= self.commit_write_deadline() {
                self.write_hard_state(out);
            }
            return self.bypass_disk(out);
        }
        let mut ready = self.raw.ready();
        for message in ready.take_messages() {
            send(message, out);
        }
        let mut outcome = StepOutcome {
            is_restored: !ready.snapshot().is_empty(),
            committed: ready.take_committed_entries(),
            reads: ready
                .take_read_states()
                .into_iter()
                .map(|state| (Bytes::from(state.request_ctx), Index(state.index)))
                .collect(),
        };
        self.persist_ready(ready, out);
        self.skip_early_entries(&mut outcome.committed);
        self.persist_removals(&outcome.committed, out);
        self.reseed();
        Some(outcome)
    }

    /// Tells raft-rs that the entries up to `index` are applied. Then evicts the oldest applied
    /// entries from the in-memory log cache while the cache exceeds `window_bytes_max`.
    pub(crate) fn on_applied(&mut self, index: Index, window_bytes_max: usize) {
        self.delivery.applied = index.0;
        self.delivery.window_bytes_max = window_bytes_max;
        self.advance_applied();
    }

    /// Returns whether this member has been removed from the cluster but is still leader. raft-rs
    /// no longer keeps a `Progress` record for such a leader, and would panic if it tried to commit
    /// another entry. The removed leader keeps sending heartbeats, which tell the followers that
    /// its removal is committed.
    fn is_removed_leader(&self) -> bool {
        self.is_leader() && self.raw.raft.prs().get(self.member).is_none()
    }
}

fn send(mut message: eraftpb::Message, out: &mut Vec<Output>) {
    read_contexts::strip_prefix(&mut message);
    let to = MemberId(message.to);
    let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
    let message = forwarding::wrap(convert::message_out(message));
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

pub(crate) fn is_conf_change(entry: &eraftpb::Entry) -> bool {
    entry.get_entry_type() == eraftpb::EntryType::EntryConfChange
}
