//! Counts the faults and notable situations, such as leader changes, that occur in a run.
//! `crate::case::points` gives these counters their public names.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasherDefault;

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;
use quorate_proto::raftpb::{Message, MessageType};

use crate::case::load::WatchStart;
use crate::engine::clients::workload::call::Call;
use crate::engine::world::machine::Machines;
use crate::runtime::names::NameHasher;
use crate::runtime::network::Network;

/// Counts the faults and notable situations in a run. Also remembers earlier observations, in order
/// to detect changes such as a new leader.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    /// The counters by name. Using a `HashMap` does not break determinism, because no behavior
    /// depends on its iteration order.
    counts: HashMap<&'static str, u64, BuildHasherDefault<NameHasher>>,
    /// The events since a guided search last looked, or `None` without such a search.
    pub(crate) recent: Option<Vec<&'static str>>,
    /// The number of membership changes observed so far.
    membership_changes: usize,
    /// The most recently elected leader.
    leader: Option<MemberId>,
    /// The highest committed Raft index that has already been examined for coverage. The
    /// `newly_committed` method advances it.
    committed: u64,
    /// The client that last acquired a lock, and the Raft term at that time.
    lock: Option<(u64, u64)>,
}

impl Coverage {
    pub(crate) fn count(&mut self, kind: &'static str) {
        *self.counts.entry(kind).or_default() += 1;
        if let Some(recent) = &mut self.recent {
            recent.push(kind);
        }
    }

    /// Returns `is_exempt`, and counts the skipped check as `kind` if it is true. Every such name
    /// starts with "exempt: ".
    pub(crate) fn exempts(&mut self, is_exempt: bool, kind: &'static str) -> bool {
        if is_exempt {
            self.count(kind);
        }
        is_exempt
    }

    pub(crate) fn get(&self, kind: &'static str) -> u64 {
        self.counts.get(kind).copied().unwrap_or(0)
    }

    /// Counts `kind` at most once per run.
    pub(crate) fn mark(&mut self, kind: &'static str) {
        self.counts.insert(kind, 1);
    }

    pub(crate) fn into_counts(self) -> BTreeMap<&'static str, u64> {
        self.counts.into_iter().collect()
    }

    /// Adds the number of faults of each kind that the network and the disks have injected to the
    /// run's counters.
    pub(crate) fn add_fault_counts(&mut self, network: &Network, machines: &Machines) {
        let disks = machines.values().flat_map(|it| it.disk.counts().kinds());
        for (kind, count) in network.counts().kinds().into_iter().chain(disks) {
            *self.counts.entry(kind).or_default() += count;
        }
    }

    /// Stores the number of membership changes, and returns whether it differs from the last one.
    pub(crate) fn is_new_membership(&mut self, changes: usize) -> bool {
        std::mem::replace(&mut self.membership_changes, changes) != changes
    }

    /// Returns the committed indexes up to `last` that no earlier call has returned.
    pub(crate) fn newly_committed(&mut self, last: u64) -> std::ops::RangeInclusive<u64> {
        std::mem::replace(&mut self.committed, last) + 1..=last
    }

    /// Updates the coverage counters after `member` has become leader. `leaders` is the number of
    /// members that now act as leader.
    pub(crate) fn on_new_leader(&mut self, member: MemberId, leaders: usize) {
        if self.leader.replace(member).is_some_and(|it| it != member) {
            self.count("leader changed");
        }
        if leaders > 1 {
            self.count("deposed leader still acting as leader");
        }
    }

    /// Records that `client` acquired a lock during Raft term `term`. Winning an election through
    /// the election API counts as acquiring a lock. Increments a coverage counter if the previous
    /// holder was another client that acquired the lock in an earlier term.
    pub(crate) fn on_lock_acquired(&mut self, client: u64, term: u64) {
        let before = self.lock.replace((client, term));
        if before.is_some_and(|(holder, since)| holder != client && since < term) {
            self.count("lock changed owner across a leader change");
        }
    }

    /// Counts rejected votes, pre-votes and appends.
    pub(crate) fn on_message(&mut self, message: &Message) {
        let kind = match message.kind() {
            Ok(MessageType::MsgVoteResp) => "vote rejected",
            Ok(MessageType::MsgPreVoteResp) => "pre-vote rejected",
            Ok(MessageType::MsgAppResp) => "append rejected",
            _ => return,
        };
        if message.reject {
            self.count(kind);
        }
    }

    /// Counts a successful response by its type.
    pub(crate) fn on_response(&mut self, response: &Response) {
        match response {
            Response::Txn(response) if response.succeeded => self.count("txn compare was true"),
            Response::Txn(_) => self.count("txn compare was false"),
            Response::LeaseGrant(_) => self.count("lease granted"),
            Response::LeaseRenewed { ttl: 0 } => self.count("lease renewal after expiry"),
            Response::LeaseRenewed { .. } => self.count("lease renewed"),
            Response::AuthChanged(_) => self.count("users or roles changed"),
            _ => {}
        }
    }

    /// Counts a failed request by its error.
    pub(crate) fn on_error(&mut self, call: &Call, error: &RequestError) {
        self.count("request returned an error");
        self.on_auth_error(error);
        let is_txn = matches!(call, Call::Propose(request) if request.txn.is_some());
        if is_txn && *error == RequestError::Compacted {
            self.count("txn rejected: revision compacted");
        }
    }

    /// Counts a request that failed authentication or authorization.
    pub(crate) fn on_auth_error(&mut self, error: &RequestError) {
        match error {
            RequestError::PermissionDenied => self.count("request rejected: permission denied"),
            RequestError::UserEmpty => self.count("unauthenticated request denied"),
            RequestError::AuthOldRevision => self.count("request rejected: old auth revision"),
            _ => {}
        }
    }

    /// Increments a coverage counter for a new watch, depending on where the watch starts. `start`
    /// is `None` for a resumed watch. `next` is the requested start revision, and `revision` is the
    /// member's current revision.
    pub(crate) fn on_watch(&mut self, start: Option<WatchStart>, next: i64, revision: i64) {
        let kind = match start {
            None => "watch resumed",
            Some(WatchStart::Now) => return,
            Some(WatchStart::Future { .. }) => "watch from a future revision",
            Some(WatchStart::Compacted) => "watch from below the compact revision",
            Some(WatchStart::Beginning | WatchStart::Past { .. }) if next <= revision => {
                "watch from a past revision"
            }
            Some(_) => return,
        };
        self.count(kind);
    }
}
