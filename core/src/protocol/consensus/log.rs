//! The raft-rs `Storage` implementation: a bounded in-memory cache of the tail of the WAL.
//!
//! ```text
//!   first            window_first                       last
//!     |  on disk only     |  in memory (and on disk)      |
//!     +-------------------+-------------------------------+
//! ```
//!
//! The cached range is called the window. Older entries are read asynchronously: the caller
//! collects requests with [`Log::take_read_requests`] and delivers the entries with
//! [`Log::on_fetched`], and raft-rs then retries. The terms of all entries stay in memory as (first
//! index, term) pairs. This module never writes to disk.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};

use super::{LogContents, convert, is_conf_change};
use crate::bugs::failpoint;
use crate::protocol::interface::InFlight;

/// The cache of applied entries is emptied after this many Raft ticks (heartbeat intervals) without
/// an append. Followers have normally caught up by then. If a follower still needs entries, the
/// leader reads them from the WAL.
const IDLE_TICKS: u32 = 20;

/// A request from raft-rs for entries that must be read from the WAL.
#[derive(Debug)]
pub(super) struct ReadRequest {
    pub(super) context: GetEntriesContext,
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) bytes_max: u64,
}

/// One member's Raft log.
#[derive(Debug, Default)]
pub(crate) struct Log {
    hard_state: HardState,
    conf_state: ConfState,
    /// The first index that the WAL still holds.
    first: u64,
    /// Term of the entry just before `first`.
    base_term: u64,
    /// The cached entries, contiguous from index `window_first`.
    window: VecDeque<Entry>,
    window_first: u64,
    window_bytes: usize,
    /// The last recovered entry, while cached payloads can still be slices of mapped WAL segments.
    mapped_until: Option<u64>,
    /// The number of Raft ticks since the last append.
    idle_ticks: u32,
    /// One (first index, term) pair for each run of entries with the same term, in ascending order.
    /// The runs cover the whole log, including the entries that are only on disk.
    terms: Vec<(u64, u64)>,
    /// The contiguous entries from the latest WAL read, kept until the next read completes.
    fetched: Vec<Entry>,
    read_requests: RefCell<Vec<ReadRequest>>,
    /// Whether a WAL read is in progress. Only one runs at a time.
    is_fetching: Cell<bool>,
    /// The metadata of the checkpoint that can be sent to a follower as a snapshot.
    checkpoint: Option<Snapshot>,
    /// The followers that need a snapshot and must wait for a new checkpoint. A follower must wait
    /// if there is no checkpoint, if the checkpoint is too old, or if the checkpoint does not list
    /// the follower as a member.
    snapshot_wanted: RefCell<BTreeSet<u64>>,
}

/// Estimates an entry's memory use, including its payload and allocator overhead.
pub(super) fn entry_bytes(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.data.len() + 16
}

impl Log {
    /// Creates the log from the entries and the snapshot record that WAL recovery found.
    ///
    /// The WAL can still hold entries at or below the snapshot's index. The oldest of them is
    /// treated as compacted. Sending it to a follower would require the term of the preceding
    /// entry, which is unknown.
    ///
    /// That entry is treated as compacted even if its index is 1, for a different reason. After a
    /// restore from a backup, the WAL starts at index 1 but does not contain the backup's data. A
    /// new follower must therefore receive a snapshot instead of replaying the log.
    pub(super) fn new(start: LogContents, conf_state: ConfState) -> Self {
        let (snapshot_index, snapshot_term) = (start.snapshot_index.0, start.snapshot_term.0);
        let older = start.older.iter().map(|(first, term)| (first.0, term.0));
        let older: Vec<_> = older.collect();
        let (first, base_term) = match older.first() {
            Some(&(index, term)) if index <= snapshot_index => (index + 1, term),
            _ => (snapshot_index + 1, snapshot_term),
        };
        let mut log = Self {
            hard_state: convert::hard_state_in(&start.hard_state),
            conf_state,
            first,
            base_term,
            window_first: snapshot_index + 1,
            ..Self::default()
        };
        if first <= snapshot_index {
            log.terms = older;
        }
        let mut entries = Vec::with_capacity(start.entries.len());
        for entry in start.entries {
            entries.push(convert::entry_in(entry).expect("recovery validated every entry"));
        }
        log.mapped_until = entries.last().map(|entry| entry.index);
        log.append(entries);
        log
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }

