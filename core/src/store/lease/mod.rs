//! Lease management: the lease table, attached keys and, on the leader, expiration.
//!
//! The [`Lessor`] keeps two kinds of state separate:
//!
//! - Replicated state: each lease's ID, granted TTL, checkpointed remaining TTL and attached keys.
//!   Only applied entries change it.
//! - Leader-local state: expiry times, revocations in flight and the checkpoint schedule. It
//!   depends on the leader's clock.
//!
//! Time never changes replicated state directly. The leader *proposes* revocations
//! ([`Lessor::expired`]) and lease checkpoints, which record the remaining TTL
//! ([`Lessor::due_checkpoints`]). They take effect when they are applied. Leases never expire on
//! followers.
//!
//! A lease never expires early: it lasts at least its TTL after the last acknowledged renewal. A
//! new leader restarts each lease with its full or checkpointed TTL plus an election timeout.
//!
//! This module never proposes entries, deletes keys or reads a clock itself.

#[cfg(test)]
mod property_tests;
mod schedule;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::{etcdserverpb as pb, leasepb};

use crate::primitives::error::RequestError;
use crate::primitives::types::{LeaseId, Time};

use schedule::Schedule;

/// The maximum TTL in seconds, the same as in etcd. Converted to nanoseconds, this TTL still fits
/// in an `i64`.
pub const TTL_MAX: i64 = 9_000_000_000;
/// The maximum number of revocations of expired leases that may be in flight, that is, proposed but
/// not yet applied.
pub(crate) const REVOKES_IN_FLIGHT_MAX: usize = 128;
/// The maximum number of revocations proposed within one [`REVOKE_WINDOW`].
pub(crate) const REVOKES_PER_WINDOW: usize = 10_000;
/// The rate limiting window for [`REVOKES_PER_WINDOW`].
pub(crate) const REVOKE_WINDOW: Duration = Duration::from_millis(500);
/// The delay after which a revocation that has not been applied is proposed again.
pub(crate) const REVOKE_RETRY: Duration = Duration::from_secs(3);
/// The interval between lease checkpoints, which record a lease's remaining TTL in the Raft log. A
/// lease whose TTL is shorter than this interval is never checkpointed.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The maximum number of lease checkpoints in one Raft entry.
pub(crate) const CHECKPOINTS_PER_ENTRY: usize = 1000;
/// After a leader change, the new leader spreads out the expiry times of the existing leases, so
/// that at most this many fall in any one second. The figure is etcd's.
const EXPIRIES_PER_SECOND: usize = 750;

/// The configuration of a lessor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The minimum TTL in seconds; shorter TTLs are raised to it. Must be equal on all members,
    /// because the granted TTL is replicated state.
    pub ttl_min: i64,
    /// Whether the leader records remaining TTLs in the Raft log (feature gate `LeaseCheckpoint`).
    pub checkpoint: bool,
}

impl Config {
    /// Creates a configuration whose minimum TTL is 1.5 election timeouts, rounded up to seconds,
    /// so that a lease outlives an election.
    pub fn new(tick: Duration, election_ticks: u32, checkpoint: bool) -> Self {
        let shortest = tick * (election_ticks * 3 / 2);
        let rounded_up = shortest.as_secs() + u64::from(shortest.subsec_nanos() > 0);
        Self {
            ttl_min: i64::try_from(rounded_up)
                .expect("the election timeout in seconds fits in an i64"),
            checkpoint,
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self::new(Duration::from_millis(100), 10, false)
    }
}

/// The result of [`Lessor::renew`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was reset to its full TTL, given in seconds.
    Renewed(i64),
    /// The lease cannot be renewed yet, because a lease checkpoint (committed or pending) records a
    /// shorter remaining TTL. A new leader would use that shorter TTL and so undo the renewal. The
    /// caller must propose the enclosed checkpoint, which clears the recorded TTL, and retry the
    /// renewal after that checkpoint is applied.
    ClearFirst(pb::LeaseCheckpoint),
    /// The lease has expired but is not revoked yet. The caller must wait and then retry the
    /// renewal. The retry returns `Unknown` once the lease is revoked, or `NotLeader` once this
    /// member has lost leadership.
    Expired,
    /// The lease does not exist. The client receives TTL 0.
    Unknown,
    /// This member is not the leader, and only the leader renews leases.
    NotLeader,
}

