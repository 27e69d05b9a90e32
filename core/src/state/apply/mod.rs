//! The replicated state machine: applies committed Raft entries one at a time.
//!
//! [`State`] is a deterministic function of the applied entries, so members that apply the same
//! entries write byte-identical checkpoints. Applying an entry also reads two values that differ
//! between members, but neither changes the stored data:
//!
//! - The clock affects only the member's local lease expiration times.
//! - The local database size affects only the response to the client.
//!
//! Each request is checked in the same order as in etcd: admin permission, the CORRUPT alarm, the
//! NOSPACE alarm, key permissions, the quota, and finally the store's own validation.

pub mod entry;
pub mod kv;
pub(crate) mod reconcile;
mod restore;
mod storage_version;
pub(crate) mod v2;
pub mod v2_data;

use std::collections::BTreeSet;
use std::task::{Poll, ready};

use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb;

use crate::files::checkpoint::{Contents, Downgrade, Job};
use crate::primitives::error::RequestError;
use crate::primitives::types::{Index, LeaseId, MemberId, Term, Time};
use crate::state::apply::kv::{Progress, ResponseMode, Step};
use crate::state::auth::{self, Auth, Identity};
use crate::state::member::Membership;
use crate::state::member::version::MajorMinor;
use crate::state::response::Response;
use crate::store::lease::Lessor;
use crate::store::mvcc::{self, Budget, Store};
use crate::store::request;

pub use reconcile::{Correction, Reconciliation};
pub use restore::{ReceivedSnapshot, RecoverError};
pub(crate) use restore::{load_state, load_state_unchecked};

/// The size of a lease in a checkpoint: its bbolt key and element, its ID and its two TTLs.
const LEASE_BYTES: u64 = 42;

/// The result of applying an entry, which is returned to the client that proposed it.
pub(crate) type ApplyResult = Result<Response, RequestError>;

/// The replicated state of a member, built by applying the Raft log.
#[derive(Debug)]
pub struct State {
    /// The MVCC key-value store.
    pub(crate) store: Store,
    /// The lease table.
    pub(crate) lessor: Lessor,
    /// The cluster's members.
    pub(crate) membership: Membership,
    /// `Some` while `membership` still has to be checked against the Raft log. The check is needed
    /// only if `membership` was loaded from a `db` file that etcd wrote.
    pub(crate) unverified: Option<Box<reconcile::UnverifiedMembership>>,
    /// The index of the last Raft entry that `membership` reflects, or `None` if `membership` is up
    /// to date with the applied index (`index`).
    ///
    /// The membership can lag only after loading a `db` file that etcd wrote. It lags if that
    /// file's applied index is higher than the commit index in etcd's WAL.
    pub(crate) membership_index: Option<Index>,
    /// Active alarms as (member ID, alarm type), as in etcd's `alarm` bucket.
    pub(crate) alarms: BTreeSet<(u64, i32)>,
    /// Users, roles and whether authentication is enabled.
    pub(crate) auth: Auth,
    /// The cluster version as `X.Y.0`, or `None` until the leader has set it.
    pub(crate) cluster_version: Option<String>,
    /// The storage version of the file that this state was loaded from.
    pub(crate) loaded_storage_version: Option<MajorMinor>,
    /// A downgrade in progress.
    pub(crate) downgrade: Option<Downgrade>,
    /// The index of the last applied entry.
    pub(crate) index: Index,
    /// The term of the last applied entry.
    pub(crate) term: Term,
}

/// The progress of a request that is applied in steps; see [`State::poll_apply`].
#[derive(Debug)]
pub(crate) struct Applying {
    pub(crate) mode: ResponseMode,
    /// Whether the request fits the quota. `None` until the request has been authorized.
    fits_quota: Option<bool>,
    pub(crate) progress: Progress,
}

