//! Computes a [`Position`] in the member's own log, by reading back to the last non-empty entry.

use quorate_proto::raftpb::Entry;

use super::Action;
use crate::head::{Position, fingerprint};

/// Each election adds one empty entry. After this many in a row, the fingerprint is unknown.
const EMPTY_ENTRIES_MAX: u64 = 4096;

#[derive(Debug)]
pub(super) struct Seek {
    position: Position,
    at: u64,
}

impl Seek {
    pub(super) fn new(index: u64) -> Self {
        let position = Position {
            index,
            ..Position::default()
        };
        Self {
            position,
            at: index,
        }
    }

    pub(super) fn action(&self) -> Action {
        Action::CopyLog {
            first: self.at,
            last: self.at,
            bytes_max: u64::MAX,
        }
    }

    /// Takes the result of [`Seek::action`], and returns the position once it is known.
    pub(super) fn complete(&mut self, entries: &[Entry]) -> Option<Position> {
        let Some(entry) = entries.first().filter(|entry| entry.index == self.at) else {
            return Some(self.position);
        };
        if entry.index == self.position.index {
            self.position.term = entry.term;
        }
        self.position.fingerprint = fingerprint(entry).unwrap_or(0);
        self.at = self.at.saturating_sub(1);
        let gives_up = self.at == 0 || self.position.index - self.at > EMPTY_ENTRIES_MAX;
        (self.position.fingerprint != 0 || gives_up).then_some(self.position)
    }
}
