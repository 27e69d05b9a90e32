//! Keeps a voter serving while its own disk is slow or hung.
//!
//! A committed entry is durable on a quorum, so a member may apply it before its own disk has it.
//! raft-rs 0.7 returns only local durable entries. This module returns the others *early*, and
//! skips them when raft-rs returns them later. Two things still wait for the disk: conf changes,
//! and checkpoints, which must never be ahead of the WAL.
//!
//! The member cannot acknowledge appends, so the leader would soon stop sending them. The member
//! sends *receipts* instead. A receipt affects only flow control, never the commit index.

use std::time::Duration;

use quorate_proto::raftpb;
use raft::ProgressState;
use raft::eraftpb::{Entry, Message, MessageType};

use super::{COMMITTED_BYTES_PER_STEP_MAX, Consensus, StepOutcome};
use crate::bugs::failpoint;
use crate::decisions::availability::Extension;
use crate::primitives::sizes::Size;
use crate::primitives::types::{MemberId, Time};
use crate::protocol::interface::Output;

/// A member bypasses its disk once a write has waited this many milliseconds.
const BYPASS_AFTER_MS: Size = Size::new("slow disk bypass after", 20);
/// The memory limit for the entries and messages that wait for the disk. Above it, the member no
/// longer bypasses its disk.
const UNSYNCED_BYTES_MAX: Size = Size::new("unsynced bytes", 64 << 20).at_least(256 << 10);

/// Entries that no follower is known to lack get only this fraction of the entry cache. They serve
/// the followers that are slightly behind after an election.
const REPLICATED_CACHE_DIVISOR: usize = 8;

/// The progress of committed entries from raft-rs to the state machine.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    /// The last entry that raft-rs has returned. It is durable locally.
    durable: u64,
    /// The last entry that [`Consensus::step`] has returned.
    returned: u64,
    /// The last entry that the node has applied.
    pub(super) applied: u64,
    /// The size limit of the entry cache, as of the last applied entry.
    pub(super) window_bytes_max: usize,
    /// The unsent receipt for the latest append whose response waits for the disk.
    pub(super) receipt: Option<raftpb::Message>,
    early_entries: u64,
}

impl Delivery {
    /// Continues after a checkpoint or snapshot at `index`.
    pub(super) fn restart_at(&mut self, index: u64) {
        self.returned = index;
    }
}

impl Consensus {
    pub(crate) fn entries_applied_early(&self) -> u64 {
        self.delivery.early_entries
    }

    /// Returns when the member may start to bypass its disk.
    fn bypass_from(&self) -> Time {
        let may_bypass = self.is_adaptive
            && self.raw.raft.promotable()
            && !self.is_restoring()
            && self.writes.unsynced_bytes() <= UNSYNCED_BYTES_MAX.get();
        match self.writes.waiting_since() {
            Some(since) if may_bypass => {
                since.after(Duration::from_millis(BYPASS_AFTER_MS.get() as u64))
            }
            _ => Time::NEVER,
        }
    }

    /// Returns when [`Self::bypass_disk`] will have work.
    pub(super) fn bypass_deadline(&self) -> Time {
        let has_work = self.delivery.receipt.is_some() || self.has_withheld_entries();
        match self.bypass_from() {
            from if has_work && from > self.now => from,
            _ => Time::NEVER,
        }
    }

    /// If the disk is slow, sends any receipt and returns the next committed entries. raft-rs must
    /// have no `Ready`, so that the WAL writes for these entries have been emitted.
    pub(super) fn bypass_disk(&mut self, out: &mut Vec<Output>) -> Option<StepOutcome> {
        if self.now < self.bypass_from() {
            return None;
        }
        if let Some(message) = self.delivery.receipt.take() {
            let to = MemberId(message.to);
            out.push(Output::Send { to, message });
        }
        let last = self.committed();
        failpoint!(UncommittedApply if last < self.last_index() => let last = self.last_index());
        let committed = self.raw.store().entries_before_change(
            self.delivery.returned + 1,
            last.0,
            COMMITTED_BYTES_PER_STEP_MAX.get() as u64,
        );
        self.delivery.returned = committed.last()?.index;
        self.delivery.early_entries += committed.len() as u64;
        Some(StepOutcome {
            committed,
            ..StepOutcome::default()
        })
    }

    /// Removes the entries that were returned early from the `committed` entries of a `Ready`.
    pub(super) fn skip_early_entries(&mut self, committed: &mut Vec<Entry>) {
        let Some(last) = committed.last().map(|entry| entry.index) else {
            return;
        };
        let delivery = &mut self.delivery;
        committed.drain(..committed.partition_point(|it| it.index <= delivery.returned));
        delivery.durable = last;
        delivery.returned = delivery.returned.max(last);
        self.advance_applied();
    }

    /// Tells raft-rs about the applied entries that are also durable, and shrinks the entry cache.
    pub(super) fn advance_applied(&mut self) {
        let index = self.delivery.applied.min(self.delivery.durable);
        if index > self.raw.raft.raft_log.applied {
            self.raw.advance_apply_to(index);
            let bytes_max = self.delivery.window_bytes_max;
            let progress = self.raw.raft.prs().iter().filter(|_| self.is_leader());
            let replicated = progress.map(|(_, it)| it.matched).fold(index, u64::min);
            let log = self.raw.mut_store();
            log.shrink(index, bytes_max);
            log.shrink(replicated, bytes_max / REPLICATED_CACHE_DIVISOR);
        }
    }