/// A member's lease table, with the attached keys and, on the leader, the expiration schedule.
#[derive(Debug, Default)]
pub struct Lessor {
    config: Config,
    leases: BTreeMap<LeaseId, Lease>,
    /// Attached keys, sorted by lease and then by key. Every lease ID here is also in `leases`.
    attachments: BTreeSet<(LeaseId, Box<[u8]>)>,
    /// The expiration schedule. `Some` only on the leader.
    schedule: Option<Schedule>,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    /// The granted TTL in seconds.
    ttl: i64,
    /// The remaining TTL in seconds from the last lease checkpoint, or 0 if there is none.
    remaining_ttl: i64,
    /// The time at which the lease expires. Valid only on the leader.
    expiry: Time,
    /// The time at which the leader will next propose a lease checkpoint, which replicates the
    /// remaining TTL. [`Time::NEVER`] if none is scheduled.
    checkpoint_at: Time,
    /// The checkpoints of this lease that are proposed but not yet applied.
    in_flight: InFlightCheckpoints,
}

/// Counts the checkpoints of one lease that have been proposed and might still be applied. A lease
/// checkpoint is a Raft entry that sets or clears the lease's stored remaining TTL.
///
/// The lessor is not told when a proposal is dropped, so the counts can be too high. They are never
/// too low. Overcounting is harmless: it only makes a renewal propose one unnecessary checkpoint to
/// clear the stored TTL.
#[derive(Clone, Copy, Debug, Default)]
struct InFlightCheckpoints {
    /// The number of in-flight lease checkpoints that record a remaining TTL, as opposed to
    /// clearing it.
    updates: u32,
    /// The number of in-flight lease checkpoints that clear the lease's saved remaining TTL.
    clears: u32,
    /// The number of in-flight checkpoints that clear the saved TTL and were proposed before the
    /// latest update. An update is a checkpoint that saves a TTL. These checkpoints are applied
    /// before that update, so they cannot erase the TTL that it saves.
    clears_before_last_update: u32,
}

impl InFlightCheckpoints {
    fn on_update_proposed(&mut self) {
        self.updates += 1;
        self.clears_before_last_update = self.clears;
    }

    fn on_clear_proposed(&mut self) {
        self.clears += 1;
    }

    fn on_applied(&mut self, remaining_ttl: i64) {
        if remaining_ttl > 0 {
            self.updates = self.updates.saturating_sub(1);
            return;
        }
        self.clears = self.clears.saturating_sub(1);
        if self.clears_before_last_update > 0 {
            self.clears_before_last_update -= 1;
        } else {
            self.updates = 0;
        }
    }
}

impl Lease {
    fn new(ttl: i64, remaining_ttl: i64) -> Self {
        Self {
            ttl,
            remaining_ttl,
            expiry: Time::NEVER,
            checkpoint_at: Time::NEVER,
            in_flight: InFlightCheckpoints::default(),
        }
    }
}

impl Lessor {
    /// Creates an empty lessor in follower mode.
    pub fn new(config: Config) -> Self {
        assert!(config.ttl_min > 0, "the minimum TTL must be positive");
        Self {
            config,
            ..Self::default()
        }
    }

