//! Interval sets of the keys that a user is permitted to read or write.
//!
//! Ranges are half-open, `[begin, end)`, in byte order. Adjacent and overlapping ranges are merged.
//! A request is permitted only if the user's ranges cover its keys without a gap.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;

/// The `range_end` that etcd uses for a range with no upper bound.
const NO_END: &[u8] = b"\0";

/// The number of roles whose ranges a user references instead of copying them. Each of these roles
/// adds one binary search to a permission check. Most users have no more roles than this.
const SHARED_ROLES_MAX: usize = 4;

/// The kind of access to keys that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// The keys that a user may access: the union of the ranges of the user's roles.
///
/// The largest roles are shared with their other holders, which saves memory. The remaining roles
/// are merged into one set, which bounds the number of sets that a check must search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UserRanges(Vec<Arc<RoleRanges>>);

/// The keys that one role, or several merged roles, may read and write.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RoleRanges {
    reads: KeyRanges,
    writes: KeyRanges,
}

/// A list of key ranges in ascending order. No two ranges overlap or are adjacent.
#[derive(Debug, PartialEq, Eq)]
struct KeyRanges(Vec<(Bytes, End)>);

/// The upper bound of a key range. `Unbounded` sorts after every key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End {
    Before(Bytes),
    Unbounded,
}

impl UserRanges {
    pub(super) fn new(mut roles: Vec<Arc<RoleRanges>>) -> Self {
        if roles.len() > SHARED_ROLES_MAX {
            roles.sort_by_key(|role| Reverse(role.reads.0.len() + role.writes.0.len()));
            let smaller = roles.split_off(SHARED_ROLES_MAX);
            let union = |access| {
                let ranges = smaller.iter().flat_map(|role| &role.of(access).0);
                KeyRanges::union(ranges.cloned().collect())
            };
            roles.push(Arc::new(RoleRanges {
                reads: union(Access::Read),
                writes: union(Access::Write),
            }));
            roles.shrink_to_fit();
        }
        Self(roles)
    }

    /// Returns whether all keys of a request are permitted. An empty `range_end` means a single
    /// key. For an inverted range, only `key` is checked, as in etcd.
    pub(super) fn covers(&self, key: &[u8], range_end: &[u8], access: Access) -> bool {
        let mut next = key;
        loop {
            match self.end_of_range_with(next, access) {
                None => return false,
                Some(End::Unbounded) => return true,
                Some(End::Before(end)) if range_end != NO_END && range_end <= &end[..] => {
                    return true;
                }
                // A range of another role may continue where this one ends.
                Some(End::Before(end)) => next = end,
            }
        }
    }

    /// Returns the furthest end of a range that contains `key`, or `None` if `key` is forbidden.
    pub(super) fn end_of_range_with(&self, key: &[u8], access: Access) -> Option<&End> {
        let sets = self.0.iter().map(|role| role.of(access));
        sets.filter_map(|set| set.end_of_range_with(key)).max()
    }
}

impl RoleRanges {
    pub(super) fn new(permissions: &[Permission]) -> Self {
        let union = |wanted: Type| {
            let matching = permissions.iter().filter(|permission| {
                Type::try_from(permission.perm_type)
                    .is_ok_and(|kind| kind == wanted || kind == Type::Readwrite)
            });
            KeyRanges::union(matching.filter_map(range_of).collect())
        };
        Self {
            reads: union(Type::Read),
            writes: union(Type::Write),
        }
    }

    fn of(&self, access: Access) -> &KeyRanges {
        match access {
            Access::Read => &self.reads,
            Access::Write => &self.writes,
        }
    }
}

impl KeyRanges {
    fn union(mut ranges: Vec<(Bytes, End)>) -> Self {
        #[cfg(test)]
        super::tests::count_steps(ranges.len());
        ranges.sort_unstable();
        let mut merged: Vec<(Bytes, End)> = Vec::with_capacity(ranges.len());
        for (begin, end) in ranges {
            match merged.last_mut() {
                Some((_, last)) if reaches(last, &begin) => {
                    if *last < end {
                        *last = end;
                    }
                }
                _ => merged.push((begin, end)),
            }
        }
        Self(merged)
    }

    fn end_of_range_with(&self, key: &[u8]) -> Option<&End> {
        #[cfg(test)]
        super::tests::count_steps(1);
        let after = self.0.partition_point(|(begin, _)| begin[..] <= *key);
        match &self.0[after.checked_sub(1)?].1 {
            End::Before(end) if end[..] <= *key => None,
            end => Some(end),
        }
    }
}

/// Returns whether a range ending at `end` touches or overlaps a later range starting at `begin`.
fn reaches(end: &End, begin: &Bytes) -> bool {
    match end {
        End::Before(end) => begin <= end,
        End::Unbounded => true,
    }
}

/// Returns the key range of a permission, or `None` if the range is empty.
fn range_of(permission: &Permission) -> Option<(Bytes, End)> {
    let Permission { key, range_end, .. } = permission;
    if key.is_empty() {
        return None;
    }
    let end = match &range_end[..] {
        b"" => End::Before([key, NO_END].concat().into()),
        NO_END => End::Unbounded,
        _ => End::Before(range_end.clone()),
    };
    (!matches!(&end, End::Before(end) if end <= key)).then(|| (key.clone(), end))
}

/// Returns whether `key` and `range_end` are valid in a permission. They must select a single key,
/// a non-empty range, or a range with no upper bound.
pub(super) fn is_valid(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || key < range_end || range_end == NO_END)
}
