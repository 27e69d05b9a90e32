//! An index from keys to watchers: a map for single keys, and an interval tree for ranges.
//!
//! Watchers with the same key or range share an entry. The interval tree is a treap ordered by
//! range. Each node stores the highest range end in its subtree, so a lookup costs O(log n + k) for
//! n ranges and k matches. Each node's treap priority is the hash of a counter, which makes the
//! tree deterministic.
//!
//! A simpler design would split the key space at every range boundary and map each piece to its
//! watchers. Its cost would be quadratic in the number of nested ranges.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::watcher::WatcherKey;
use crate::primitives::splitmix::splitmix64;

/// The exclusive end of a key range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RangeEnd {
    /// The range ends just before this key.
    Excluded(Bytes),
    /// The range has no upper bound.
    Unbounded,
}

impl RangeEnd {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Excluded(end) => **end > *key,
            Self::Unbounded => true,
        }
    }
}

/// The keys that a watcher observes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyRange {
    /// A single key.
    Key(Bytes),
    /// A half-open range of keys.
    Range(Bytes, RangeEnd),
}

impl KeyRange {
    /// Parses the `key` and `range_end` of a watch request. Returns `None` if the range is empty.
    pub(super) fn parse(key: &[u8], range_end: &[u8]) -> Option<Self> {
        let start = Bytes::copy_from_slice(if key.is_empty() { &[0] } else { key });
        match range_end {
            [] => Some(Self::Key(start)),
            [0] => Some(Self::Range(start, RangeEnd::Unbounded)),
            end if *start < *end => Some(Self::Range(
                start,
                RangeEnd::Excluded(Bytes::copy_from_slice(end)),
            )),
            _ => None,
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(only) => **only == *key,
            Self::Range(start, end) => **start <= *key && end.is_after(key),
        }
    }
}

/// Finds the watchers whose key or range matches a given key.
#[derive(Debug, Default)]
pub(crate) struct WatcherIndex {
    keys: BTreeMap<Bytes, BTreeSet<WatcherKey>>,
    ranges: IntervalTree,
    watchers: usize,
}

impl WatcherIndex {
    pub(super) fn len(&self) -> usize {
        self.watchers
    }

    pub(super) fn is_empty(&self) -> bool {
        self.watchers == 0
    }

    pub(super) fn insert(&mut self, keys: &KeyRange, watcher: WatcherKey) {
        let added = match keys {
            KeyRange::Key(key) => self.keys.entry(key.clone()).or_default().insert(watcher),
            KeyRange::Range(start, end) => self.ranges.insert(start, end, watcher),
        };
        assert!(added, "a watcher is indexed once");
        self.watchers += 1;
    }

    pub(crate) fn remove(&mut self, keys: &KeyRange, watcher: WatcherKey) {
        let removed = match keys {
            KeyRange::Key(key) => {
                let watchers = self
                    .keys
                    .get_mut(key)
                    .expect("the key of an indexed watcher is in the map");
                let removed = watchers.remove(&watcher);
                if watchers.is_empty() {
                    self.keys.remove(key);
                }
                removed
            }
            KeyRange::Range(start, end) => self.ranges.remove(start, end, watcher),
        };
        assert!(removed, "only an indexed watcher is removed");
        self.watchers -= 1;
    }

    /// Appends the watchers that match `key` to `found`.
    pub(super) fn find(&self, key: &[u8], found: &mut Vec<WatcherKey>) {
        found.extend(self.keys.get(key).into_iter().flatten());
        self.ranges.find(self.ranges.root, key, found);
    }

    /// Checks that the index holds exactly the `expected` watchers.
    pub(super) fn check<'a>(&self, expected: impl Iterator<Item = (WatcherKey, &'a KeyRange)>) {
        let (tree, mut count) = (&self.ranges, 0);
        for (watcher, keys) in expected {
            count += 1;
            let listed = match keys {
                KeyRange::Key(key) => self.keys.get(key),
                KeyRange::Range(start, end) => {
                    tree.locate(start, end).map(|at| &tree.node(at).watchers)
                }
            };
            assert!(
                listed.is_some_and(|it| it.contains(&watcher)),
                "watcher_is_indexed_by_its_keys"
            );
        }
        let mut sizes: Vec<_> = self.keys.values().map(BTreeSet::len).collect();
        let (mut unvisited, mut nodes) = (Vec::from_iter(tree.root), 0);
        while let Some(at) = unvisited.pop() {
            let node = tree.node(at);
            let children = node.left.into_iter().chain(node.right);
            let ends = children.clone().map(|it| &tree.node(it).max_end);
            assert_eq!(
                &node.max_end,
                ends.fold(&node.end, Ord::max),
                "subtree_knows_its_last_key"
            );
            unvisited.extend(children);
            sizes.push(node.watchers.len());
            nodes += 1;
        }
        assert_eq!(
            nodes + tree.free.len(),
            tree.nodes.len(),
            "unlinked_range_is_freed"
        );
        assert!(!sizes.contains(&0), "unwatched_keys_leave_the_index");
        assert_eq!(
            sizes.iter().sum::<usize>(),
            count,
            "index_lists_only_its_watchers"
        );
    }
}

