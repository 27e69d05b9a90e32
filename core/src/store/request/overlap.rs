//! Detects transactions that write a key twice. The deleted ranges are tracked in an interval set.
//!
//! A transaction is rejected if it puts a key twice, or if it both puts a key and deletes a range
//! that contains the key. Writes in nested transactions count too, with three exceptions:
//!
//! - The two branches of a nested transaction are allowed to put the same key, because only one of
//!   them runs.
//! - As in etcd, no overlap is detected if one nested transaction puts a key and a later nested
//!   transaction deletes it.
//! - As in etcd, a delete with no upper bound overlaps nothing, so one transaction can replace all
//!   keys. A later put must not keep the value or the lease of a key that it has deleted, because
//!   that crashes etcd members.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use crate::primitives::error::RequestError;

/// The keys that a list of operations puts and the ranges that it deletes.
#[derive(Debug, Default)]
struct Changes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Intervals<'a>,
}

/// A set of disjoint key intervals, as a map from each start key to its end.
#[derive(Debug, Default)]
struct Intervals<'a>(BTreeMap<&'a [u8], End<'a>>);

/// The upper bound of an interval. Do not reorder the fields, because the derived `Ord` compares
/// them in declaration order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct End<'a> {
    key: &'a [u8],
    /// Whether `key` itself is part of the interval.
    inclusive: bool,
}

/// Checks that the writes in `operations`, including those in nested transactions, do not overlap.
pub(super) fn check(operations: &[pb::RequestOp]) -> Result<(), RequestError> {
    collect(operations)?;
    check_open_ended_deletes(operations, None).map(drop)
}

/// Rejects a put that needs a key which an earlier open-ended delete may have removed.
/// `deleted_from` is the lowest start key of those deletes. Returns its value after `operations`.
fn check_open_ended_deletes<'a>(
    operations: &'a [pb::RequestOp],
    mut deleted_from: Option<&'a [u8]>,
) -> Result<Option<&'a [u8]>, RequestError> {
    let lowest = |a: Option<&'a [u8]>, b: Option<&'a [u8]>| a.into_iter().chain(b).min();
    for request in operations.iter().flat_map(|it| &it.request) {
        match request {
            Request::RequestDeleteRange(delete) if delete.range_end[..] == [0] => {
                deleted_from = lowest(deleted_from, Some(&delete.key));
            }
            Request::RequestPut(put) => {
                let needs_key = put.ignore_value || put.ignore_lease;
                if needs_key && deleted_from.is_some_and(|first| first <= &put.key[..]) {
                    return Err(RequestError::DuplicateKey);
                }
            }
            Request::RequestTxn(txn) => {
                let after_success = check_open_ended_deletes(&txn.success, deleted_from)?;
                let after_failure = check_open_ended_deletes(&txn.failure, deleted_from)?;
                deleted_from = lowest(after_success, after_failure);
            }
            _ => {}
        }
    }
    Ok(deleted_from)
}

/// Returns the keys that `operations` put and the bounded ranges that they delete, unless they
/// overlap.
fn collect(operations: &[pb::RequestOp]) -> Result<Changes<'_>, RequestError> {
    let mut changes = Changes::default();
    for operation in operations {
        if let Some(Request::RequestDeleteRange(delete)) = &operation.request {
            changes.deletes.add_request(delete);
        }
    }
    for operation in operations {
        if let Some(Request::RequestTxn(txn)) = &operation.request {
            changes.add_nested(collect(&txn.success)?, collect(&txn.failure)?)?;
        }
    }
    for operation in operations {
        if let Some(Request::RequestPut(put)) = &operation.request {
            changes.add_put(&put.key)?;
        }
    }
    Ok(changes)
}

impl<'a> Changes<'a> {
    fn add_put(&mut self, key: &'a [u8]) -> Result<(), RequestError> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(RequestError::DuplicateKey);
        }
        Ok(())
    }

    /// Adds the writes of a nested transaction. `nested` holds the writes of one branch, and
    /// `other` holds the writes of the other branch.
    ///
    /// To merge two key sets, this method inserts the smaller set into the larger one. Otherwise,
    /// the same keys would be moved and rechecked at every nesting level.
    fn add_nested(&mut self, mut nested: Self, other: Self) -> Result<(), RequestError> {
        merge(&mut nested.puts, other.puts);
        nested.deletes.add_all(other.deletes);
        if self.deletes.contains_any(&nested.puts) || !self.puts.is_disjoint(&nested.puts) {
            return Err(RequestError::DuplicateKey);
        }
        merge(&mut self.puts, nested.puts);
        self.deletes.add_all(nested.deletes);
        Ok(())
    }
}

fn merge<'a>(into: &mut BTreeSet<&'a [u8]>, mut other: BTreeSet<&'a [u8]>) {
    if other.len() > into.len() {
        std::mem::swap(into, &mut other);
    }
    into.extend(other);
}

impl<'a> Intervals<'a> {
    fn add_request(&mut self, request: &'a pb::DeleteRangeRequest) {
        let first = &request.key[..];
        let end = match &request.range_end[..] {
            [] => End {
                key: first,
                inclusive: true,
            },
            [0] => return,
            end => End {
                key: end,
                inclusive: false,
            },
        };
        self.add(first, end);
    }

    fn add_all(&mut self, mut other: Self) {
        if other.0.len() > self.0.len() {
            std::mem::swap(self, &mut other);
        }
        for (first, end) in other.0 {
            self.add(first, end);
        }
    }

    fn add(&mut self, mut first: &'a [u8], mut end: End<'a>) {
        if !end.is_after(first) {
            return;
        }
        // Merge all overlapping intervals into the new one.
        while let Some((other_first, other_end)) = self.last_before(end)
            && (other_first >= first || other_end.is_after(first))
        {
            self.0.remove(other_first);
            first = first.min(other_first);
            end = end.max(other_end);
        }
        self.0.insert(first, end);
    }

    /// Returns the last interval that starts before `end`.
    fn last_before(&self, end: End<'_>) -> Option<(&'a [u8], End<'a>)> {
        let bound = match end.inclusive {
            true => Bound::Included(end.key),
            false => Bound::Excluded(end.key),
        };
        let mut before = self.0.range::<[u8], _>((Bound::Unbounded, bound));
        before.next_back().map(|(first, end)| (*first, *end))
    }

    fn contains(&self, key: &[u8]) -> bool {
        let with_key = End {
            key,
            inclusive: true,
        };
        self.last_before(with_key)
            .is_some_and(|(_, end)| end.is_after(key))
    }

    /// Returns whether any of `keys` lies within an interval.
    fn contains_any(&self, keys: &BTreeSet<&[u8]>) -> bool {
        if keys.len() < self.0.len() {
            return keys.iter().any(|key| self.contains(key));
        }
        self.0.iter().any(|(first, end)| {
            let from_first = (Bound::Included(*first), Bound::Unbounded);
            let next = keys.range::<[u8], _>(from_first).next();
            next.is_some_and(|key| end.is_after(key))
        })
    }
}

impl End<'_> {
    fn is_after(self, key: &[u8]) -> bool {
        key < self.key || (self.inclusive && key == self.key)
    }
}