impl Applying {
    pub(crate) fn new(mode: ResponseMode) -> Self {
        Self {
            mode,
            fits_quota: None,
            progress: Progress::default(),
        }
    }
}

/// The error for a Raft entry that this version of Quorate cannot apply. The member must exit,
/// because skipping the entry would make its state diverge from that of the other members.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this version cannot apply the Raft log entry at index {index}: {reason}")]
pub struct ApplyError {
    /// The entry's index in the Raft log.
    pub index: u64,
    /// The reason why the entry cannot be applied, and how to recover.
    pub reason: String,
}

impl State {
    /// Creates an empty state, with no entries applied.
    pub fn new(lessor: Lessor) -> Self {
        Self {
            store: Store::new(),
            lessor,
            membership: Membership::default(),
            unverified: None,
            membership_index: None,
            alarms: BTreeSet::new(),
            auth: Auth::default(),
            cluster_version: None,
            loaded_storage_version: None,
            downgrade: None,
            index: Index(0),
            term: Term(0),
        }
    }

    /// Estimates the size of a checkpoint, which is also the size that counts against the quota.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.store.size_bytes() + self.lessor.len() as u64 * LEASE_BYTES
    }

    /// Returns a job that writes the current state as a checkpoint.
    pub(crate) fn checkpoint(&self) -> Job {
        let scheduled_compact = self.store.scheduled_compaction();
        let contents = Contents {
            consistent_index: self.index,
            term: self.term,
            conf_state: self.membership.conf_state(),
            storage_version: storage_version::encode(self.storage_version_to_write()),
            scheduled_compact,
            // The job omits the rows that a running compaction has yet to remove.
            finished_compact: scheduled_compact.max(self.store.finished_compaction()),
            leases: self.lessor.export().collect(),
            alarms: self.alarms.iter().copied().map(alarm_member).collect(),
            auth: self.auth.export(),
            cluster_version: self.cluster_version.clone(),
            downgrade: self.downgrade.clone(),
            members: self.membership.members().cloned().collect(),
            members_removed: self.membership.removed().collect(),
        };
        Job::new(contents, &self.store.view())
    }

    /// Applies a request. The caller must first set [`State::index`] to the index of the Raft entry
    /// that holds the request.
    ///
    /// If this member is the leader and the request grants a lease, the lease's TTL starts at
    /// `now`. A write that would grow the database beyond `quota_bytes` is still applied, but its
    /// response is a NOSPACE error.
    pub(crate) fn apply(
        &mut self,
        now: Time,
        quota_bytes: i64,
        request: &pb::InternalRaftRequest,
        response_mode: ResponseMode,
    ) -> Result<ApplyResult, ApplyError> {
        let applying = &mut Applying::new(response_mode);
        Budget::unlimited(|budget| self.poll_apply(now, quota_bytes, request, applying, budget))
    }

    /// Like [`Self::apply`], but pauses once `budget` is spent. The caller must then call this
    /// method again with the same `request` and `applying`, before it applies any other request.
    pub(crate) fn poll_apply(
        &mut self,
        now: Time,
        quota_bytes: i64,
        request: &pb::InternalRaftRequest,
        applying: &mut Applying,
        budget: &mut Budget,
    ) -> Poll<Result<ApplyResult, ApplyError>> {
        let index = self.index.0;
        if applying.fits_quota.is_none() {
            if entry::has_plain_password(request) {
                return Poll::Ready(Err(entry::apply_error(index, entry::PLAIN_PASSWORD)));
            }
            if let Err(error) = self.authorize(request) {
                return Poll::Ready(Ok(Err(error)));
            }
            let (size, cost) = (self.size_bytes(), quota_cost(request));
            applying.fits_quota = Some(request::fits_quota(size, cost, quota_bytes));
        }
        let dispatched = self.dispatch(now, request, applying, budget);
        let unknown = || entry::apply_error(index, entry::unknown_kind(request));
        let applied = ready!(dispatched.ok_or_else(unknown)?);
        // A write that exceeds the quota takes effect anyway, but its response is a NOSPACE error.
        // The write cannot be skipped: the database size can differ between members, so some
        // members might skip it while others apply it.
        Poll::Ready(Ok(match applying.fits_quota {
            Some(true) => applied,
            _ => applied.and(Err(RequestError::NoSpace)),
        }))
    }

    /// Checks the request against permissions and alarms. Both are replicated, so every member
    /// reaches the same decision.
    fn authorize(&self, request: &pb::InternalRaftRequest) -> Result<(), RequestError> {
        let rules = self.auth.rules();
        if !rules.is_enabled() {
            return self.check_alarms(request);
        }
        let identity = request.header.as_ref().map(|header| Identity {
            user: header.username.clone(),
            revision: header.auth_revision,
        });
        let identity = identity.unwrap_or_default();
        auth::permit_admin(rules, &identity, request)?;
        self.check_alarms(request)?;
        auth::permit(rules, &self.lessor, &identity, request)
    }

    /// Returns `None` if the request's type is unknown.
    fn dispatch(
        &mut self,
        now: Time,
        request: &pb::InternalRaftRequest,
        applying: &mut Applying,
        budget: &mut Budget,
    ) -> Option<Poll<ApplyResult>> {
        let store = &mut self.store;
        let step = &mut Step {
            lessor: &mut self.lessor,
            mode: applying.mode,
            progress: &mut applying.progress,
            budget,
        };
        Some(if let Some(put) = &request.put {
            kv::poll_put(store, step, put).map_ok(Response::Put)
        } else if let Some(txn) = &request.txn {
            kv::poll_txn(store, step, txn).map_ok(Response::Txn)
        } else if let Some(delete) = &request.delete_range {
            kv::poll_delete_range(store, step, delete).map_ok(Response::DeleteRange)
        } else if let Some(compaction) = &request.compaction {
            Poll::Ready(kv::compact(store, compaction).map(Response::Compact))
        } else if let Some(grant) = &request.lease_grant {
            Poll::Ready(self.grant_lease(now, grant))
        } else if let Some(revoke) = &request.lease_revoke {
            kv::poll_revoke(store, step, LeaseId(revoke.id)).map_ok(Response::LeaseRevoke)
        } else {
            Poll::Ready(self.dispatch_metadata(now, request)?)
        })
    }

    fn dispatch_metadata(
        &mut self,
        now: Time,
        request: &pb::InternalRaftRequest,
    ) -> Option<ApplyResult> {
        if let Some(checkpoints) = &request.lease_checkpoint {
            for checkpoint in &checkpoints.checkpoints {
                self.lessor
                    .checkpoint(now, LeaseId(checkpoint.id), checkpoint.remaining_ttl);
            }
            return Some(Ok(Response::Done));
        }
        if let Some(alarm) = &request.alarm {
            return Some(self.apply_alarm(alarm));
        }
        let header = self.header();
        self.auth
            .apply(self.index, header, request)
            .or_else(|| self.dispatch_cluster(request))
    }

    fn dispatch_cluster(&mut self, request: &pb::InternalRaftRequest) -> Option<ApplyResult> {
        if let Some(set) = &request.cluster_member_attr_set {
            let attributes = set.member_attributes.clone().unwrap_or_default();
            self.membership.set_attributes(
                MemberId(set.member_id),
                attributes.name,
                attributes.client_urls,
            );
        } else if let Some(set) = &request.cluster_version_set {
            self.cluster_version = Some(set.ver.clone());
        } else if let Some(set) = &request.downgrade_info_set {
            let target_version = if set.enabled {
                set.ver.clone()
            } else {
                String::new()
            };
            self.downgrade = Some(Downgrade {
                target_version,
                enabled: set.enabled,
            });
        } else if request.range.is_none() && request.downgrade_version_test.is_none() {
            return None;
        }
        // The remaining cases are a range request that went through the Raft log, and
        // `downgrade_version_test`, which only etcd's tests propose. Both are no-ops, as in etcd.
        Some(Ok(Response::Done))
    }

    fn grant_lease(&mut self, now: Time, grant: &pb::LeaseGrantRequest) -> ApplyResult {
        let ttl = self.lessor.grant(now, LeaseId(grant.id), grant.ttl)?;
        let header = Some(self.header());
        Ok(Response::LeaseGrant(pb::LeaseGrantResponse {
            header,
            id: grant.id,
            ttl,
            error: String::new(),
        }))
    }

    fn apply_alarm(&mut self, request: &pb::AlarmRequest) -> ApplyResult {
        use pb::alarm_request::AlarmAction;
        let key = (request.member_id, request.alarm);
        let none = pb::AlarmType::None as i32;
        let alarms: Vec<_> = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                let wanted = |alarm: i32| request.alarm == none || request.alarm == alarm;
                let alarms = self.alarms.iter().copied().map(alarm_member);
                alarms.filter(|it| wanted(it.alarm)).collect()
            }
            Ok(AlarmAction::Activate) if request.alarm == none => Vec::new(),
            Ok(AlarmAction::Activate) => {
                self.alarms.insert(key);
                vec![alarm_member(key)]
            }
            Ok(AlarmAction::Deactivate) => Vec::from_iter(self.alarms.take(&key).map(alarm_member)),
            Err(_) => return Ok(Response::Alarm(pb::AlarmResponse::default())),
        };
        Ok(Response::Alarm(pb::AlarmResponse {
            header: Some(self.header()),
            alarms,
        }))
    }

    fn header(&self) -> pb::ResponseHeader {
        mvcc::header(self.store.revision().0)
    }

    pub(crate) fn has_alarm(&self, alarm: pb::AlarmType) -> bool {
        self.alarms
            .iter()
            .any(|&(_, raised)| raised == alarm as i32)
    }

    /// Rejects a request that an active CORRUPT or NOSPACE alarm forbids. Alarms are replicated, so
    /// every member reaches the same decision.
    fn check_alarms(&self, request: &pb::InternalRaftRequest) -> Result<(), RequestError> {
        let writes_keys = request.put.is_some() || request.txn.is_some();
        if self.has_alarm(pb::AlarmType::Corrupt) {
            let refused = writes_keys
                || request.delete_range.is_some()
                || request.compaction.is_some()
                || request.lease_grant.is_some()
                || request.lease_revoke.is_some();
            if refused {
                return Err(RequestError::Corrupt);
            }
        }
        if self.has_alarm(pb::AlarmType::Nospace) {
            let grows = request.put.is_some()
                || request.lease_grant.is_some()
                || request
                    .txn
                    .as_ref()
                    .is_some_and(|txn| request::txn_cost_bytes(txn) > 0);
            if grows {
                return Err(RequestError::NoSpace);
            }
        }
        Ok(())
    }
}

fn alarm_member((member_id, alarm): (u64, i32)) -> pb::AlarmMember {
    pb::AlarmMember { member_id, alarm }
}

pub(crate) fn quota_cost(request: &pb::InternalRaftRequest) -> u64 {
    if let Some(put) = &request.put {
        return request::put_cost_bytes(put);
    }
    if let Some(txn) = &request.txn {
        return request::txn_cost_bytes(txn);
    }
    if request.lease_grant.is_some() {
        request::LEASE_GRANT_BYTES
    } else {
        0
    }
}

/// Returns the first Raft entries of a new cluster: one conf change in term 1 per initial member.
pub(crate) fn bootstrap_entries(changes: &[raftpb::ConfChange]) -> Vec<raftpb::Entry> {
    (1..)
        .zip(changes)
        .map(|(index, change)| raftpb::Entry::conf_change(1, index, change))
        .collect()
}
