//! Shadow copies of each member's Raft log, which the checkers build from the member's WAL writes.
//!
//! There are two copies per member. The in-memory copy includes a write as soon as the Raft state
//! machine emits the write. The durable copy includes the write once it has been synced to disk.
//!
//! Both copies always start at index 1. When a write installs a snapshot, a copy's entries are
//! replaced with all the committed entries that the snapshot covers.

use std::collections::{BTreeMap, VecDeque};

use quorate_core::primitives::types::WriteNumber;
use quorate_core::protocol::interface::Write;
use quorate_proto::raftpb::{Entry, HardState};

/// A complete Raft log, starting at index 1.
#[derive(Clone, Debug, Default)]
pub struct ShadowLog(Vec<Entry>);

/// The checkers' copy of one member's Raft log and hard state.
#[derive(Clone, Debug, Default)]
pub struct Shadow {
    /// The log as the node holds it in memory, including unsynced entries.
    pub memory: ShadowLog,
    /// The log as it is synced to disk.
    pub durable: ShadowLog,
    /// The term, vote and commit index that are synced to disk.
    pub hard_state: HardState,
    /// For each term, the highest log index that was durable while the member was in that term.
    ///
    /// The checker needs this history to verify that a follower acknowledges only durable entries.
    /// The follower's current log is not enough. For example, a follower can append entries,
    /// truncate them in a later term, and make both writes durable with one fsync. It is still
    /// allowed to acknowledge the append after that fsync, because the leader cannot tell this from
    /// an acknowledgment that the network delayed.
    max_index_by_term: BTreeMap<u64, u64>,
    /// The durable WAL writes that both raised the member's term and wrote entries. Such a write
    /// might have overwritten entries from earlier terms.
    truncations: Vec<Truncation>,
    /// The WAL writes that are not yet durable. If a write installs a snapshot, the second element
    /// holds the Raft entries that the snapshot covers.
    pending: VecDeque<(Write, Option<Vec<Entry>>)>,
    /// The sequence number of the last WAL write that the member emitted, whether or not it is
    /// durable.
    pub write_last: WriteNumber,
}

/// A WAL write that raised the member's term and overwrote its log from `first_index` onward.
///
/// During the terms `old_term..new_term`, the member might have accepted other entries at those
/// indexes. The disk would show no trace of those entries if a newer leader replaced them before
/// they were written.
#[derive(Clone, Copy, Debug)]
struct Truncation {
    /// The term that was stored on disk before the WAL write.
    old_term: u64,
    /// The durable term after the write.
    new_term: u64,
    /// The index of the write's first entry.
    first_index: u64,
}

impl ShadowLog {
    /// Returns the last index, or 0 if the log is empty.
    pub fn last(&self) -> u64 {
        self.0.len() as u64
    }

    /// Returns the entry at `index`.
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        self.0.get(usize::try_from(index.checked_sub(1)?).ok()?)
    }

    /// Returns the term of the entry at `index`. Index 0 has term 0.
    pub fn term(&self, index: u64) -> Option<u64> {
        if index == 0 {
            return Some(0);
        }
        self.entry(index).map(|entry| entry.term)
    }

    /// Appends `entries`, replacing all existing entries from the first new entry's index onward.
    /// Returns `false` if the log would have a gap.
    pub fn append(&mut self, entries: &[Entry]) -> bool {
        let Some(first) = entries.first() else {
            return true;
        };
        if first.index == 0 || first.index > self.last() + 1 {
            return false;
        }
        self.0.truncate(first.index as usize - 1);
        for entry in entries {
            if entry.index != self.last() + 1 {
                return false;
            }
            self.0.push(entry.clone());
        }
        true
    }

    /// Replaces the whole log with `entries`, which must start at index 1.
    pub fn replace(&mut self, entries: Vec<Entry>) {
        self.0 = entries;
    }

    /// Returns a copy of the entries up to and including index `last`.
    pub(crate) fn up_to(&self, last: u64) -> Vec<Entry> {
        self.0[..last as usize].to_vec()
    }
}

