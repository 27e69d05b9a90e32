//! Tracks the state that a member's storage threads have reported as durable to its Raft node.

use std::collections::VecDeque;

use quorate_core::machine::node::LogContents;
use quorate_core::primitives::types::WriteNumber;
use quorate_core::protocol::interface::Write;

/// A lower bound on the state that a member must recover after a power loss.
#[derive(Clone, Debug, Default)]
pub(crate) struct Promises {
    durable: Position,
    /// The position after each write that has not been reported as durable.
    pending: VecDeque<(WriteNumber, Position)>,
    /// The index of the latest checkpoint.
    pub(crate) checkpoint: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Position {
    term: u64,
    vote: u64,
    last: u64,
}

impl Promises {
    pub(crate) fn is_empty(&self) -> bool {
        self.durable.last == 0
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.durable.last
    }

    pub(crate) fn on_write(&mut self, write: &Write) {
        let mut next = self.pending.back().map_or(self.durable, |it| it.1);
        let installed = write.snapshot.as_ref().filter(|_| write.install.is_some());
        let installed = installed.map(|it| it.index.0);
        // The write can truncate the log at any moment from now on.
        if let Some(kept) = installed.or(write.entries.first().map(|it| it.index - 1)) {
            let pending = self.pending.iter_mut().map(|it| &mut it.1);
            for position in pending.chain([&mut self.durable]) {
                position.last = position.last.min(kept);
            }
            next.last = write.entries.last().map_or(kept, |it| it.index);
        }
        if let Some(state) = write.hard_state {
            next.term = state.term;
            next.vote = state.vote;
        }
        self.pending.push_back((write.number, next));
    }

    /// Records that all writes up to `number` are durable. Returns which part of the state has
    /// changed, if any.
    pub(crate) fn on_written(&mut self, number: WriteNumber) -> Option<&'static str> {
        let before = self.durable;
        while let Some((_, position)) = self.pending.pop_front_if(|it| it.0 <= number) {
            self.durable = position;
        }
        if (before.term, before.vote) != (self.durable.term, self.durable.vote) {
            return Some("vote");
        }
        (before.last != self.durable.last).then_some("entries")
    }

    pub(crate) fn on_restart(&mut self) {
        self.pending.clear();
    }

    /// Describes the first promise that the recovered `log` breaks.
    pub(crate) fn check(&self, log: &LogContents) -> Result<(), String> {
        let (Position { term, vote, last }, found) = (self.durable, log.hard_state);
        if found.term < term || (found.term == term && vote != 0 && found.vote != vote) {
            return Err(format!(
                "the WAL has term {} and vote {:x}, but term {term} and vote {vote:x} were \
                 reported as durable",
                found.term, found.vote
            ));
        }
        let end = log
            .entries
            .last()
            .map_or(log.snapshot_index.0, |it| it.index);
        if end < last {
            return Err(format!(
                "the WAL ends at entry {end}, but entry {last} was reported as durable"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::raftpb::Entry;

    use super::*;

    fn entries(first: u64, last: u64) -> Vec<Entry> {
        (first..=last)
            .map(|index| Entry {
                index,
                ..Entry::default()
            })
            .collect()
    }

    #[test]
    fn reported_entries_must_survive_unless_they_are_being_replaced() {
        let write = |number, entries| Write {
            number: WriteNumber(number),
            entries,
            ..Write::default()
        };
        let log = |last| LogContents {
            entries: entries(1, last),
            ..LogContents::default()
        };
        let mut promises = Promises::default();
        promises.on_write(&write(1, entries(1, 5)));
        assert!(promises.check(&log(0)).is_ok());
        promises.on_written(WriteNumber(1));
        assert!(promises.check(&log(4)).is_err());
        promises.on_write(&write(2, entries(4, 4)));
        assert!(promises.check(&log(3)).is_ok() && promises.check(&log(2)).is_err());
    }
}
