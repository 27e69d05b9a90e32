//! Backpressure: limits the entries that enter the log until the node sets a new limit.
//!
//! A leader leaves the other proposals in their queues. A follower ignores the other entries of an
//! append, as if the network had lost them, and the leader sends them again.

use std::collections::VecDeque;

use raft::eraftpb::{Entry, Message};

use super::Consensus;
use crate::files::wal;
use crate::primitives::types::WriteNumber;
use crate::protocol::interface::InFlight;

const ENTRY_OVERHEAD_BYTES: u64 = wal::ENTRY_OVERHEAD_BYTES as u64;

#[derive(Debug)]
pub(super) struct Intake {
    /// An entry is admitted if it starts below this limit, so that a large one cannot starve.
    soft_bytes: u64,
    /// An entry is admitted only if it ends below this limit.
    hard_bytes: u64,
    /// The entries that count against the limits, apart from those not yet passed to the WAL.
    used_bytes: u64,
    /// The size of the entries in each write that is not durable yet, and their sum.
    unsynced: VecDeque<(WriteNumber, u64)>,
    unsynced_bytes: u64,
    /// Whether the last append did not fit, and no write has become durable since.
    has_refused: bool,
}

impl Default for Intake {
    fn default() -> Self {
        Self {
            soft_bytes: u64::MAX,
            hard_bytes: u64::MAX,
            used_bytes: 0,
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            has_refused: false,
        }
    }
}

impl Intake {
    pub(super) fn on_write(&mut self, number: WriteNumber, entries: &[Entry]) {
        let size = |entry: &Entry| entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES;
        let bytes = entries.iter().map(size).sum();
        self.used_bytes += bytes;
        self.unsynced_bytes += bytes;
        self.unsynced.push_back((number, bytes));
    }

    pub(super) fn on_durable(&mut self, number: WriteNumber) {
        self.has_refused = false;
        while let Some((_, bytes)) = self.unsynced.pop_front_if(|it| it.0 <= number) {
            self.unsynced_bytes -= bytes;
        }
    }

    pub(super) fn check(&self, in_flight: &InFlight) {
        let bytes: u64 = self.unsynced.iter().map(|it| it.1).sum();
        assert_eq!(self.unsynced_bytes, bytes, "intake_bytes_are_counted");
        assert!(bytes <= self.used_bytes, "unsynced_entries_use_allowance");
        let writes = in_flight.last_durable_write + 1..=in_flight.last_write;
        assert!(
            self.unsynced.iter().all(|it| writes.contains(&it.0.0)),
            "intake_lists_only_writes_in_flight"
        );
    }
}

impl Consensus {
    /// Sets the limits. The writes in flight count against them, because a measurement of the disk
    /// may have missed those.
    pub(crate) fn set_intake(&mut self, soft_bytes: u64, hard_bytes: u64) {
        let intake = &mut self.intake;
        intake.soft_bytes = soft_bytes;
        intake.hard_bytes = hard_bytes;
        intake.used_bytes = intake.unsynced_bytes;
        // The proposals that have waited here come before this member's own.
        self.release_held();
    }

    /// Returns how many of the next entries, given their payload sizes, may enter the log.
    pub(crate) fn admissible(&self, payloads: impl Iterator<Item = usize>) -> usize {
        let unwritten = self.raw.raft.raft_log.unstable_entries().len() as u64;
        let unwritten_payloads = self.raw.raft.raft_log.unstable.entries_size as u64;
        let mut used =
            self.intake.used_bytes + unwritten_payloads + unwritten * ENTRY_OVERHEAD_BYTES;
        // The WAL reserves space for all queued writes at once, and for other records in each.
        let writes = self.intake.unsynced.len() + 1;
        let reserved = (writes * wal::WRITE_OVERHEAD_BYTES) as u64;
        let fits = |payload: &usize| {
            let start = used;
            used += *payload as u64 + ENTRY_OVERHEAD_BYTES;
            start < self.intake.soft_bytes && used + reserved <= self.intake.hard_bytes
        };
        payloads.take_while(fits).count()
    }

    /// Returns whether the leader's next entry may not enter the log, or not even an empty one.
    pub(super) fn is_intake_closed(&self) -> bool {
        let empty_payload_bytes = 0;
        self.intake.has_refused || self.admissible(std::iter::once(empty_payload_bytes)) == 0
    }

    /// Moves the entries that may not enter the log yet from `message` to a copy of it.
    pub(super) fn split_excess(&self, message: &mut Message) -> Option<Message> {
        let count = self.admissible(message.entries.iter().map(|it| it.data.len()));
        if count == message.entries.len() {
            return None;
        }
        let mut entries = message.take_entries().into_vec();
        let mut excess = message.clone();
        excess.entries = entries.split_off(count).into();
        message.entries = entries.into();
        Some(excess)
    }

    /// Shortens an append to the entries that may enter the log. Drops it if none may.
    pub(super) fn trim_append(&mut self, mut message: Message) -> Option<Message> {
        if message.entries.is_empty() {
            return Some(message);
        }
        // Entries that the log already has take no space. If their acknowledgment was lost, this
        // member learns of their commit only after it has repeated it.
        let log = &self.raw.raft.raft_log;
        let is_known = |it: &&Entry| it.index <= log.committed || log.match_term(it.index, it.term);
        let known = message.entries.iter().take_while(is_known).count();
        let new = message.entries.iter().skip(known).map(|it| it.data.len());
        let count = known + self.admissible(new);
        self.intake.has_refused = count < message.entries.len();
        message.entries.truncate(count);
        (count > 0).then_some(message)
    }
}