impl Shadow {
    /// Records a WAL write that the member has emitted but not yet synced. If the write installs a
    /// snapshot, `restored` holds the entries that the snapshot covers. Returns `false` if the
    /// write leaves a gap in the log.
    pub fn emit(&mut self, write: &Write, restored: Option<Vec<Entry>>) -> bool {
        self.write_last = write.number;
        if let Some(entries) = &restored {
            self.memory.replace(entries.clone());
        }
        self.pending.push_back((write.clone(), restored));
        self.memory.append(&write.entries)
    }

    /// Returns whether the node has requested a write of its hard state (term and vote) that is not
    /// yet durable.
    pub(crate) fn has_pending_hard_state(&self) -> bool {
        self.pending.iter().any(|(it, _)| it.hard_state.is_some())
    }

    /// Returns the entries of unsynced writes, starting at the first that conflicts with a synced
    /// entry. Terms do not show which entry replaces which: a new leader's log can hold entries of
    /// an older term than the follower's uncommitted ones (figure 8 of the Raft paper).
    pub(crate) fn pending_overwrites(&self) -> impl Iterator<Item = &Entry> {
        let entries = self.pending.iter().flat_map(|(write, _)| &write.entries);
        entries.skip_while(|it| {
            self.durable
                .term(it.index)
                .is_none_or(|term| term == it.term)
        })
    }

    /// Marks all writes up to and including `number` as durable.
    pub fn written(&mut self, number: WriteNumber) {
        while let Some((write, restored)) = self.pending.pop_front_if(|it| it.0.number <= number) {
            if let Some(entries) = restored {
                self.durable.replace(entries);
            }
            self.durable.append(&write.entries);
            let old_term = self.hard_state.term;
            if let Some(hard_state) = write.hard_state {
                self.hard_state = hard_state;
            }
            let new_term = self.hard_state.term;
            if let Some(first) = write.entries.first().filter(|_| new_term > old_term) {
                self.truncations.push(Truncation {
                    old_term,
                    new_term,
                    first_index: first.index,
                });
            }
            let reached = self.max_index_by_term.entry(new_term).or_default();
            *reached = self.durable.last().max(*reached);
        }
    }

    /// Returns whether the member is allowed to acknowledge an append from `term` that ends at
    /// `index`. The acknowledgment is allowed in two cases:
    ///
    /// - The member's log is durable up to `index`, or was durable up to `index` during `term`.
    /// - The leader of a later term has overwritten the appended entries.
    pub(crate) fn has_reached(&self, term: u64, index: u64) -> bool {
        if term == self.hard_state.term {
            return self.durable.last() >= index;
        }
        let is_past = term < self.hard_state.term;
        let reached = self.max_index_by_term.get(&term).copied().unwrap_or(0);
        // A newer leader can truncate entries before they reach this member's disk. The member
        // might still have an acknowledgment of those entries waiting to be sent. Allow such an
        // acknowledgment only if a single WAL write did both of the following:
        //
        // - The write raised the member's term above `term`.
        // - The write overwrote the log at or before `index`.
        let was_truncated =
            |it: &Truncation| (it.old_term..it.new_term).contains(&term) && it.first_index <= index;
        is_past
            && (reached.max(self.durable.last()) >= index
                || self.truncations.iter().any(was_truncated))
    }

