//! Reference model of etcd's store, leases, alarms and auth, which gives the expected state after
//! each Raft entry.
//!
//! The model follows etcd's documented behavior as simply as possible, and shares no code with the
//! real store in `quorate_core`. It keeps every version of every key forever, and reads scan them.
//! The checkers use it as an oracle for the result of each entry, for any range at any revision,
//! and for watch events.

mod alarm;
mod auth;
mod read;
#[cfg(test)]
pub(crate) mod requests;
#[cfg(test)]
mod tests;
mod write;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::Response;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::raftpb::{Entry, EntryType};
use quorate_proto::{decode, etcdserverpb as pb};

pub use auth::{Auth, AuthCaller, unreadable_password};

/// The result of applying a request.
pub type Applied = Result<Response, RequestError>;

/// A put or deletion of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The key-value pair after the change. For a deletion, only the key and mod revision are set.
    pub kv: KeyValue,
    /// Whether the change is a deletion.
    pub deleted: bool,
    /// The key-value pair before the change, if the key existed.
    pub before: Option<KeyValue>,
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.deleted { "deletion" } else { "put" };
        let (key, revision) = (self.kv.key.escape_ascii(), self.kv.mod_revision);
        write!(f, "the {kind} of key \"{key}\" at revision {revision}")
    }
}

/// The reference state machine, built by applying the committed log.
#[derive(Clone, Debug)]
pub struct Model {
    revision: i64,
    compacted: i64,
    /// The minimum lease TTL in seconds. Shorter requested TTLs are raised to it.
    ttl_min: i64,
    /// All versions of all keys, oldest first.
    keys: BTreeMap<Bytes, Vec<Change>>,
    /// All changes in revision order. `revision_offsets[revision]` is the index of a revision's
    /// first change.
    changes: Vec<Change>,
    revision_offsets: Vec<usize>,
    /// The keys attached to each live lease.
    leases: BTreeMap<i64, BTreeSet<Bytes>>,
    /// The auth state after each Raft entry that changed it, keyed by the entry's index.
    auth: BTreeMap<u64, Auth>,
    /// The active alarms, as (member ID, alarm type).
    alarms: BTreeSet<(u64, i32)>,
}

impl Model {
    /// Creates an empty store at revision 1, with a minimum lease TTL of `ttl_min` seconds.
    pub fn new(ttl_min: i64) -> Self {
        Self {
            revision: 1,
            compacted: -1,
            ttl_min,
            keys: BTreeMap::new(),
            changes: Vec::new(),
            revision_offsets: vec![0, 0],
            leases: BTreeMap::new(),
            auth: BTreeMap::from([(0, Auth::default())]),
            alarms: BTreeSet::new(),
        }
    }

    /// Returns the current revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the compact revision, or -1 if the store was never compacted.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// Returns the IDs of all live leases.
    pub fn leases(&self) -> impl Iterator<Item = i64> {
        self.leases.keys().copied()
    }

    /// Returns all changes at or after `revision`, in order.
    pub fn changes_from(&self, revision: i64) -> &[Change] {
        let start = self.revision_offsets.get(revision.max(0) as usize).copied();
        &self.changes[start.unwrap_or(self.changes.len())..]
    }

    /// Applies a committed Raft entry, and returns its request ID and result. Returns `None` for
    /// conf changes and empty entries.
    pub fn apply(&mut self, entry: &Entry) -> Option<(u64, Applied)> {
        if entry.kind() != Ok(EntryType::EntryNormal) || entry.payload().is_empty() {
            return None;
        }
        let request = decode::<pb::InternalRaftRequest>(entry.payload())
            .expect("a nonempty normal entry holds a request");
        let id = request.header.as_ref().map_or(request.id, |it| it.id);
        Some((id, self.apply_request(entry.index, &request)))
    }

    /// Returns the auth state after the entry at `index`.
    pub fn auth_at(&self, index: u64) -> &Auth {
        let found = self.auth.range(..=index).next_back();
        found.expect("index 0 holds the initial auth state").1
    }

    /// Checks that `identity` currently has access to the keys attached to `lease`. If `lease` is
    /// `None`, checks the keys of all leases. Requires write access if `writes` is set, and read
    /// access otherwise.
    pub fn permits_lease(
        &self,
        identity: AuthCaller<'_>,
        lease: Option<i64>,
        writes: bool,
    ) -> Result<(), RequestError> {
        let auth = self.auth();
        let check = |lease| auth.check_lease(identity, lease, &self.leases, writes);
        match lease {
            Some(lease) => check(lease),
            None => self.leases().try_for_each(check),
        }
    }

