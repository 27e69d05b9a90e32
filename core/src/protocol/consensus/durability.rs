//! The durability rule: a message is sent only after the state that it depends on is in the WAL.
//!
//! raft-rs produces numbered `Ready` batches. Each batch that changes the log or the vote becomes a
//! [`Write`]. The messages of a batch wait until that batch's write is durable. If the batch has no
//! write, its messages wait for the most recent earlier write.
//!
//! For example, if `Ready` 7 becomes write 4 and `Ready` 8 writes nothing, the messages of both
//! batches wait for write 4. When the code that performs the I/O reports `Written(4)`, this module
//! calls raft-rs's `on_persist_ready(8)` and sends those messages.

use std::collections::VecDeque;
use std::time::Duration;

use prost::Message as _;
use quorate_proto::raftpb;
use raft::Ready;
use raft::eraftpb::{Entry, Message, MessageType};

use super::log::entry_bytes;
use super::{Consensus, conf_change_payload, convert, is_conf_change, send};
use crate::bugs::failpoint;
use crate::primitives::types::{Index, Time, WriteNumber};
use crate::protocol::interface::{InFlight, Output, SnapshotRecord, Write};

/// How long a new commit index waits for a write that can carry it. etcd's `--force-new-cluster`
/// drops the entries after the stored commit index, and etcd stores its own progress this often.
const COMMIT_WRITE_DELAY: Duration = Duration::from_millis(100);

/// The WAL writes in flight, and the Raft messages that must not be sent until those writes are
/// durable.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The sequence number of the last WAL write that was handed to the caller to execute.
    last: WriteNumber,
    /// The sequence number of the last WAL write that is known to be durable.
    last_durable: WriteNumber,
    /// The write with the bootstrap entries, which raft-rs considers durable from the start.
    bootstrap: WriteNumber,
    held: VecDeque<HeldReady>,
    /// A hard state that is not yet in the WAL. If only the commit index changes, no WAL write is
    /// issued. The new hard state waits here and is included in the next write.
    unwritten_hard_state: Option<raftpb::HardState>,
    /// When `unwritten_hard_state` gets a write of its own.
    commit_due: Option<Time>,
    /// The writes after `last_durable`, in order.
    pending: VecDeque<PendingWrite>,
    /// The sum of the pending writes' `bytes`.
    unsynced_bytes: usize,
    /// When the latest writes became durable, and how long the oldest of them had waited.
    last_latency: (Time, Duration),
}

#[derive(Debug)]
struct PendingWrite {
    issued_at: Time,
    /// An estimate of the memory that is released once this write is durable.
    bytes: usize,
    /// The outputs, other than Raft messages, that wait for this write.
    outputs: Vec<Output>,
}

/// A `Ready` whose messages are held until `write` is durable.
#[derive(Debug)]
struct HeldReady {
    number: u64,
    write: WriteNumber,
    messages: Vec<Message>,
}

impl Writes {
    /// Returns an empty write with the next sequence number. Every write requests an fsync.
    fn begin(&mut self, now: Time) -> Write {
        self.last = WriteNumber(self.last.0 + 1);
        self.pending.push_back(PendingWrite {
            issued_at: now,
            bytes: 0,
            outputs: Vec::new(),
        });
        self.charge(size_of::<Write>());
        Write {
            number: self.last,
            must_sync: true,
            ..Write::default()
        }
    }

    fn take_hard_state(&mut self) -> Option<raftpb::HardState> {
        self.commit_due = None;
        self.unwritten_hard_state.take()
    }

    /// Counts `bytes` of memory until the last write is durable.
    fn charge(&mut self, bytes: usize) {
        if let Some(last) = self.pending.back_mut() {
            last.bytes += bytes;
            self.unsynced_bytes += bytes;
        }
    }

    fn complete(&mut self, number: WriteNumber, now: Time, out: &mut Vec<Output>) {
        if number <= self.last_durable {
            return;
        }
        self.last_latency = (now, now.since(self.pending[0].issued_at));
        let count = (number.0 - self.last_durable.0) as usize;
        self.last_durable = number;
        for write in self.pending.drain(..count) {
            self.unsynced_bytes -= write.bytes;
            out.extend(write.outputs);
        }
    }

    pub(super) fn emit_when_durable(&mut self, output: Output, out: &mut Vec<Output>) {
        let last = self.pending.back_mut();
        last.map_or(out, |last| &mut last.outputs).push(output);
    }