    /// Resets the in-memory log and the durable log to the entries that the member recovered after
    /// a restart. `restored` holds the entries that the member's checkpoint covers, and `entries`
    /// holds the rest of the log.
    pub fn restart(&mut self, restored: Vec<Entry>, entries: &[Entry], hard_state: HardState) {
        self.durable.replace(restored);
        self.durable.append(entries);
        self.memory = self.durable.clone();
        self.hard_state = hard_state;
        self.max_index_by_term.clear();
        self.truncations.clear();
        self.pending.clear();
        self.write_last = WriteNumber(0);
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::engine::check::fixtures::*;

    /// Returns a [`Shadow`] that has recorded one unsynced WAL write for each element of `writes`.
    /// An element holds the member's term and the `(index, term)` of each entry.
    fn emitted(writes: &[(u64, &[(u64, u64)])]) -> Shadow {
        let mut shadow = Shadow::default();
        for (number, (term, entries)) in (1..).zip(writes) {
            let write = wal_write(number, entries, Some(hard_state(*term, 0)));
            assert!(shadow.emit(&write, None));
        }
        shadow
    }

    #[test]
    fn durable_log_follows_memory_log_one_write_at_a_time() {
        let write = |number, entries: &[(u64, u64)]| wal_write(number, entries, None);
        let mut shadow = Shadow::default();
        assert!(shadow.emit(&write(1, &[(1, 1), (2, 1)]), None));
        assert!(shadow.emit(&write(2, &[(2, 2)]), None));
        assert_eq!((shadow.memory.term(2), shadow.durable.last()), (Some(2), 0));
        shadow.written(WriteNumber(1));
        assert_eq!(shadow.durable.term(2), Some(1));
        shadow.written(WriteNumber(2));
        assert_eq!(shadow.durable.term(2), Some(2));
        let restored = entries(&[(1, 3)]);
        assert!(shadow.emit(&write(3, &[(2, 3)]), Some(restored)));
        shadow.written(WriteNumber(3));
        assert_eq!([1, 2].map(|it| shadow.durable.term(it)), [Some(3); 2]);
        assert!(!shadow.emit(&write(4, &[(5, 3)]), None), "a gap");
    }

    /// Returns a [`Shadow`], the checker's copy of a member's log, after two WAL writes that were
    /// synced by one fsync. The first write, in term 1, holds entries 1 to 3. The second write, in
    /// term 2, holds the entries in `second`, given as `(index, term)`.
    fn in_one_sync(second: &[(u64, u64)]) -> Shadow {
        let mut shadow = emitted(&[(1, &[(1, 1), (2, 1), (3, 1)]), (2, second)]);
        assert!(!shadow.has_reached(1, 3), "not synced yet");
        shadow.written(WriteNumber(2));
        shadow
    }

    #[test]
    fn entries_written_and_truncated_in_one_sync_count_as_durable() {
        let shadow = in_one_sync(&[(2, 2)]);
        assert!(shadow.has_reached(1, 3));
        assert!(shadow.has_reached(2, 2) && !shadow.has_reached(2, 3));
        assert!(!shadow.has_reached(3, 1), "term 3 is not durable");
    }

    #[test]
    fn entries_truncated_before_being_written_may_be_acknowledged() {
        // In this first case, a member receives entries 2 to 4 in term 1. The leader of term 3
        // truncates them before the member writes them to its WAL. The member may still acknowledge
        // those entries in a term before 3.
        let mut shadow = emitted(&[(1, &[(1, 1)]), (3, &[(2, 3)])]);
        shadow.written(WriteNumber(2));
        assert!(shadow.has_reached(1, 4) && shadow.has_reached(2, 3));
        assert!(!shadow.has_reached(3, 3), "not durable in the current term");
        // Now split the last WAL write in two: one write raises the term, and the next appends
        // entry 2. Neither write shows that entries of term 1 were truncated. So the checker must
        // not allow the member to acknowledge entry 4 in term 1.
        let mut shadow = emitted(&[(1, &[(1, 1)]), (3, &[]), (3, &[(2, 3)])]);
        shadow.written(WriteNumber(3));
        assert!(!shadow.has_reached(1, 4), "entry 4 was never written");
    }

    #[test]
    fn untruncated_entries_must_be_durable() {
        let shadow = in_one_sync(&[]);
        assert!(shadow.has_reached(1, 3) && !shadow.has_reached(1, 4));
    }
}