type Link = Option<u32>;

#[derive(Debug, Default)]
struct IntervalTree {
    nodes: Vec<Node>,
    free: Vec<u32>,
    root: Link,
    /// The number of nodes created so far. A new node's treap priority is a hash of this counter.
    nodes_created: u64,
}

#[derive(Debug)]
struct Node {
    start: Bytes,
    end: RangeEnd,
    /// The maximum range end in this subtree.
    max_end: RangeEnd,
    priority: u64,
    left: Link,
    right: Link,
    watchers: BTreeSet<WatcherKey>,
}

impl IntervalTree {
    fn node(&self, at: u32) -> &Node {
        &self.nodes[at as usize]
    }

    fn node_mut(&mut self, at: u32) -> &mut Node {
        &mut self.nodes[at as usize]
    }

    fn insert(&mut self, start: &Bytes, end: &RangeEnd, watcher: WatcherKey) -> bool {
        if let Some(at) = self.locate(start, end) {
            return self.node_mut(at).watchers.insert(watcher);
        }
        let new = self.allocate(start, end, watcher);
        let (left, right) = self.split(self.root, start, end);
        let left = self.join(left, Some(new));
        self.root = self.join(left, right);
        true
    }

    fn remove(&mut self, start: &Bytes, end: &RangeEnd, watcher: WatcherKey) -> bool {
        let Some(at) = self.locate(start, end) else {
            return false;
        };
        let removed = self.node_mut(at).watchers.remove(&watcher);
        if self.node(at).watchers.is_empty() {
            self.root = self.unlink(self.root, start, end);
            self.free.push(at);
        }
        removed
    }

    fn find(&self, at: Link, key: &[u8], found: &mut Vec<WatcherKey>) {
        let Some(at) = at else { return };
        let node = self.node(at);
        if !node.max_end.is_after(key) {
            return;
        }
        self.find(node.left, key, found);
        if *node.start <= *key {
            if node.end.is_after(key) {
                found.extend(&node.watchers);
            }
            self.find(node.right, key, found);
        }
    }

    fn locate(&self, start: &Bytes, end: &RangeEnd) -> Link {
        let mut at = self.root;
        while let Some(here) = at {
            let node = self.node(here);
            at = match (start, end).cmp(&(&node.start, &node.end)) {
                std::cmp::Ordering::Equal => return at,
                std::cmp::Ordering::Less => node.left,
                std::cmp::Ordering::Greater => node.right,
            };
        }
        None
    }

    fn allocate(&mut self, start: &Bytes, end: &RangeEnd, watcher: WatcherKey) -> u32 {
        self.nodes_created += 1;
        let node = Node {
            start: start.clone(),
            end: end.clone(),
            max_end: end.clone(),
            priority: splitmix64(self.nodes_created),
            left: None,
            right: None,
            watchers: BTreeSet::from([watcher]),
        };
        if let Some(at) = self.free.pop() {
            self.nodes[at as usize] = node;
            return at;
        }
        self.nodes.push(node);
        u32::try_from(self.nodes.len() - 1).expect("a hub has fewer than 2^32 ranges")
    }

    /// Splits a subtree into the nodes that sort before `(start, end)` and the remaining nodes.
    fn split(&mut self, at: Link, start: &Bytes, end: &RangeEnd) -> (Link, Link) {
        let Some(here) = at else { return (None, None) };
        let node = self.node(here);
        if (&node.start, &node.end) < (start, end) {
            let (below, above) = self.split(node.right, start, end);
            self.node_mut(here).right = below;
            self.update_max_end(here);
            (at, above)
        } else {
            let (below, above) = self.split(node.left, start, end);
            self.node_mut(here).left = above;
            self.update_max_end(here);
            (below, at)
        }
    }