    pub(super) fn unsynced_bytes(&self) -> usize {
        self.unsynced_bytes
    }

    /// Returns when the oldest write in flight was issued.
    pub(super) fn waiting_since(&self) -> Option<Time> {
        self.pending.front().map(|write| write.issued_at)
    }

    pub(super) fn is_bootstrap_pending(&self) -> bool {
        self.last_durable < self.bootstrap
    }

    pub(super) fn are_durable(&self) -> bool {
        self.last_durable == self.last
    }

    pub(super) fn check(&self) {
        assert!(self.last_durable <= self.last, "written_not_beyond_emitted");
        assert!(
            self.held.iter().all(|held| held.write > self.last_durable),
            "nothing_waits_for_a_write_that_is_durable"
        );
    }
}

impl Consensus {
    /// Returns the WAL's current latency. A completed write counts for one election timeout.
    pub(crate) fn disk_latency(&self) -> Duration {
        let waiting = self
            .now
            .since(self.writes.waiting_since().unwrap_or(self.now));
        match self.writes.last_latency {
            (at, latency) if self.now.since(at) < self.election_timeout => waiting.max(latency),
            _ => waiting,
        }
    }

    /// Returns for how long the WAL has had work without completing any. Unlike the latency, this
    /// excludes the wait behind an earlier fsync.
    pub(crate) fn disk_stall(&self) -> Duration {
        let (completed_at, _) = self.writes.last_latency;
        let since = self.writes.waiting_since().map(|it| it.max(completed_at));
        self.now.since(since.unwrap_or(self.now))
    }

    /// Emits the WAL write for a raft-rs `Ready`. Messages that depend on the write are held back
    /// until it is durable.
    pub(super) fn persist_ready(&mut self, mut ready: Ready, out: &mut Vec<Output>) {
        failpoint!(hook consensus::apply_changes_at_append(&mut self.raw, ready.entries()));
        self.emit_write(&ready, out);
        let dependent = self.send_independent_messages(&mut ready, out);
        self.raw.mut_store().append(ready.take_entries());
        let number = ready.number();
        self.raw.advance_append_async(ready);
        self.send_when_durable(number, dependent, out);
    }

    /// Writes the commit index if `committed` removes a member. A member that crashed before the
    /// next write would restart with its old configuration, and the last voter of a cluster would
    /// wait forever for the removed one's vote.
    pub(super) fn persist_removals(&mut self, committed: &[Entry], out: &mut Vec<Output>) {
        let is_removal = |entry: &Entry| {
            is_conf_change(entry)
                && raftpb::ConfChange::decode(conf_change_payload(entry))
                    .is_ok_and(|it| it.kind() == Ok(raftpb::ConfChangeType::ConfChangeRemoveNode))
        };
        if self.writes.unwritten_hard_state.is_some() && committed.iter().any(is_removal) {
            self.write_hard_state(out);
        }
    }

    /// Returns when the commit index needs a write of its own. A busy disk gets no extra work.
    pub(super) fn commit_write_deadline(&self) -> Time {
        let due = self.writes.commit_due.filter(|_| self.writes.are_durable());
        due.unwrap_or(Time::NEVER)
    }

    pub(super) fn write_hard_state(&mut self, out: &mut Vec<Output>) {
        let mut write = self.writes.begin(self.now);
        write.hard_state = self.writes.take_hard_state();
        out.push(Output::Write(write));
    }

    /// Emits one WAL write with the snapshot, entries and hard state of `ready`. Emits nothing if
    /// `ready` has no snapshot, no entries and no change of term or vote.
    fn emit_write(&mut self, ready: &Ready, out: &mut Vec<Output>) {
        let snapshot = (!ready.snapshot().is_empty()).then(|| self.restart_log(ready));
        if let Some(hard_state) = ready.hs() {
            self.raw.mut_store().set_hard_state(hard_state.clone());
            self.writes.unwritten_hard_state = Some(convert::hard_state_out(hard_state));
        }
        if !ready.must_sync() {
            let due = ready.hs().map(|_| self.now.after(COMMIT_WRITE_DELAY));
            self.writes.commit_due = self.writes.commit_due.or(due);
            return;
        }
        failpoint!(VoteUnsynced if ready.entries().is_empty() && snapshot.is_none() => return);
        let mut write = self.writes.begin(self.now);
        write.entries = ready.entries().iter().map(convert::entry_out).collect();
        self.writes
            .charge(ready.entries().iter().map(entry_bytes).sum());
        self.intake.on_write(write.number, ready.entries());
        write.hard_state = self.writes.take_hard_state();
        if let Some(snapshot) = snapshot {
            self.begin_restore(snapshot, &mut write);
        }
        out.push(Output::Write(write));
    }