    /// Emits `output` once the WAL holds every applied entry.
    pub(crate) fn emit_after_wal(&mut self, output: Output, out: &mut Vec<Output>) {
        let is_ahead = self.delivery.returned > self.raw.raft.raft_log.persisted;
        failpoint!(EarlyCheckpoint if is_ahead => let is_ahead = false);
        if is_ahead || self.writes.is_bootstrap_pending() {
            self.writes.emit_when_durable(output, out);
        } else {
            out.push(output);
        }
    }

    /// Whether committed entries have yet to reach the state machine.
    pub(crate) fn has_withheld_entries(&self) -> bool {
        self.committed().0 > self.delivery.returned
    }

    /// Whether a write has waited for an election timeout.
    pub(crate) fn is_disk_hung(&self) -> bool {
        let since = self.writes.waiting_since();
        since.is_some_and(|since| self.now.since(since) >= self.election_timeout)
    }

    /// Whether committed entries must wait for the disk. Call this after the last [`Self::step`].
    pub(crate) fn waits_for_disk(&self) -> bool {
        let cannot_bypass = self.bypass_from() == Time::NEVER;
        // An entry must enter the log before it can be applied early.
        cannot_bypass || self.has_withheld_entries() || self.is_intake_closed()
    }

    /// Bounds the memory that waits for a hung disk. Above [`UNSYNCED_BYTES_MAX`], the member drops
    /// its messages, because each response would be buffered until the disk recovers.
    ///
    /// There are two exceptions. A leader keeps running, so that it can transfer leadership. A
    /// follower still tracks its leader by heartbeats, because it forwards lease renewals to it.
    pub(super) fn drop_if_buffer_is_full(&mut self, message: Message) -> Option<Message> {
        let is_buffer_full = self.is_adaptive
            && self.writes.unsynced_bytes() > UNSYNCED_BYTES_MAX.get()
            && self.is_disk_hung();
        if !is_buffer_full || self.is_leader() {
            return Some(message);
        }
        if message.get_msg_type() != MessageType::MsgHeartbeat {
            return None;
        }
        let raft = &mut self.raw.raft;
        if message.from == raft.leader_id && message.term == raft.term {
            // The known leader is alive. Only the election timer needs to learn that.
            raft.election_elapsed = 0;
            return None;
        }
        let is_from_new_leader = message.term >= raft.term;
        is_from_new_leader.then_some(message)
    }

    /// Prepares a receipt for the last append response among the `held` messages.
    pub(super) fn prepare_receipt(&mut self, held: &[Message]) {
        let is_response = |it: &&Message| {
            it.get_msg_type() == MessageType::MsgAppendResponse && it.to == self.raw.raft.leader_id
        };
        if let Some(response) = held.iter().rfind(is_response) {
            self.delivery.receipt = Some(Extension::Receipt.wrap(raftpb::Message {
                from: self.member,
                to: response.to,
                log_term: response.term,
                // Committed entries match those of every leader.
                index: match response.reject {
                    true => response.commit,
                    false => response.index,
                },
                reject: response.reject,
                ..raftpb::Message::default()
            }));
        }
    }

    /// Resumes replication to the follower that sent `receipt`.
    pub(super) fn on_receipt(&mut self, receipt: &raftpb::Message) {
        let last = self.last_index().0;
        if !self.is_leader() || receipt.log_term != self.term().0 || receipt.index > last {
            return;
        }
        let Some(progress) = self.raw.raft.mut_prs().get_mut(receipt.from) else {
            return;
        };
        let next = receipt.index.max(progress.matched) + 1;
        let was_paused = progress.is_paused();
        match (progress.state, receipt.reject) {
            (ProgressState::Snapshot, _) => return,
            (ProgressState::Probe, true) if progress.next_idx <= next => return,
            (ProgressState::Probe, false) if next < progress.next_idx => return,
            (_, true) => {
                progress.become_probe();
                progress.next_idx = next;
            }
            (ProgressState::Probe, false) => {
                progress.become_replicate();
                progress.next_idx = next;
            }
            (ProgressState::Replicate, false) => {
                progress.ins.free_to(receipt.index);
                progress.next_idx = progress.next_idx.max(next);
            }
        }
        // A paused follower may have missed a commit index.
        if was_paused || progress.next_idx <= last {
            self.raw.raft.send_append(receipt.from);
        }
    }

    /// Probes an unreachable `follower` after its commit index. raft-rs would rewind to the match
    /// index, which is far behind, or even zero, if the follower sends only receipts.
    pub(super) fn probe_after_committed(&mut self, follower: MemberId) {
        let (last, is_leader) = (self.last_index().0, self.is_leader());
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(follower.0)
            && progress.state == ProgressState::Replicate
            && is_leader
        {
            progress.become_probe();
            progress.next_idx = progress
                .next_idx
                .max(progress.committed_index.min(last) + 1);
        }
    }

    /// Returns the index of the last entry that was passed to the node.
    pub(crate) fn last_delivered(&self) -> u64 {
        self.delivery.returned
    }

    pub(super) fn check_delivery(&self) {
        let (delivery, log) = (&self.delivery, &self.raw.raft.raft_log);
        assert!(
            delivery.returned <= log.committed,
            "delivered_not_beyond_committed"
        );
        assert!(
            delivery.applied <= delivery.returned,
            "applied_not_beyond_delivered"
        );
        assert!(
            delivery.durable <= log.persisted,
            "raft_delivers_only_durable_entries"
        );
        assert!(
            delivery.returned >= log.committed.min(log.persisted),
            "durable_committed_entries_are_delivered"
        );
        assert!(
            log.applied >= delivery.applied.min(delivery.durable),
            "raft_learns_of_applied_entries"
        );
        assert!(
            self.is_adaptive || delivery.early_entries == 0,
            "only_adaptive_members_apply_early"
        );
    }
}