    #[cfg(test)]
    pub(super) fn first_cached(&self) -> u64 {
        self.window_first
    }

    pub(super) fn last(&self) -> u64 {
        self.window_first + self.window.len() as u64 - 1
    }

    /// Appends `entries`. Existing entries at or after the index of the first new entry are removed
    /// first.
    pub(super) fn append(&mut self, entries: Vec<Entry>) {
        let Some(start) = entries.first().map(|entry| entry.index) else {
            return;
        };
        assert!(
            start >= self.window_first,
            "appending at index {start} would overwrite entries already evicted from memory"
        );
        assert!(
            start <= self.last() + 1,
            "gap in the Raft log: appending at index {start}, but the last index is {}",
            self.last()
        );
        self.idle_ticks = 0;
        self.truncate(start);
        for (entry, index) in entries.iter().zip(start..) {
            assert_eq!(entry.index, index, "entries are contiguous");
            if self.terms.last().map(|(_, term)| *term) != Some(entry.term) {
                self.terms.push((entry.index, entry.term));
            }
            self.window_bytes += entry_bytes(entry);
        }
        if self.window.is_empty() {
            // Take over the vector instead of copying it: at startup it may hold millions of
            // entries.
            self.window = entries.into();
        } else {
            self.window.extend(entries);
        }
    }

    fn truncate(&mut self, from: u64) {
        while self.last() >= from && !self.window.is_empty() {
            let entry = self.window.pop_back().expect("the window is not empty");
            self.window_bytes -= entry_bytes(&entry);
        }
        while self.terms.last().is_some_and(|&(first, _)| first >= from) {
            self.terms.pop();
        }
        self.fetched.retain(|entry| entry.index < from);
    }

    /// Returns the commit index of the latest `Ready`, whose entries have been passed to the WAL.
    pub(super) fn commit(&self) -> u64 {
        self.hard_state.commit
    }

    pub(super) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    pub(crate) fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    /// Evicts the oldest cached entries, up to index `applied`, while the cache exceeds
    /// `bytes_max`. Always keeps the last entry.
    pub(super) fn shrink(&mut self, applied: u64, bytes_max: usize) {
        while self.window_bytes > bytes_max && self.window.len() > 1 && self.window_first <= applied
        {
            let entry = self.window.pop_front().expect("the window is not empty");
            self.window_bytes -= entry_bytes(&entry);
            self.window_first += 1;
        }
        // Sending such a slice to a follower later could wait for the disk.
        if let Some(last) = self.mapped_until.take_if(|last| *last <= applied) {
            for entry in self.window.iter_mut().take_while(|it| it.index <= last) {
                entry.data = Bytes::copy_from_slice(&entry.data);
            }
        }
    }

    /// Counts one Raft tick. After [`IDLE_TICKS`] without an append, evicts the cached entries up
    /// to index `applied`.
    pub(super) fn tick(&mut self, applied: u64) {
        self.idle_ticks = self.idle_ticks.saturating_add(1);
        if self.idle_ticks == IDLE_TICKS {
            self.shrink(applied, 0);
            self.window.shrink_to_fit();
            self.fetched = Vec::new();
        }
    }

    /// Takes the pending requests for WAL reads.
    pub(super) fn take_read_requests(&mut self) -> Vec<ReadRequest> {
        self.read_requests.take()
    }

    /// Sets the metadata of the checkpoint that followers get as a snapshot. Pass `None` while the
    /// checkpoint file is being replaced.
    pub(super) fn set_checkpoint(&mut self, checkpoint: Option<Snapshot>) {
        self.checkpoint = checkpoint;
    }

    /// Takes the IDs of the followers that are waiting for a snapshot.
    pub(super) fn take_snapshot_wanted(&mut self) -> BTreeSet<u64> {
        self.snapshot_wanted.take()
    }

