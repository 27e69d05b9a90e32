//! The history of the state of members, keys, leases and watchers. The state can be queried as of
//! any recorded event.
//!
//! Only changes are stored, and every lookup is a binary search over them. A lookup therefore costs
//! the same whether the simulator's debugger steps forward or backward.

use std::collections::BTreeMap;

use quorate_core::primitives::types::MemberId;
use quorate_proto::mvccpb::KeyValue;

use super::EventIndex;

/// The successive values of one item, such as a key or a lease, each with the event that set it.
/// `None` means that the item did not exist.
#[derive(Clone, Debug)]
pub struct History<T>(Vec<(EventIndex, Option<T>)>);

/// A map that holds one [`History`] per key.
#[derive(Clone, Debug)]
pub struct Table<K, T>(BTreeMap<K, History<T>>);

/// The state of the cluster, its members, keys, leases and watchers at every event of a run.
#[derive(Clone, Debug, Default)]
pub struct Histories {
    /// Cluster-wide state according to the committed Raft log. Only `committed`, `revision`,
    /// `compacted` and `voters` are set.
    pub cluster: Table<(), MemberState>,
    /// Each member's state. The value is `None` while the member is down.
    pub members: Table<MemberId, MemberState>,
    /// Each member's key-value pairs, by (member, key).
    pub keys: Table<(MemberId, Vec<u8>), KeyValue>,
    /// Each member's leases, by (member, lease ID).
    pub leases: Table<(MemberId, i64), Lease>,
    /// The connection and watches of each watch client, by the client's number.
    pub watchers: Table<usize, WatcherState>,
}

/// A member's Raft, disk and store state at one point in a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberState {
    /// The current term.
    pub term: u64,
    /// The vote in the member's persisted hard state.
    pub vote: Option<MemberId>,
    /// Whether the member is leader.
    pub leads: bool,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// The leader that this member knows of, if any.
    pub leader: Option<MemberId>,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// Index of the last entry in the member's Raft log.
    pub last: u64,
    /// Index of the last entry that is durable in the member's WAL.
    pub durable: u64,
    /// Applied index of the member's latest checkpoint.
    pub checkpoint: u64,
    /// Number of checkpoints written on the member's machine.
    pub checkpoints: u64,
    /// Number of snapshots installed on the member's machine.
    pub snapshots: u64,
    /// Current revision of the member's store.
    pub revision: i64,
    /// The compact revision.
    pub compacted: i64,
    /// Number of voters in the configuration that the member has applied.
    pub voters: u64,
}

/// The state of a lease on one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The granted TTL, in seconds.
    pub ttl: i64,
    /// Remaining TTL in seconds at the last lease checkpoint, or 0 if there has been none.
    pub remaining_ttl: i64,
}

/// The state of a watch client while it is connected to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatcherState {
    /// The member that the watcher is connected to.
    pub member: MemberId,
    /// One description per watch, giving its key range and the next revision that it expects.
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
    /// Returns the value that the tracked item, such as a key or a lease, had just after the given
    /// event. Returns `None` if the item did not exist then.
    pub fn at(&self, event_index: EventIndex) -> Option<&T> {
        let after = self.0.partition_point(|(since, _)| *since <= event_index);
        self.0[..after].last().and_then(|(_, value)| value.as_ref())
    }

    /// Returns every change in chronological order, as (event, new value).
    pub fn changes(&self) -> impl DoubleEndedIterator<Item = (EventIndex, Option<&T>)> {
        self.0.iter().map(|(since, value)| (*since, value.as_ref()))
    }

    fn set(&mut self, event_index: EventIndex, value: Option<T>) {
        match self.0.last_mut() {
            None if value.is_none() => {}
            Some((_, last)) if *last == value => {}
            // If one event makes several changes, keep only the last.
            Some((since, last)) if *since == event_index => *last = value,
            _ => self.0.push((event_index, value)),
        }
    }
}

impl<K: Clone + Ord, T: PartialEq> Table<K, T> {
    /// Returns the history of `key`.
    pub fn get(&self, key: &K) -> Option<&History<T>> {
        self.0.get(key)
    }

    /// Returns the history of every key that was ever recorded, in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &History<T>)> {
        self.0.iter()
    }

    /// Returns the value of `key` as of the given event.
    pub fn at(&self, key: &K, event_index: EventIndex) -> Option<&T> {
        self.get(key)?.at(event_index)
    }

    /// Sets the value of `key` from the given event onward. `None` marks the key as absent.
    pub fn set(&mut self, event_index: EventIndex, key: K, value: Option<T>) {
        self.0.entry(key).or_default().set(event_index, value);
    }

    /// Replaces the contents of `range` with `values` from the given event onward. Keys in the
    /// range that `values` omits become absent.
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
