//! The Raft log, and the membership that follows from it.

use std::fmt;

use super::{Id, Index, NEW_ID, Term};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// The first entry of a leader's term.
    Noop,
    /// The client write with this number.
    Put(u8),
    /// The three conf changes of a rejoin. The last two concern [`NEW_ID`].
    Remove(Id),
    AddLearner,
    Promote,
}

impl Command {
    const ALL: [Self; 8] = {
        use Command::{AddLearner, Noop, Promote, Put, Remove};
        [
            Noop,
            Put(0),
            Put(1),
            Remove(0),
            Remove(1),
            Remove(2),
            AddLearner,
            Promote,
        ]
    };

    pub(crate) fn is_conf_change(self) -> bool {
        !matches!(self, Self::Noop | Self::Put(_))
    }
}

/// Up to eight entries, from index 1. Each takes one byte, because a search spends most of its time
/// copying and hashing states.
///
/// A log also stands for the store that results from applying it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Log(u64);

impl Log {
    pub(crate) fn len(self) -> Index {
        8 - (self.0.leading_zeros() / 8) as Index
    }

    pub(crate) fn push(&mut self, term: Term, command: Command) {
        assert!(self.len() < 8, "the bounds allow too many entries");
        let code = Command::ALL.iter().position(|it| *it == command);
        let code = code.expect("the bounds allow at most two writes") as u64;
        self.0 |= (u64::from(term) << 3 | code) << (8 * self.len());
    }

    /// Index 0 stands for the entries before the initial state, which end in term 1.
    pub(crate) fn entry(self, index: Index) -> (Term, Command) {
        if index == 0 {
            return (1, Command::Noop);
        }
        let byte = (self.0 >> (8 * (index - 1))) as u8;
        (byte >> 3, Command::ALL[usize::from(byte & 7)])
    }

    pub(crate) fn prefix(self, len: Index) -> Self {
        Self(self.0 & !u64::MAX.unbounded_shl(8 * u32::from(len)))
    }

    pub(crate) fn starts_with(self, other: Self) -> bool {
        self.prefix(other.len()) == other
    }

    pub(crate) fn last_term(self) -> Term {
        self.entry(self.len()).0
    }

    pub(crate) fn commands_after(self, index: Index) -> impl Iterator<Item = Command> {
        (index..self.len()).map(move |before| self.entry(before + 1).1)
    }

    pub(crate) fn count(self, command: Command) -> usize {
        self.commands_after(0).filter(|it| *it == command).count()
    }

    pub(crate) fn contains(self, command: Command) -> bool {
        self.count(command) > 0
    }

    pub(crate) fn has_member(self, id: Id) -> bool {
        match id {
            NEW_ID => self.contains(Command::AddLearner),
            _ => !self.contains(Command::Remove(id)),
        }
    }

    pub(crate) fn has_voter(self, id: Id) -> bool {
        self.has_member(id) && (id != NEW_ID || self.contains(Command::Promote))
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = (1..=self.len()).map(|index| self.entry(index));
        f.debug_list().entries(entries).finish()
    }
}