    /// Restores a lessor. `leases` is the lease table from a `db` file, and `attachments` pairs
    /// each live key that has a lease with that lease's ID. A key stays unattached if its lease is
    /// not in `leases`.
    pub fn restore(
        config: Config,
        leases: impl IntoIterator<Item = leasepb::Lease>,
        attachments: impl IntoIterator<Item = (LeaseId, Bytes)>,
    ) -> Self {
        let mut lessor = Self::new(config);
        let entry = |it: leasepb::Lease| (LeaseId(it.id), Lease::new(it.ttl, it.remaining_ttl));
        lessor.leases = leases.into_iter().map(entry).collect();
        for (id, key) in attachments {
            lessor.attach(id, &key);
        }
        lessor
    }

    /// Returns the leases in the form in which a `db` file stores them. They are sorted by ID, with
    /// IDs compared as signed integers.
    pub fn export(&self) -> impl Iterator<Item = leasepb::Lease> + '_ {
        let row = |(id, lease): (&LeaseId, &Lease)| leasepb::Lease {
            id: id.0,
            ttl: lease.ttl,
            remaining_ttl: lease.remaining_ttl,
        };
        self.leases.iter().map(row)
    }

    /// Returns the number of leases.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Returns whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Applies a lease grant. Returns the granted TTL in seconds.
    pub fn grant(&mut self, now: Time, id: LeaseId, ttl: i64) -> Result<i64, RequestError> {
        if id == LeaseId(0) {
            return Err(RequestError::LeaseNotFound);
        }
        if ttl > TTL_MAX {
            return Err(RequestError::LeaseTTLTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(RequestError::LeaseExist);
        }
        let ttl = ttl.max(self.config.ttl_min);
        self.leases.insert(id, Lease::new(ttl, 0));
        self.schedule_expiry(now, id, ttl);
        Ok(ttl)
    }

    /// Applies a lease revocation. Returns the attached keys, which the caller must delete in this
    /// order in one transaction.
    pub fn revoke(&mut self, id: LeaseId) -> Result<Vec<Bytes>, RequestError> {
        let lease = self.leases.remove(&id).ok_or(RequestError::LeaseNotFound)?;
        if let Some(schedule) = &mut self.schedule {
            schedule.remove(id, lease.expiry, lease.checkpoint_at);
        }
        Ok(self.detach_first(id, usize::MAX))
    }

    /// Applies a lease checkpoint, which records the lease's remaining TTL in seconds. A
    /// `remaining_ttl` of 0 clears the recorded TTL.
    pub fn checkpoint(&mut self, now: Time, id: LeaseId, remaining_ttl: i64) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        lease.remaining_ttl = remaining_ttl;
        lease.in_flight.on_applied(remaining_ttl);
        self.schedule_checkpoint(now, id);
    }

    /// Returns whether the lease exists.
    pub fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    /// Attaches a key to a lease, and returns whether the lease exists. Copies the key, so that the
    /// request's buffer can be freed.
    pub fn attach(&mut self, id: LeaseId, key: impl AsRef<[u8]>) -> bool {
        let exists = self.leases.contains_key(&id);
        if exists {
            self.attachments.insert((id, Box::from(key.as_ref())));
        }
        exists
    }

    /// Detaches a key from a lease. Does nothing if the key is not attached.
    pub fn detach(&mut self, id: LeaseId, key: &[u8]) {
        self.attachments.remove(&(id, Box::from(key)));
    }

    /// Detaches and returns the first `limit` keys of a lease, in byte order.
    pub(crate) fn detach_first(&mut self, id: LeaseId, limit: usize) -> Vec<Bytes> {
        let attached = self.attachments.extract_if(attachment_range(id), |_| true);
        attached.take(limit).map(|(_, key)| key.into()).collect()
    }

    /// Returns the keys attached to a lease, in byte order.
    pub fn keys(&self, id: LeaseId) -> impl Iterator<Item = &[u8]> {
        self.attachments
            .range(attachment_range(id))
            .map(|(_, key)| &**key)
    }

    /// Returns the first key at or after `from` that is attached to a lease.
    pub(crate) fn first_key_from(&self, id: LeaseId, from: &[u8]) -> Option<&[u8]> {
        let (lease, key) = self.attachments.range((id, Box::from(from))..).next()?;
        (*lease == id).then_some(key)
    }

    /// Resets a lease to its full TTL, if this member is the leader and the lease has not expired.
    pub fn renew(&mut self, now: Time, id: LeaseId) -> Renewal {
        let Some(schedule) = &mut self.schedule else {
            return Renewal::NotLeader;
        };
        let Some(lease) = self.leases.get_mut(&id) else {
            return Renewal::Unknown;
        };
        if lease.expiry <= now {
            return Renewal::Expired;
        }
        if lease.remaining_ttl > 0 || lease.in_flight.updates > 0 {
            lease.in_flight.on_clear_proposed();
            return Renewal::ClearFirst(pb::LeaseCheckpoint {
                id: id.0,
                remaining_ttl: 0,
            });
        }
        let ttl = lease.ttl.max(self.config.ttl_min);
        let expiry = now.after(seconds(ttl));
        schedule.move_expiry(id, lease.expiry, expiry);
        lease.expiry = expiry;
        Renewal::Renewed(ttl)
    }

    /// Returns whether this lease's saved remaining TTL is about to be cleared. A lease checkpoint
    /// is a Raft proposal that saves or clears a lease's remaining TTL. The result is `true` if
    /// both conditions hold:
    ///
    /// - A lease checkpoint that clears the value has been proposed but not yet applied (see
    ///   [`Renewal::ClearFirst`]).
    /// - No lease checkpoint that saves a new value has been proposed since.
    pub(crate) fn is_clearing(&self, id: LeaseId) -> bool {
        let in_flight = self.leases.get(&id).map(|lease| lease.in_flight);
        in_flight.is_some_and(|it| it.clears > it.clears_before_last_update)
    }

    /// Returns a lease's remaining TTL and, if `keys` is set, its keys. The caller sets the
    /// response header. Fails with `LeaderChanged` if this member is not the leader.
    ///
    /// The TTL is truncated to whole seconds, and can be negative for an expired lease that is not
    /// revoked yet. An unknown lease gives TTL -1 rather than an error.
    pub fn time_to_live(
        &self,
        now: Time,
        id: LeaseId,
        keys: bool,
    ) -> Result<pb::LeaseTimeToLiveResponse, RequestError> {
        if self.schedule.is_none() {
            return Err(RequestError::LeaderChanged);
        }
        let mut response = pb::LeaseTimeToLiveResponse {
            id: id.0,
            ttl: -1,
            ..Default::default()
        };
        if let Some(lease) = self.leases.get(&id) {
            let left = i128::from(lease.expiry.0) - i128::from(now.0);
            response.ttl = i64::try_from(left / 1_000_000_000)
                .expect("64-bit nanoseconds fit in an i64 as seconds");
            response.granted_ttl = lease.ttl.max(self.config.ttl_min);
            if keys {
                response.keys = self.keys(id).map(Bytes::copy_from_slice).collect();
            }
        }
        Ok(response)
    }

    /// Returns all lease IDs, sorted by expiry time on the leader and by ID on followers.
    pub fn leases(&self) -> Vec<LeaseId> {
        if self.schedule.is_none() {
            return self.leases.keys().copied().collect();
        }
        let leases = self.leases.iter();
        let mut by_expiry: Vec<_> = leases.map(|(id, lease)| (lease.expiry, *id)).collect();
        by_expiry.sort_unstable();
        by_expiry.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns whether the lessor is in leader mode. Leases expire only in that mode.
    pub fn is_leader(&self) -> bool {
        self.schedule.is_some()
    }

    /// Returns each lease with the time at which it expires, if this member is the leader.
    pub(crate) fn expiries(&self) -> impl Iterator<Item = (LeaseId, Time)> {
        let leases = self.leases.iter().filter(|_| self.is_leader());
        leases.map(|(id, lease)| (*id, lease.expiry))
    }

    /// Starts the expiry timers of all leases. Call this method when this member has become the
    /// leader and has applied all entries of earlier terms.
    ///
    /// A lease expires after its remaining TTL plus `extend`, which is the election timeout. The
    /// remaining TTL comes from the lease's last checkpoint. A lease without a checkpoint gets its
    /// full TTL.
    pub fn promote(&mut self, now: Time, extend: Duration) {
        let ttl_min = self.config.ttl_min;
        let base = now.after(extend);
        let row = |(id, lease): (&LeaseId, &Lease)| {
            (base.after(seconds(lease.ttl_at_promotion(ttl_min))), *id)
        };
        let mut expiries: Vec<_> = self.leases.iter().map(row).collect();
        expiries.sort_unstable();
        spread_expiries(&mut expiries);
        let mut schedule = Schedule::new(now, &expiries);
        // Sort by ID to iterate in lockstep with `leases`. With a million leases, looking up each
        // ID in the map would take longer than an election timeout.
        expiries.sort_unstable_by_key(|(_, id)| *id);
        for ((id, lease), (expiry, _)) in self.leases.iter_mut().zip(expiries) {
            lease.expiry = expiry;
            lease.in_flight = InFlightCheckpoints::default();
            lease.checkpoint_at = lease.next_checkpoint(self.config, now);
            schedule.move_checkpoint(*id, Time::NEVER, lease.checkpoint_at);
        }
        self.schedule = Some(schedule);
    }

    /// Postpones the expiration of every lease by the duration `by`, except for leases that are
    /// being revoked. Call this method after the leader has stalled, because the renewals that
    /// arrived during the stall have not been processed yet.
    pub(crate) fn prolong(&mut self, by: Duration) {
        let Some(schedule) = &mut self.schedule else {
            return;
        };
        for (id, lease) in &mut self.leases {
            if !schedule.is_revoking(*id) {
                lease.expiry = lease.expiry.after(by);
            }
        }
        schedule.delay(by);
    }

    /// Stops expiring leases, because this member has lost leadership.
    pub(crate) fn demote(&mut self) {
        self.schedule = None;
    }

    /// Returns up to `limit` expired leases, for which the caller must propose revocations. A lease
    /// that still exists after [`REVOKE_RETRY`] is returned again.
    pub fn expired(&mut self, now: Time, limit: usize) -> Vec<LeaseId> {
        self.schedule
            .as_mut()
            .map_or_else(Vec::new, |schedule| schedule.expired(now, limit))
    }

    /// Returns up to [`CHECKPOINTS_PER_ENTRY`] lease checkpoints that are due, for the caller to
    /// propose as one entry. Call it until the result is empty.
    pub(crate) fn due_checkpoints(&mut self, now: Time) -> Vec<pb::LeaseCheckpoint> {
        let Some(schedule) = &mut self.schedule else {
            return Vec::new();
        };
        let mut checkpoints = Vec::new();
        while checkpoints.len() < CHECKPOINTS_PER_ENTRY {
            let Some(id) = schedule.next_checkpoint(now) else {
                break;
            };
            let lease = self.leases.get_mut(&id).expect("the lease exists");
            let next = now.after(CHECKPOINT_INTERVAL);
            schedule.move_checkpoint(id, lease.checkpoint_at, next);
            lease.checkpoint_at = next;
            let left = lease.expiry.since(now);
            let remaining_ttl = i64::try_from(left.as_nanos().div_ceil(1_000_000_000))
                .expect("a TTL fits in an i64");
            if !left.is_zero() && remaining_ttl < lease.ttl {
                lease.in_flight.on_update_proposed();
                checkpoints.push(pb::LeaseCheckpoint {
                    id: id.0,
                    remaining_ttl,
                });
            }
        }
        checkpoints
    }

    /// Returns the next time at which to call [`Lessor::expired`] and [`Lessor::due_checkpoints`].
    pub fn deadline(&self) -> Time {
        self.schedule
            .as_ref()
            .map_or(Time::NEVER, Schedule::deadline)
    }

    /// Checks the invariants, and panics with the name of a violated one.
    pub fn check(&self) {
        for (id, Lease { in_flight, .. }) in &self.leases {
            assert!(
                in_flight.clears_before_last_update <= in_flight.clears,
                "clears_before_last_update_are_in_flight: {id:?}"
            );
        }
        for (id, _) in &self.attachments {
            assert!(
                self.leases.contains_key(id),
                "attached_lease_exists: {id:?}"
            );
        }
        let Some(schedule) = &self.schedule else {
            return;
        };
        let expiries = self
            .leases
            .iter()
            .map(|(id, lease)| (*id, lease.expiry, lease.checkpoint_at));
        schedule.check(expiries);
    }

    /// Schedules a new lease's expiry and its first lease checkpoint, which replicates the
    /// remaining TTL through Raft. Does nothing on a follower.
    fn schedule_expiry(&mut self, now: Time, id: LeaseId, ttl: i64) {
        let Some(schedule) = &mut self.schedule else {
            return;
        };
        let lease = self.leases.get_mut(&id).expect("the lease exists");
        lease.expiry = now.after(seconds(ttl));
        schedule.insert_expiry(id, lease.expiry);
        self.schedule_checkpoint(now, id);
    }

    fn schedule_checkpoint(&mut self, now: Time, id: LeaseId) {
        let Some(schedule) = &mut self.schedule else {
            return;
        };
        let lease = self.leases.get_mut(&id).expect("the lease exists");
        let at = lease.next_checkpoint(self.config, now);
        schedule.move_checkpoint(id, lease.checkpoint_at, at);
        lease.checkpoint_at = at;
    }
}

