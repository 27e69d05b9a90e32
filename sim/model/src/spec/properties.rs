//! The invariants that every state must satisfy, and the situations that a search must reach.

use stateright::Expectation::{Always, Sometimes};

use super::member::Put;
use super::{Command, Log, Member, NEW_ID, QUORUM, Spec, State, Term};

pub(crate) type Property = stateright::Property<Spec>;

/// The past events that the properties refer to. No rule depends on them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    /// The first entry that any member applied at each index.
    pub(super) applied: Log,
    /// The number of elections won in each term.
    pub(super) elections_won: [u8; 8],
    /// For each write, the term in which it was acknowledged.
    pub(crate) acknowledged: [Option<Term>; 2],
    /// For each write, whether it was acknowledged before the read started.
    pub(super) read_must_see: [bool; 2],
    pub(crate) read_saw: Option<[bool; 2]>,
}

pub(crate) const INVARIANTS: [Property; 7] = [
    NO_LOST_WRITE,
    DURABLE,
    AT_MOST_ONCE,
    AGREEMENT,
    ONE_LEADER,
    FRESH_READ,
    RESTARTABLE,
];

pub(crate) const NO_LOST_WRITE: Property = always("Lost write", |_, state| {
    acknowledged(state).all(|(put, term)| {
        let mut later = state.leaders().filter(|it| it.raft.term >= term);
        later.all(|it| it.raft.log.contains(put))
    })
});

const DURABLE: Property = always("Commit without quorum", |_, state| {
    let has_all = |it: &&Member| it.wal.log.starts_with(state.history.applied);
    state.members.iter().filter(has_all).count() + usize::from(state.used.lost_disks) >= QUORUM
});

pub(crate) const AT_MOST_ONCE: Property = always("Duplicate write", |_, state| {
    (0..state.used.writes).all(|put| state.history.applied.count(Command::Put(put)) <= 1)
});

pub(crate) const AGREEMENT: Property = always("Divergence", |_, state| {
    !any(state, |it| !state.history.applied.starts_with(it.applied))
});

pub(crate) const ONE_LEADER: Property = always("Split brain", |_, state| {
    state.history.elections_won.iter().all(|count| *count <= 1)
});

pub(crate) const FRESH_READ: Property = always("Stale read", |_, State { history, .. }| {
    let is_fresh = |saw: [bool; 2]| (0..2).all(|put| saw[put] || !history.read_must_see[put]);
    history.read_saw.is_none_or(is_fresh)
});

/// Recovery rejects other files (`core/src/machine/replica/pairing.rs`,
/// `core/src/machine/node/recover.rs`).
pub(crate) const RESTARTABLE: Property = always("Failed restart", |_, state| {
    state.members.iter().all(
        |Member {
             wal, checkpoint, ..
         }| {
            checkpoint.last_term() <= wal.term.max(wal.log.last_term())
                && wal.commit <= wal.log.len()
        },
    )
});

pub(crate) const EARLY_APPLY: Property = sometimes("an early apply", |_, state| {
    any(state, |it| !it.wal.log.starts_with(it.applied))
});

pub(crate) const RETRY: Property = sometimes("a retry", |_, state| {
    // The first attempt is still in the log of the deposed leader.
    state.members[0].raft.log.entry(1) == (1, Command::Put(0))
        && any(state, |it| it.puts.contains(&(0, Put::Fenced(2))))
});

pub(crate) const SNAPSHOT: Property = sometimes("a snapshot", |_, state| {
    let copies = state.members.iter().filter(|it| it.checkpoint.len() > 0);
    copies.count() > usize::from(state.used.checkpoints)
});

pub(crate) const READ: Property = sometimes("a read after a write", |_, state| {
    state.history.read_must_see[0] && state.history.read_saw.is_some()
});

pub(crate) const REJOIN: Property = sometimes("a complete rejoin", |_, state| {
    state.members[usize::from(NEW_ID)].applied.has_voter(NEW_ID)
});

fn acknowledged(state: &State) -> impl Iterator<Item = (Command, Term)> {
    let puts = (0..).map(Command::Put).zip(state.history.acknowledged);
    puts.filter_map(|(put, term)| Some((put, term?)))
}

fn any(state: &State, test: impl Fn(&Member) -> bool) -> bool {
    state.members.iter().any(test)
}

/// An invariant is named after the anomaly that violates it.
const fn always(name: &'static str, condition: fn(&Spec, &State) -> bool) -> Property {
    Property {
        expectation: Always,
        name,
        condition,
    }
}

const fn sometimes(name: &'static str, condition: fn(&Spec, &State) -> bool) -> Property {
    Property {
        expectation: Sometimes,
        name,
        condition,
    }
}