    /// Sends those messages in `ready` that need not wait for a WAL write. Returns the messages
    /// that must wait.
    fn send_independent_messages(&self, ready: &mut Ready, out: &mut Vec<Output>) -> Vec<Message> {
        let mut dependent = Vec::new();
        for message in ready.take_persisted_messages() {
            // Drop snapshot messages, because only a leader may send them. This member cannot be
            // the leader here, because `take_persisted_messages` returns nothing on a leader.
            if message.get_msg_type() == MessageType::MsgSnapshot {
                continue;
            }
            let must_wait = !is_independent_of_wal(message.get_msg_type());
            failpoint!(AnswerBeforeSync if must_wait && ready.entries().is_empty()
                && !self.writes.are_durable() => let must_wait = false);
            if must_wait {
                // Most batches have one message, and a hung disk holds thousands of batches.
                dependent.reserve_exact(usize::from(dependent.is_empty()));
                dependent.push(message);
            } else {
                send(message, out);
            }
        }
        dependent
    }

    /// Sends `messages` once all WAL writes issued so far are durable. `number` identifies the
    /// raft-rs `Ready` that produced the messages.
    fn send_when_durable(&mut self, number: u64, messages: Vec<Message>, out: &mut Vec<Output>) {
        let must_wait = !self.writes.are_durable();
        failpoint!(SingleVoterCommitsUnsynced if must_wait && self.is_single_voter()
            => let must_wait = false);
        if must_wait {
            self.prepare_receipt(&messages);
            // raft-rs keeps a record of about the same size as a `HeldReady`.
            let bytes = 2 * size_of::<HeldReady>() + messages.capacity() * size_of::<Message>();
            self.writes.charge(bytes);
            self.writes.held.push_back(HeldReady {
                number,
                write: self.writes.last,
                messages,
            });
        } else {
            self.mark_persisted(number);
            messages.into_iter().for_each(|message| send(message, out));
        }
    }

    /// Marks all WAL writes up to `number` as durable. Sends the Raft messages that were waiting
    /// for those writes to become durable.
    pub(crate) fn on_written(&mut self, number: WriteNumber, out: &mut Vec<Output>) {
        let writes = &mut self.writes;
        assert!(number <= writes.last, "{number:?} was never emitted");
        writes.complete(number, self.now, out);
        self.intake.on_durable(number);
        if writes.are_durable() {
            self.delivery.receipt = None;
        }
        let count = writes.held.partition_point(|held| held.write <= number);
        let released: Vec<_> = writes.held.drain(..count).collect();
        let Some(last) = released.last() else { return };
        self.mark_persisted(last.number);
        self.finish_restore(number);
        self.reseed();
        for message in released.into_iter().flat_map(|held| held.messages) {
            send(message, out);
        }
    }

    /// Tells raft-rs that every `Ready` up to number `ready` is durable. Does nothing if this
    /// member is a leader that has been removed from the cluster, because raft-rs would then panic
    /// on the next commit.
    fn mark_persisted(&mut self, ready: u64) {
        if !self.is_removed_leader() {
            self.raw.on_persist_ready(ready);
        }
    }

    /// Emits the WAL write for the bootstrap entries, which are already in the in-memory log.
    pub(crate) fn write_bootstrap(
        &mut self,
        entries: Vec<raftpb::Entry>,
        hard_state: raftpb::HardState,
        out: &mut Vec<Output>,
    ) {
        let mut write = self.writes.begin(self.now);
        self.writes.bootstrap = write.number;
        write.entries = entries;
        write.hard_state = Some(hard_state);
        out.push(Output::Write(write));
    }