impl Lease {
    /// Returns the time of the next lease checkpoint, which replicates this lease's remaining TTL
    /// through Raft. Returns [`Time::NEVER`] if the lease needs no checkpoint.
    fn next_checkpoint(&self, config: Config, now: Time) -> Time {
        match config.checkpoint
            && seconds(self.ttl_at_promotion(config.ttl_min)) > CHECKPOINT_INTERVAL
        {
            true => now.after(CHECKPOINT_INTERVAL),
            false => Time::NEVER,
        }
    }

    /// Returns the TTL in seconds that a new leader must give this lease. If the lease has been
    /// checkpointed, returns the remaining TTL that its last checkpoint recorded. Otherwise returns
    /// the larger of the full TTL and `ttl_min`.
    fn ttl_at_promotion(&self, ttl_min: i64) -> i64 {
        if self.remaining_ttl > 0 {
            self.remaining_ttl
        } else {
            self.ttl.max(ttl_min)
        }
    }
}

/// Postpones expiry times so that at most [`EXPIRIES_PER_SECOND`] leases expire within any one
/// second. `expiries` must be sorted by time. Without this spreading, all leases with the same TTL
/// would expire at once after an election.
fn spread_expiries(expiries: &mut [(Time, LeaseId)]) {
    for at in EXPIRIES_PER_SECOND..expiries.len() {
        let earliest = expiries[at - EXPIRIES_PER_SECOND]
            .0
            .after(Duration::from_secs(1));
        expiries[at].0 = expiries[at].0.max(earliest);
    }
}

/// Returns the bounds of one lease's entries in `Lessor::attachments`.
fn attachment_range(id: LeaseId) -> impl RangeBounds<(LeaseId, Box<[u8]>)> {
    let end = id.0.checked_add(1).map_or(Bound::Unbounded, |next| {
        Bound::Excluded((LeaseId(next), Box::default()))
    });
    (Bound::Included((id, Box::default())), end)
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(
        u64::try_from(ttl).expect("a TTL is raised to the minimum, which is positive"),
    )
}
