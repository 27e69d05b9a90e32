//! Newtypes for terms, indexes, revisions, IDs and time, so that they cannot be mixed up.
//!
//! Each is a plain integer on the wire, and is converted where a message is built or parsed.

use std::time::Duration;

/// A member ID, which is also the Raft node ID. Zero means no member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

/// A cluster ID: a hash of the initial members' IDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

/// A Raft term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// A position in the Raft log; the first entry has index 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

/// A revision of the MVCC store (etcd's main revision). A new store is at revision 1, and the first
/// write creates revision 2. The number is signed, as in etcd's API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub i64);

/// A lease ID. Zero means no lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

/// The ID that matches a reply to its request. The driver (the server or simulator that runs the
/// node) never reuses the ticket of a pending request.
///
/// A proposal's ticket is the ID in its `RequestHeader`, so the node can find the waiting request
/// when it applies the entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The sequence number of a node's WAL write, counting from 1 without gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteNumber(pub u64);

/// A monotonic timestamp, in nanoseconds since an arbitrary epoch. The server or the simulator
/// supplies the clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// A deadline that never expires.
    pub const NEVER: Self = Self(u64::MAX);

    /// Returns the instant `duration` after this one, saturating at [`Self::NEVER`].
    pub fn after(self, duration: Duration) -> Self {
        Self(
            self.0
                .saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)),
        )
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Index {
    /// Returns the next index, saturating at the maximum.
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Revision {
    /// The revision of a new store.
    pub const FIRST: Self = Self(1);
}