    /// Emits the WAL write that records a durable checkpoint, as a snapshot record. That record is
    /// valid only if the commit index in the WAL is at least the checkpoint's index, so the write
    /// also includes a hard state.
    ///
    /// Once the write is durable, the entries before `purge_before` can safely be purged.
    pub(crate) fn write_snapshot_record(
        &mut self,
        record: SnapshotRecord,
        purge_before: Index,
        out: &mut Vec<Output>,
    ) {
        self.writes.take_hard_state();
        self.retained_from = self.retained_from.max(purge_before);
        let mut write = self.writes.begin(self.now);
        // Raft's own commit index can cover entries that are not in the WAL yet. After a crash, it
        // would commit the stale entries that those replace.
        let commit = self.raw.store().commit().max(record.index.0);
        failpoint!(EarlyCommitRecord if commit < self.committed().0 => let commit = self.committed().0);
        write.hard_state = Some(raftpb::HardState {
            commit,
            ..convert::hard_state_out(&self.raw.raft.hard_state())
        });
        write.snapshot = Some(record);
        write.purge_before = Some(self.retained_from);
        out.push(Output::Write(write));
    }

    /// Lets the WAL purge the entries before `index`, which a snapshot record must cover. Returns
    /// `false` if it was already allowed to.
    pub(crate) fn purge_before(&mut self, index: Index, out: &mut Vec<Output>) -> bool {
        if index <= self.retained_from {
            return false;
        }
        self.retained_from = index;
        let mut write = self.writes.begin(self.now);
        write.purge_before = Some(index);
        out.push(Output::Write(write));
        true
    }

    /// Returns the number of the latest WAL write that was emitted.
    pub(crate) fn last_write(&self) -> WriteNumber {
        self.writes.last
    }

    pub(crate) fn is_write_durable(&self, number: WriteNumber) -> bool {
        number <= self.writes.last_durable
    }

    /// Returns the index of a checkpoint whose job waits for a WAL write.
    pub(crate) fn withheld_checkpoint(&self) -> Option<Index> {
        let mut outputs = self.writes.pending.iter().flat_map(|it| &it.outputs);
        outputs.find_map(|output| match output {
            Output::Checkpoint(job) => Some(job.index()),
            _ => None,
        })
    }

    pub(super) fn check_writes(&self, in_flight: &InFlight) {
        let (writes, raft) = (&self.writes, &self.raw.raft);
        let (last, durable) = (in_flight.last_write, in_flight.last_durable_write);
        assert_eq!(writes.last.0, last, "every_write_is_emitted");
        assert_eq!(
            writes.last_durable.0, durable,
            "durable_writes_are_the_completed_ones"
        );
        assert_eq!(
            writes.pending.len() as u64,
            last - durable,
            "pending_writes_are_in_flight"
        );
        let bytes: usize = writes.pending.iter().map(|it| it.bytes).sum();
        assert_eq!(writes.unsynced_bytes, bytes, "unsynced_bytes_are_counted");
        let is_ordered = |a: &&HeldReady, b: &&HeldReady| a.number < b.number && a.write <= b.write;
        assert!(
            writes.held.iter().is_sorted_by(is_ordered),
            "held_messages_are_ordered"
        );
        assert!(
            writes.held.back().is_none_or(|it| it.write <= writes.last),
            "held_messages_wait_for_an_emitted_write"
        );
        let current = convert::hard_state_out(&raft.hard_state());
        assert!(
            writes.unwritten_hard_state.is_none_or(|it| it == current),
            "unwritten_hard_state_is_current"
        );
        assert!(
            self.now < self.commit_write_deadline(),
            "idle_member_stores_its_commit_index"
        );
        if writes.are_durable() {
            assert!(
                self.delivery.receipt.is_none(),
                "receipt_needs_a_pending_write"
            );
            // `mark_persisted` skips a leader that was removed.
            let is_member = raft.prs().get(self.member).is_some();
            assert!(
                !is_member || raft.raft_log.persisted == self.last_index().0,
                "raft_learns_of_durable_entries"
            );
        }
    }
}

/// Whether a follower may send a message of this type before its WAL is synced. These messages make
/// no claim about term, vote or log that a crash could invalidate. etcd also sends them
/// immediately.
fn is_independent_of_wal(kind: MessageType) -> bool {
    use MessageType::{MsgHeartbeatResponse, MsgPropose, MsgReadIndex, MsgReadIndexResp};
    matches!(
        kind,
        MsgHeartbeatResponse | MsgReadIndex | MsgReadIndexResp | MsgPropose
    )
}
