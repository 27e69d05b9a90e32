//! Counters and apply latencies for metrics. The node's behavior never depends on them.
//!
//! The core has no clock, so latencies are measured only if the driver supplies one with
//! [`Node::set_stopwatch`].

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;

use super::Node;
use crate::apply;
use crate::boundary::Response;
use crate::mvcc;

/// The number of bounded buckets in [`Counts::lease_ttls`]. Their bounds are powers of two, in
/// seconds.
pub const LEASE_TTL_BOUNDS: usize = 24;

/// A node's counters since startup. All are monotonic, except [`Counts::is_compacting`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The store's counters.
    pub store: mvcc::Counts,
    /// Leases granted.
    pub leases_granted: u64,
    /// Leases revoked, including expired ones.
    pub leases_revoked: u64,
    /// Leases renewed while this member was the leader.
    pub leases_renewed: u64,
    /// Expired leases whose revocation this member proposed as the leader.
    pub leases_expired: u64,
    /// A histogram of granted TTLs. Bucket `n` counts TTLs in `(2^(n-1), 2^n]` seconds, and the
    /// last bucket counts all larger ones.
    pub lease_ttls: [u64; LEASE_TTL_BOUNDS + 1],
    /// The sum of the granted TTLs, in seconds.
    pub lease_ttl_seconds: u64,
    /// Heartbeats sent more than one interval late, counted per follower.
    pub heartbeats_late: u64,
    /// Compactions started.
    pub compactions: u64,
    /// Whether a compaction is in progress.
    pub is_compacting: bool,
}

/// The latency sample of one applied request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The operation's name in etcd's metrics.
    pub operation: &'static str,
    /// Whether the request succeeded.
    pub succeeded: bool,
    /// The time spent applying the request.
    pub took: Duration,
}

#[derive(Debug, Default)]
pub(super) struct NodeMetrics {
    pub(super) counts: Counts,
    stopwatch: Option<fn() -> Duration>,
    /// The end time of the previous request in this batch, reused as the next start time. Reading
    /// the clock costs a tenth as much as applying a put.
    previous_end: Option<Duration>,
    applied: Vec<Applied>,
    /// Whether timing is disabled for the current batch.
    is_untimed: bool,
}

impl NodeMetrics {
    /// Starts a batch of entries. Replayed batches are not timed, because the previous process
    /// already measured them.
    pub(super) fn begin_batch(&mut self, is_timed: bool) {
        (self.previous_end, self.is_untimed) = (None, !is_timed);
    }

    /// Returns the start time of the batch's next request, or `None` if timing is disabled.
    pub(super) fn start_time(&self) -> Option<Duration> {
        self.previous_end.or_else(|| self.now())
    }

    fn now(&self) -> Option<Duration> {
        let stopwatch = self.stopwatch.filter(|_| !self.is_untimed);
        stopwatch.map(|stopwatch| stopwatch())
    }

    /// Updates the counters and latency samples for an applied request.
    pub(super) fn applied(
        &mut self,
        started_at: Option<Duration>,
        operation: &'static str,
        applied: &apply::ApplyResult,
    ) {
        match applied {
            Ok(Response::LeaseGrant(granted)) => self.record_lease_grant(granted.ttl),
            Ok(Response::LeaseRevoke(_)) => self.counts.leases_revoked += 1,
            Ok(Response::Compact(_)) => self.counts.compactions += 1,
            _ => {}
        }
        self.previous_end = self.now();
        if let (Some(started_at), Some(ended_at)) = (started_at, self.previous_end) {
            let took = ended_at.saturating_sub(started_at);
            let succeeded = applied.is_ok();
            self.applied.push(Applied {
                operation,
                succeeded,
                took,
            });
        }
    }

