//! Computes the [`Position`] (index, term and hash) for an index in the local Raft log. The hash is
//! that of the last non-empty entry at or before the index, so this module scans backward from the
//! index until it finds a non-empty entry.

use quorate_proto::raftpb::Entry;

use super::Action;
use crate::head::{Position, fingerprint};

/// Limits the search for a non-empty Raft entry, whose hash identifies a position in the Raft log.
/// After this many consecutive empty entries, the search stops and the hash
/// ([`Position::fingerprint`]) stays unknown. Each leader election appends one empty entry.
const EMPTY_ENTRIES_MAX: u64 = 4096;

#[derive(Debug)]
pub(super) struct PositionLookup {
    position: Position,
    next_index: u64,
}

impl PositionLookup {
    pub(super) fn new(index: u64) -> Self {
        let position = Position {
            index,
            ..Position::default()
        };
        Self {
            position,
            next_index: index,
        }
    }

    pub(super) fn action(&self) -> Action {
        Action::CopyLog {
            first: self.next_index,
            last: self.next_index,
            bytes_max: u64::MAX,
        }
    }

    /// Advances the lookup with the WAL entries that [`PositionLookup::action`] requested. Returns
    /// the Raft log position when the lookup is finished, or `None` if the caller must read another
    /// entry.
    pub(super) fn complete(&mut self, entries: &[Entry]) -> Option<Position> {
        let Some(entry) = entries
            .first()
            .filter(|entry| entry.index == self.next_index)
        else {
            return Some(self.position);
        };
        if entry.index == self.position.index {
            self.position.term = entry.term;
        }
        self.position.fingerprint = fingerprint(entry).unwrap_or(0);
        self.next_index = self.next_index.saturating_sub(1);
        let gives_up =
            self.next_index == 0 || self.position.index - self.next_index > EMPTY_ENTRIES_MAX;
        (self.position.fingerprint != 0 || gives_up).then_some(self.position)
    }
}