    fn auth(&self) -> &Auth {
        self.auth_at(u64::MAX)
    }

    fn apply_auth(&mut self, index: u64, request: &pb::InternalRaftRequest) -> Option<Applied> {
        if !Auth::is_auth_request(request) {
            return None;
        }
        let mut auth = self.auth().clone();
        let applied = auth.apply(index, request, self.revision)?;
        if auth != *self.auth() {
            // The log of a restored cluster starts again at a low index.
            self.auth.split_off(&index);
            self.auth.insert(index, auth);
        }
        Some(applied)
    }

    fn apply_request(&mut self, index: u64, request: &pb::InternalRaftRequest) -> Applied {
        // Check alarms before permissions. Alarms block only key-value and lease writes, never
        // administrative requests.
        self.check_alarms(request)?;
        self.auth().check(request, &self.leases)?;
        if let Some(applied) = self.apply_auth(index, request) {
            return applied;
        }
        if let Some(put) = &request.put {
            self.check_put(put)?;
            return Ok(Response::Put(self.write(|write| write.put(put))));
        }
        if let Some(delete) = &request.delete_range {
            let response = self.write(|write| write.delete(delete));
            return Ok(Response::DeleteRange(response));
        }
        if let Some(txn) = &request.txn {
            let plan = self.plan_txn(txn);
            self.check_plan(&plan)?;
            let mut response = self.write(|write| write.txn(&plan));
            response.header = Some(header(self.revision));
            return Ok(Response::Txn(response));
        }
        if let Some(compaction) = &request.compaction {
            return self.compact(compaction.revision);
        }
        if let Some(grant) = &request.lease_grant {
            return self.grant(grant);
        }
        if let Some(revoke) = &request.lease_revoke {
            return self.revoke(revoke.id);
        }
        if let Some(alarm) = &request.alarm {
            return Ok(Response::Alarm(self.apply_alarm(alarm)));
        }
        Ok(Response::Done)
    }

    fn compact(&mut self, revision: i64) -> Applied {
        if revision <= self.compacted {
            return Err(RequestError::Compacted);
        }
        if revision > self.revision {
            return Err(RequestError::FutureRev);
        }
        self.compacted = revision;
        let header = Some(header(self.revision));
        Ok(Response::Compact(pb::CompactionResponse { header }))
    }

    fn grant(&mut self, grant: &pb::LeaseGrantRequest) -> Applied {
        if grant.id == 0 {
            return Err(RequestError::LeaseNotFound);
        }
        if grant.ttl > 9_000_000_000 {
            return Err(RequestError::LeaseTTLTooLarge);
        }
        if self.leases.contains_key(&grant.id) {
            return Err(RequestError::LeaseExist);
        }
        self.leases.insert(grant.id, BTreeSet::new());
        Ok(Response::LeaseGrant(pb::LeaseGrantResponse {
            header: Some(header(self.revision)),
            id: grant.id,
            ttl: grant.ttl.max(self.ttl_min),
            error: String::new(),
        }))
    }

    fn revoke(&mut self, id: i64) -> Applied {
        let keys = self.leases.remove(&id).ok_or(RequestError::LeaseNotFound)?;
        self.write(|write| keys.iter().for_each(|key| write.delete_key(key)));
        let header = Some(header(self.revision));
        Ok(Response::LeaseRevoke(pb::LeaseRevokeResponse { header }))
    }
}

/// Returns a response header with only the revision set.
pub(crate) fn header(revision: i64) -> pb::ResponseHeader {
    pb::ResponseHeader {
        revision,
        ..pb::ResponseHeader::default()
    }
}

/// Returns the operations that `txn` executes, given whether all of its comparisons hold.
fn branch(txn: &pb::TxnRequest, succeeded: bool) -> impl Iterator<Item = &pb::request_op::Request> {
    let operations = if succeeded {
        &txn.success
    } else {
        &txn.failure
    };
    operations.iter().filter_map(|it| it.request.as_ref())
}

/// Returns whether `key` is in the etcd range from `first` to `end`. An empty `end` selects only
/// `first`, and a single zero byte selects every key from `first` onward.
pub fn in_range(first: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == first,
        [0] => key >= first,
        _ => key >= first && key < end,
    }
}
