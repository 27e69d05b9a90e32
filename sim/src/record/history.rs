//! What something was when: the histories of members, keys, leases and watchers, from which any moment can be read again.
//!
//! Only changes are kept, so a look at any moment is a search in a sorted list, forwards as well as backwards.

use std::collections::BTreeMap;

use quorate_core::types::MemberId;
use quorate_proto::mvccpb::KeyValue;

use super::EventIndex;

/// The values that something had, by when it got them; `None` while it was not there.
#[derive(Clone, Debug)]
pub struct History<T>(Vec<(EventIndex, Option<T>)>);

/// The histories of things that are named by a key.
#[derive(Clone, Debug)]
pub struct Table<K, T>(BTreeMap<K, History<T>>);

/// Everything that has a history.
#[derive(Clone, Debug, Default)]
pub struct Histories {
    /// The cluster as a whole: what the committed log has come to. Of its state only some numbers mean anything.
    pub cluster: Table<(), MemberState>,
    /// Members; nothing while their process is not there.
    pub members: Table<MemberId, MemberState>,
    /// Keys, as each member has them.
    pub keys: Table<(MemberId, Vec<u8>), KeyValue>,
    /// Leases, as each member knows them.
    pub leases: Table<(MemberId, i64), Lease>,
    /// Watchers.
    pub watchers: Table<usize, WatcherState>,
}

/// What a member says of itself, and what its disk holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberState {
    /// The current term.
    pub term: u64,
    /// The member that it has voted for in the term on its disk.
    pub vote: Option<MemberId>,
    /// Whether it leads.
    pub leads: bool,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// The member that it takes for the leader.
    pub leader: Option<MemberId>,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// The last entry of its log.
    pub last: u64,
    /// The last entry of its log that is on its disk.
    pub durable: u64,
    /// The applied index of its last checkpoint.
    pub image: u64,
    /// Checkpoints that were written on its machine.
    pub checkpoints: u64,
    /// Snapshots that were installed there.
    pub snapshots: u64,
    /// The revision of its store.
    pub revision: i64,
    /// The compact revision.
    pub compacted: i64,
    /// How many vote by what it has applied.
    pub voters: u64,
}

/// A lease as a member knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Its TTL in seconds.
    pub ttl: i64,
    /// What was left of it when that was last written to the log; 0 if it never was.
    pub remaining_ttl: i64,
}

/// A watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatcherState {
    /// Where it is connected.
    pub member: MemberId,
    /// What it follows, and the revision that it waits for.
    pub follows: Vec<String>,
}

impl<T> Default for History<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K, T> Default for Table<K, T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: PartialEq> History<T> {
    /// What it was at a moment.
    pub fn at(&self, event_index: EventIndex) -> Option<&T> {
        let after = self.0.partition_point(|(since, _)| *since <= event_index);
        self.0[..after].last().and_then(|(_, value)| value.as_ref())
    }

    /// Every value with the moment at which it came.
    pub fn changes(&self) -> impl DoubleEndedIterator<Item = (EventIndex, Option<&T>)> {
        self.0.iter().map(|(since, value)| (*since, value.as_ref()))
    }

    fn set(&mut self, event_index: EventIndex, value: Option<T>) {
        match self.0.last_mut() {
            None if value.is_none() => {}
            Some((_, last)) if *last == value => {}
            // Only what it was after an event counts.
            Some((since, last)) if *since == event_index => *last = value,
            _ => self.0.push((event_index, value)),
        }
    }
}

impl<K: Clone + Ord, T: PartialEq> Table<K, T> {
    /// The history of one of them.
    pub fn get(&self, key: &K) -> Option<&History<T>> {
        self.0.get(key)
    }

    /// All that ever were, in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &History<T>)> {
        self.0.iter()
    }

    /// What one of them was at a moment.
    pub fn at(&self, key: &K, event_index: EventIndex) -> Option<&T> {
        self.get(key)?.at(event_index)
    }

    /// One of them is this from now on.
    pub fn set(&mut self, event_index: EventIndex, key: K, value: Option<T>) {
        self.0.entry(key).or_default().set(event_index, value);
    }

    /// Those that lie in a range of keys are these from now on, and no others. Both are in order.
    pub(crate) fn replace_range(
        &mut self,
        event_index: EventIndex,
        range: std::ops::RangeInclusive<K>,
        values: impl IntoIterator<Item = (K, T)>,
    ) {
        let mut values: BTreeMap<K, T> = values.into_iter().collect();
        for (key, history) in self.0.range_mut(range) {
            history.set(event_index, values.remove(key));
        }
        for (key, value) in values {
            self.set(event_index, key, Some(value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_returns_the_value_at_any_event() {
        let mut table = Table::default();
        for (event_index, value) in [
            (3, Some("a")),
            (5, Some("a")),
            (7, None),
            (9, Some("b")),
            (9, Some("c")),
        ] {
            table.set(event_index, 1, value);
        }
        let at = |event_index| table.at(&1, event_index).copied();
        assert_eq!(
            [at(2), at(3), at(6), at(7), at(8), at(9)],
            [None, Some("a"), Some("a"), None, None, Some("c")]
        );
        assert_eq!(table.get(&1).unwrap().changes().count(), 3);
    }

    #[test]
    fn replace_range_removes_omitted_keys() {
        let mut table = Table::default();
        table.replace_range(1, (1, 0)..=(1, 9), [((1, 2), "x"), ((1, 3), "y")]);
        table.set(1, (2, 2), Some("other"));
        table.replace_range(4, (1, 0)..=(1, 9), [((1, 3), "z")]);
        assert_eq!(table.at(&(1, 2), 3), Some(&"x"));
        assert_eq!(table.at(&(1, 2), 4), None);
        assert_eq!(table.at(&(1, 3), 4), Some(&"z"));
        assert_eq!(table.at(&(2, 2), 4), Some(&"other"));
    }
}