    /// Whether any follower is waiting for a snapshot.
    pub(super) fn is_snapshot_wanted(&self) -> bool {
        !self.snapshot_wanted.borrow().is_empty()
    }

    /// Discards all entries and restarts the log after a snapshot at `index`.
    pub(super) fn reset_to_snapshot(&mut self, index: u64, term: u64, conf_state: ConfState) {
        self.conf_state = conf_state;
        self.first = index + 1;
        self.base_term = term;
        self.window.clear();
        self.window_first = index + 1;
        self.window_bytes = 0;
        self.terms.clear();
        self.fetched.clear();
    }

    /// Marks the entries before `first_retained` as compacted, except those still cached in memory.
    /// A follower that needs a compacted entry gets a snapshot.
    pub(super) fn compact_before(&mut self, first_retained: u64) {
        let first_retained = first_retained.min(self.window_first);
        if self.first < first_retained {
            self.base_term =
                Storage::term(self, first_retained - 1).expect("the index is within the log");
            self.first = first_retained;
            let run = self
                .terms
                .partition_point(|&(first, _)| first <= self.first);
            self.terms.drain(..run.saturating_sub(1));
        }
    }

    /// Stores the result of a WAL read.
    pub(super) fn on_fetched(&mut self, entries: Vec<Entry>) {
        self.is_fetching.set(false);
        self.fetched = entries;
    }

    /// Returns cached entries from the range `[low, high)`, starting at `low`. Their total size is
    /// at most `bytes_max`, except that the first entry is always returned.
    fn window_range(&self, low: u64, high: u64, bytes_max: u64) -> Vec<Entry> {
        let start = usize::try_from(low - self.window_first).expect("the offset fits");
        let count = usize::try_from(high - low).expect("the length fits");
        take_up_to_bytes(self.window.range(start..start + count), bytes_max)
    }

    /// Returns the cached entries `first..=last`, up to the first conf change and to `bytes_max`.
    pub(super) fn entries_before_change(
        &self,
        first: u64,
        last: u64,
        bytes_max: u64,
    ) -> Vec<Entry> {
        let start = usize::try_from(first - self.window_first).expect("the offset fits");
        let is_wanted = |entry: &&Entry| entry.index <= last && !is_conf_change(entry);
        take_up_to_bytes(self.window.range(start..).take_while(is_wanted), bytes_max)
    }

    fn fetched_range(&self, low: u64, high: u64, bytes_max: u64) -> Option<Vec<Entry>> {
        let start = self.fetched.iter().position(|entry| entry.index == low)?;
        let wanted = self.fetched[start..]
            .iter()
            .take_while(|it| it.index < high);
        Some(take_up_to_bytes(wanted, bytes_max))
    }

    pub(super) fn checkpoint_index(&self) -> Option<u64> {
        Some(self.checkpoint.as_ref()?.get_metadata().index)
    }

    pub(super) fn check(&self, hard_state: &HardState, in_flight: &InFlight) {
        assert_eq!(self.hard_state, *hard_state, "log_holds_the_hard_state");
        assert!(self.first <= self.window_first, "cache_is_within_the_log");
        assert_eq!(
            self.is_fetching.get(),
            in_flight.is_reading_wal,
            "awaited_wal_read_is_in_flight"
        );
        assert!(
            self.terms.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1),
            "term_runs_ascend"
        );
        assert!(
            self.terms.last().is_none_or(|it| it.0 <= self.last()),
            "term_runs_end_with_the_log"
        );
        if self.first <= self.last() {
            assert!(
                self.term(self.first).is_ok_and(|it| it >= self.base_term),
                "log_continues_its_base"
            );
        }
    }

    pub(super) fn check_cache(&self, applied: u64, bytes_max: usize) {
        let bytes: usize = self.window.iter().map(entry_bytes).sum();
        assert_eq!(self.window_bytes, bytes, "cached_entry_bytes_are_counted");
        let evictable = self
            .window
            .iter()
            .skip(1)
            .take_while(|it| it.index <= applied);
        assert!(
            evictable.map(entry_bytes).sum::<usize>() <= bytes_max,
            "entry_cache_is_bounded"
        );
        let indexes = self.window.iter().map(|it| it.index);
        assert!(
            indexes.eq(self.window_first..=self.last()),
            "cached_entries_are_contiguous"
        );
        assert!(
            self.fetched.is_sorted_by(|a, b| a.index + 1 == b.index),
            "fetched_entries_are_contiguous"
        );
        let fetched = self.fetched.iter().filter(|it| it.index >= self.first);
        for entry in self.window.iter().chain(fetched) {
            assert_eq!(
                self.term(entry.index).ok(),
                Some(entry.term),
                "term_runs_match_the_entries"
            );
        }
    }
}