    /// Merges two subtrees. Every node in `left` must sort before every node in `right`.
    fn join(&mut self, left: Link, right: Link) -> Link {
        let (Some(low), Some(high)) = (left, right) else {
            return left.or(right);
        };
        if self.node(low).priority >= self.node(high).priority {
            self.node_mut(low).right = self.join(self.node(low).right, right);
            self.update_max_end(low);
            left
        } else {
            self.node_mut(high).left = self.join(left, self.node(high).left);
            self.update_max_end(high);
            right
        }
    }

    /// Removes the node for `(start, end)` from a subtree, and returns the subtree's new root.
    fn unlink(&mut self, at: Link, start: &Bytes, end: &RangeEnd) -> Link {
        let here = at.expect("the range is in the tree");
        let node = self.node(here);
        match (start, end).cmp(&(&node.start, &node.end)) {
            std::cmp::Ordering::Equal => return self.join(node.left, node.right),
            std::cmp::Ordering::Less => {
                self.node_mut(here).left = self.unlink(node.left, start, end)
            }
            std::cmp::Ordering::Greater => {
                self.node_mut(here).right = self.unlink(node.right, start, end)
            }
        }
        self.update_max_end(here);
        at
    }

    fn update_max_end(&mut self, at: u32) {
        let node = self.node(at);
        let child_ends = [node.left, node.right]
            .into_iter()
            .flatten()
            .map(|child| &self.node(child).max_end);
        let max_end = child_ends
            .fold(&node.end, |furthest, max_end| furthest.max(max_end))
            .clone();
        self.node_mut(at).max_end = max_end;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range(start: u8, end: Option<u8>) -> KeyRange {
        match end {
            None => KeyRange::parse(&[start], &[]).unwrap(),
            Some(end) if end > start => KeyRange::parse(&[start], &[end]).unwrap(),
            Some(_) => KeyRange::parse(&[start], &[0]).unwrap(),
        }
    }

    proptest! {
        #[test]
        fn index_finds_exactly_the_ranges_that_hold_the_key(
            ranges in prop::collection::vec((1..20u8, prop::option::of(1..20u8), any::<bool>()), 0..60),
            keys in prop::collection::vec(0..22u8, 1..20),
        ) {
            let mut index = WatcherIndex::default();
            let all: Vec<_> = ranges.iter().map(|(start, end, _)| range(*start, *end)).collect();
            for (number, keys) in all.iter().enumerate() {
                index.insert(keys, WatcherKey(number as u64));
            }
            let mut remaining = Vec::new();
            for (number, (_, _, removed)) in ranges.iter().enumerate() {
                if *removed {
                    index.remove(&all[number], WatcherKey(number as u64));
                } else {
                    remaining.push(number);
                }
            }
            for key in keys {
                let mut found = Vec::new();
                index.find(&[key], &mut found);
                found.sort_unstable();
                let expected = remaining.iter().filter(|number| all[**number].contains(&[key]));
                prop_assert_eq!(found, expected.map(|number| WatcherKey(*number as u64)).collect::<Vec<_>>());
            }
            for number in remaining {
                index.remove(&all[number], WatcherKey(number as u64));
            }
            prop_assert!(index.is_empty() && index.ranges.root.is_none() && index.keys.is_empty());
        }
    }

    #[test]
    fn tree_of_ten_thousand_nested_ranges_is_shallow() {
        let mut ranges = IntervalTree::default();
        for number in 0..10_000u32 {
            ranges.insert(
                &Bytes::copy_from_slice(&number.to_be_bytes()),
                &RangeEnd::Unbounded,
                WatcherKey(number.into()),
            );
        }
        fn depth(ranges: &IntervalTree, at: Link) -> usize {
            at.map_or(0, |at| {
                1 + depth(ranges, ranges.node(at).left).max(depth(ranges, ranges.node(at).right))
            })
        }
        let depth = depth(&ranges, ranges.root);
        assert!(depth < 60, "{depth}");
    }

    #[test]
    fn range_parsing_matches_etcd() {
        let parse = KeyRange::parse;
        let from = |key: &'static str| Some(KeyRange::Range(key.into(), RangeEnd::Unbounded));
        assert_eq!(parse(b"", b""), Some(KeyRange::Key("\0".into())));
        assert_eq!(parse(b"a", b"a"), None);
        assert_eq!(parse(b"b", b"a"), None);
        assert_eq!(parse(b"b", &[0]), from("b"));
        assert_eq!(parse(b"", &[0]), from("\0"));
        assert!(parse(&[0], &[0, 0]).unwrap().contains(&[0]));
        assert!(parse(b"", &[1]).unwrap().contains(&[0, 9]));
    }
}
