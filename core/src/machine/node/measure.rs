//! The counters and apply latencies that are exported as metrics. They never affect the node's
//! behavior.
//!
//! This crate does not read a clock itself. It measures latencies only if the caller supplies a
//! clock through `Config::stopwatch`.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;

use crate::protocol::interface::{Applied, Response};
use crate::state::apply;
use crate::store::mvcc;

/// The number of buckets in [`Counts::lease_ttls`], not counting the final overflow bucket. Each
/// bucket's upper bound is a power of two, in seconds.
pub const LEASE_TTL_BOUNDS: usize = 24;

/// A node's counters since startup. They never decrease, except for the gauges
/// [`Counts::leases`], [`Counts::is_compacting`] and [`Counts::is_checkpoint_awaited`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The store's counters.
    pub store: mvcc::Counts,
    /// The leases that exist now.
    pub leases: u64,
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
    /// The number of heartbeats that were sent at least one heartbeat interval late. A late round
    /// of heartbeats counts once for each follower.
    pub heartbeats_late: u64,
    /// Compactions started.
    pub compactions: u64,
    /// Whether a compaction is in progress.
    pub is_compacting: bool,
    /// Whether a request or a follower waits for a checkpoint.
    pub is_checkpoint_awaited: bool,
}

#[derive(Debug, Default)]
pub(super) struct NodeMetrics {
    pub(super) counts: Counts,
    stopwatch: Option<fn() -> Duration>,
    /// The time at which the node finished applying the previous request in this batch. This time
    /// is reused as the next request's start time, which saves a clock read. A clock read takes a
    /// tenth as long as applying a put.
    previous_end: Option<Duration>,
    applied: Vec<Applied>,
    /// Whether to skip measuring apply latency for the current batch of committed entries. This is
    /// the case for entries that are replayed from the WAL at startup.
    is_untimed: bool,
}

impl NodeMetrics {
    pub(super) fn new(stopwatch: Option<fn() -> Duration>) -> Self {
        Self {
            stopwatch,
            ..Self::default()
        }
    }

    pub(super) fn take_applied(&mut self) -> impl Iterator<Item = Applied> + '_ {
        self.applied.drain(..)
    }

    /// Starts measuring the apply latency of a batch of committed entries. Pass `false` as
    /// `is_timed` for entries that are replayed from the WAL at startup, because they were already
    /// measured before the restart.
    pub(super) fn begin_batch(&mut self, is_timed: bool) {
        self.previous_end = None;
        self.is_untimed = !is_timed;
    }

    /// Returns the time from which to measure the apply latency of the next request in the current
    /// batch, or `None` if timing is disabled.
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

/// Returns the name that etcd's metrics use for the request's operation. Returns `unknown` for a
/// request type that etcd never applies.
pub(super) fn operation(request: &pb::InternalRaftRequest) -> &'static str {
    macro_rules! first_set {
        ($($field:ident => $name:literal,)*) => {
            $(if request.$field.is_some() { $name } else)* { "unknown" }
        };
    }
    // Puts and transactions come first, because nearly all requests are one of them.
    first_set! {
        put => "Put",
        txn => "Txn",
        delete_range => "DeleteRange",
        lease_grant => "LeaseGrant",
        lease_revoke => "LeaseRevoke",
        lease_checkpoint => "LeaseCheckpoint",
        compaction => "Compaction",
        range => "Range",
        alarm => "Alarm",
        cluster_version_set => "ClusterVersionSet",
        cluster_member_attr_set => "ClusterMemberAttrSet",
        downgrade_info_set => "DowngradeInfoSet",
        downgrade_version_test => "DowngradeVersionTest",
        authenticate => "Authenticate",
        auth_enable => "AuthEnable",
        auth_disable => "AuthDisable",
        auth_user_add => "AuthUserAdd",
        auth_user_delete => "AuthUserDelete",
        auth_user_change_password => "AuthUserChangePassword",
        auth_user_grant_role => "AuthUserGrantRole",
        auth_user_get => "AuthUserGet",
        auth_user_revoke_role => "AuthUserRevokeRole",
        auth_role_add => "AuthRoleAdd",
        auth_role_grant_permission => "AuthRoleGrantPermission",
        auth_role_get => "AuthRoleGet",
        auth_role_revoke_permission => "AuthRoleRevokePermission",
        auth_role_delete => "AuthRoleDelete",
        auth_user_list => "AuthUserList",
        auth_role_list => "AuthRoleList",
    }
}
