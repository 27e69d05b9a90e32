//! Interval sets of the keys that a user is permitted to read or write.
//!
//! Ranges are half-open, `[begin, end)`, in byte order. Adjacent and overlapping ranges are merged.
//! A request is therefore permitted only if its keys lie within one of the merged ranges.

use bytes::Bytes;
use quorate_proto::authpb::Permission;

/// The `range_end` that etcd uses for a range with no upper bound.
const NO_END: &[u8] = b"\0";

/// The upper bound of a key range. `Unbounded` sorts after every key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Unbounded,
}

/// A list of key ranges in ascending order. No two ranges overlap or are adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyRanges(Vec<(Bytes, End)>);

impl KeyRanges {
    /// Returns the union of the key ranges of `permissions`, regardless of their access type.
    pub(super) fn union<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let mut ranges: Vec<_> = permissions.filter_map(range_of).collect();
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

    /// Returns whether the set contains all keys of a request. An empty `range_end` means a single
    /// key. For an inverted range, only `key` is checked, as in etcd.
    pub(super) fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        let after = self.0.partition_point(|(begin, _)| begin[..] <= *key);
        let Some((_, end)) = after.checked_sub(1).map(|at| &self.0[at]) else {
            return false;
        };
        match end {
            End::Unbounded => true,
            End::Before(end) if end[..] <= *key => false,
            End::Before(_) if range_end == NO_END => false,
            End::Before(end) => range_end <= &end[..],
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