fn take_up_to_bytes<'a>(entries: impl Iterator<Item = &'a Entry>, bytes_max: u64) -> Vec<Entry> {
    let mut chosen = Vec::new();
    let mut bytes = 0u64;
    for entry in entries {
        bytes += entry_bytes(entry) as u64;
        if !chosen.is_empty() && bytes > bytes_max {
            break;
        }
        chosen.push(entry.clone());
    }
    chosen
}

impl Storage for Log {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState {
            hard_state: self.hard_state.clone(),
            conf_state: self.conf_state.clone(),
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        assert!(
            high <= self.last() + 1,
            "requested entries up to index {high}, but the Raft log ends at {}",
            self.last()
        );
        if low < self.first {
            return Err(Error::Store(StorageError::Compacted));
        }
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        if low >= self.window_first {
            return Ok(self.window_range(low, high, bytes_max));
        }
        if let Some(entries) = self.fetched_range(low, high, bytes_max) {
            return Ok(entries);
        }
        assert!(
            context.can_async(),
            "entries stay in memory until they are applied"
        );
        if !self.is_fetching.replace(true) {
            let last = high.min(self.window_first) - 1;
            self.read_requests.borrow_mut().push(ReadRequest {
                context,
                first: low,
                last,
                bytes_max,
            });
        }
        Err(Error::Store(StorageError::LogTemporarilyUnavailable))
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index + 1 == self.first {
            return Ok(self.base_term);
        }
        if index < self.first {
            return Err(Error::Store(StorageError::Compacted));
        }
        if index > self.last() {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let run = self.terms.partition_point(|&(first, _)| first <= index);
        Ok(self.terms[run - 1].1)
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.first)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, _request_index: u64, to: u64) -> Result<Snapshot> {
        // The checkpoint can be sent as a snapshot only if both conditions hold:
        //
        // - This log still has every entry after the checkpoint's index.
        // - The checkpoint's membership includes the follower `to`. A follower rejects a snapshot
        //   if it is not listed in the snapshot's membership.
        let is_usable = |checkpoint: &&Snapshot| {
            let metadata = checkpoint.get_metadata();
            let members = metadata.get_conf_state();
            metadata.index + 1 >= self.first
                && (members.voters.contains(&to) || members.learners.contains(&to))
        };
        failpoint!(return hook consensus::with_live_members(&self.checkpoint, &self.conf_state));
        if let Some(checkpoint) = self.checkpoint.as_ref().filter(is_usable) {
            return Ok(checkpoint.clone());
        }
        self.snapshot_wanted.borrow_mut().insert(to);
        Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::types::{Index, Term};

    fn entry(index: u64, term: u64) -> Entry {
        Entry {
            index,
            term,
            data: vec![b'x'; 36].into(),
            ..Entry::default()
        }
    }

    fn log(range: std::ops::RangeInclusive<u64>) -> Log {
        let mut log = Log::new(LogContents::default(), ConfState::default());
        log.append(range.map(|index| entry(index, 1 + index / 10)).collect());
        log
    }

    /// Returns a log with a snapshot at index 10 in term 2. `older` describes the entries at or
    /// below index 10 that the WAL still holds. Each (first index, term) pair starts a run of
    /// entries with that term.
    fn log_after_snapshot(older: &[(u64, u64)]) -> Log {
        let start = LogContents {
            snapshot_index: Index(10),
            snapshot_term: Term(2),
            older: older.iter().map(|it| (Index(it.0), Term(it.1))).collect(),
            ..LogContents::default()
        };
        Log::new(start, ConfState::default())
    }

    fn read(log: &Log, low: u64, high: u64) -> Result<Vec<u64>> {
        log.entries(low, high, None, GetEntriesContext::empty(true))
            .map(|entries| entries.iter().map(|entry| entry.index).collect())
    }

    #[test]
    fn terms_stay_available_after_eviction() {
        let mut log = log(1..=35);
        log.shrink(30, 0);
        assert_eq!(log.window_first, 31);
        for index in 1..=35 {
            assert_eq!(log.term(index).unwrap(), 1 + index / 10);
        }
        assert_eq!(log.term(0).unwrap(), 0);
        assert!(log.term(36).is_err());
    }

    #[test]
    fn entries_before_the_snapshot_can_be_read_back_if_the_disk_has_them() {
        let mut log = log_after_snapshot(&[(5, 1), (8, 2)]);
        log.append(vec![entry(11, 3)]);
        assert_eq!((log.first_index(), log.last_index()), (Ok(6), Ok(11)));
        let terms: Vec<_> = (5..=11).map(|index| log.term(index).unwrap()).collect();
        assert_eq!(terms, [1, 1, 1, 2, 2, 2, 3]);
        assert!(log.term(4).is_err());
    }

    #[test]
    fn first_entry_is_never_served_from_the_wal() {
        for older in [vec![(1, 1)], vec![(1, 1), (8, 2)]] {
            let log = log_after_snapshot(&older);
            assert_eq!(log.first_index().unwrap(), 2);
            assert!(log.term(0).is_err());
        }
    }

    #[test]
    fn evicted_entries_are_requested_once_and_served_after_the_read() {
        let mut log = log(1..=20);
        log.shrink(15, 0);
        assert!(read(&log, 5, 21).is_err());
        assert!(read(&log, 5, 21).is_err());
        let wanted = log.take_read_requests();
        assert_eq!(wanted.len(), 1);
        assert_eq!((wanted[0].first, wanted[0].last), (5, 15));
        log.on_fetched((5..=15).map(|index| entry(index, 1)).collect());
        assert_eq!(read(&log, 5, 21).unwrap(), (5..=15).collect::<Vec<_>>());
        assert_eq!(read(&log, 16, 21).unwrap(), (16..=20).collect::<Vec<_>>());
    }

    #[test]
    fn idle_log_keeps_one_entry_in_memory() {
        let mut log = log(1..=35);
        (1..IDLE_TICKS).for_each(|_| log.tick(30));
        assert_eq!(log.window.len(), 35);
        log.append(vec![entry(36, 4)]);
        (1..IDLE_TICKS).for_each(|_| log.tick(36));
        assert_eq!(log.window.len(), 36, "the append reset the idle timer");
        log.tick(36);
        assert_eq!((log.window.len(), log.window.capacity()), (1, 1));
        log.append(vec![entry(37, 4)]);
        assert_eq!(read(&log, 36, 38).unwrap(), [36, 37]);
    }

    #[test]
    fn entries_missing_from_the_wal_count_as_compacted() {
        let mut log = log(1..=35);
        log.shrink(25, 0);
        log.compact_before(u64::MAX);
        assert_eq!(log.first_index().unwrap(), 26);
        assert_eq!(log.term(25).unwrap(), 3);
        assert_eq!(log.term(30).unwrap(), 4);
        assert!(log.term(24).is_err());
        let read = log.entries(10, 36, None, GetEntriesContext::empty(true));
        assert_eq!(read.unwrap_err(), Error::Store(StorageError::Compacted));
    }

    #[test]
    fn purge_keeps_entries_that_the_wal_still_has() {
        let mut log = log(1..=35);
        log.shrink(25, 0);
        log.compact_before(12);
        assert_eq!(log.first_index().unwrap(), 12);
    }

    #[test]
    fn an_append_replaces_the_tail_and_its_terms() {
        let mut log = log(1..=25);
        log.append(vec![entry(15, 7), entry(16, 8)]);
        assert_eq!(log.last(), 16);
        assert_eq!(log.term(14).unwrap(), 2);
        assert_eq!(log.term(15).unwrap(), 7);
        assert_eq!(log.term(16).unwrap(), 8);
    }
}