    fn record_lease_grant(&mut self, ttl: i64) {
        let seconds = u64::try_from(ttl).expect("a granted TTL is not negative");
        let bound = (0..LEASE_TTL_BOUNDS).find(|bound| seconds <= 1 << bound);
        self.counts.leases_granted += 1;
        self.counts.lease_ttls[bound.unwrap_or(LEASE_TTL_BOUNDS)] += 1;
        self.counts.lease_ttl_seconds += seconds;
    }
}

impl Node {
    /// Sets a monotonic clock for measuring apply latency. The driver must then drain the samples
    /// with [`Self::take_applied`] after each flush.
    pub fn set_stopwatch(&mut self, stopwatch: fn() -> Duration) {
        self.metrics.stopwatch = Some(stopwatch);
    }

    /// Returns the node's counters.
    pub fn counts(&self) -> Counts {
        Counts {
            store: self.state.store.counts(),
            is_compacting: self.state.store.is_compacting(),
            ..self.metrics.counts
        }
    }

    /// Drains the latency samples of the requests applied since the last call.
    pub fn take_applied(&mut self) -> impl Iterator<Item = Applied> + '_ {
        self.metrics.applied.drain(..)
    }
}

/// Returns a request's operation name in etcd's metrics, or `unknown` for a kind that etcd never
/// applies.
pub(super) fn operation(request: &pb::InternalRaftRequest) -> &'static str {
    // Fast path: nearly all requests are puts or transactions, and the other fields are spread over
    // many cache lines.
    match (&request.put, &request.txn) {
        (Some(_), _) => return "Put",
        (_, Some(_)) => return "Txn",
        _ => {}
    }
    let kinds = [
        (request.delete_range.is_some(), "DeleteRange"),
        (request.lease_grant.is_some(), "LeaseGrant"),
        (request.lease_revoke.is_some(), "LeaseRevoke"),
        (request.lease_checkpoint.is_some(), "LeaseCheckpoint"),
        (request.compaction.is_some(), "Compaction"),
        (request.range.is_some(), "Range"),
        (request.alarm.is_some(), "Alarm"),
        (request.cluster_version_set.is_some(), "ClusterVersionSet"),
        (
            request.cluster_member_attr_set.is_some(),
            "ClusterMemberAttrSet",
        ),
        (request.downgrade_info_set.is_some(), "DowngradeInfoSet"),
        (
            request.downgrade_version_test.is_some(),
            "DowngradeVersionTest",
        ),
    ];
    let known = kinds.iter().find(|(is_set, _)| *is_set);
    known.map_or_else(|| auth_operation(request), |(_, name)| name)
}

fn auth_operation(request: &pb::InternalRaftRequest) -> &'static str {
    let kinds = [
        (request.authenticate.is_some(), "Authenticate"),
        (request.auth_enable.is_some(), "AuthEnable"),
        (request.auth_disable.is_some(), "AuthDisable"),
        (request.auth_user_add.is_some(), "AuthUserAdd"),
        (request.auth_user_delete.is_some(), "AuthUserDelete"),
        (
            request.auth_user_change_password.is_some(),
            "AuthUserChangePassword",
        ),
        (request.auth_user_grant_role.is_some(), "AuthUserGrantRole"),
        (request.auth_user_get.is_some(), "AuthUserGet"),
        (
            request.auth_user_revoke_role.is_some(),
            "AuthUserRevokeRole",
        ),
        (request.auth_role_add.is_some(), "AuthRoleAdd"),
        (
            request.auth_role_grant_permission.is_some(),
            "AuthRoleGrantPermission",
        ),
        (request.auth_role_get.is_some(), "AuthRoleGet"),
        (
            request.auth_role_revoke_permission.is_some(),
            "AuthRoleRevokePermission",
        ),
        (request.auth_role_delete.is_some(), "AuthRoleDelete"),
        (request.auth_user_list.is_some(), "AuthUserList"),
        (request.auth_role_list.is_some(), "AuthRoleList"),
    ];
    let known = kinds.iter().find(|(is_set, _)| *is_set);
    known.map_or("unknown", |(_, name)| name)
}
