//! The leader's timer queues for lease expirations and lease checkpoints.
//!
//! The set `expiries` orders leases by expiry time. Expired leases are therefore found without a
//! scan, and a renewal only has to move one element. Once the leader proposes to revoke a lease,
//! the lease moves from `expiries` to the small `revoking` map.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::primitives::types::{LeaseId, Time};

use super::{REVOKE_RETRY, REVOKE_WINDOW, REVOKES_IN_FLIGHT_MAX, REVOKES_PER_WINDOW};

#[derive(Debug)]
pub(super) struct Schedule {
    /// Leases that are not being revoked, by expiry.
    expiries: BTreeSet<(Time, LeaseId)>,
    /// Leases whose revocation is in flight, with their retry time. Holds at most
    /// [`REVOKES_IN_FLIGHT_MAX`] entries.
    revoking: BTreeMap<LeaseId, Time>,
    /// Lease revocations are rate limited per time window. This is the end of the current window.
    window_end: Time,
    /// The number of revocations that may still be proposed in the current window.
    window_left: usize,
    /// The upcoming lease checkpoints, ordered by due time. In a lease checkpoint, the leader
    /// records the remaining TTL of a lease in the Raft log.
    checkpoints: BTreeSet<(Time, LeaseId)>,
}

impl Schedule {
    pub(super) fn new(now: Time, expiries: &[(Time, LeaseId)]) -> Self {
        Self {
            expiries: expiries.iter().copied().collect(),
            revoking: BTreeMap::new(),
            window_end: now,
            window_left: REVOKES_PER_WINDOW,
            checkpoints: BTreeSet::new(),
        }
    }

    pub(super) fn insert_expiry(&mut self, id: LeaseId, expiry: Time) {
        assert!(
            self.expiries.insert((expiry, id)),
            "a new lease is not scheduled yet"
        );
    }

    /// Returns whether a revocation of the lease is in flight.
    pub(super) fn is_revoking(&self, id: LeaseId) -> bool {
        self.revoking.contains_key(&id)
    }

    /// Postpones the expiry of every lease that is not being revoked.
    pub(super) fn delay(&mut self, by: Duration) {
        let expiries = std::mem::take(&mut self.expiries).into_iter();
        self.expiries = expiries.map(|(at, id)| (at.after(by), id)).collect();
    }

    /// Changes the expiry time of a lease that has not expired.
    pub(super) fn move_expiry(&mut self, id: LeaseId, from: Time, to: Time) {
        assert!(
            self.expiries.remove(&(from, id)),
            "an unexpired lease is in `expiries`"
        );
        self.insert_expiry(id, to);
    }

    /// Reschedules a lease's next checkpoint, which is the Raft entry that records its remaining
    /// TTL. A `from` or `to` of [`Time::NEVER`] stands for "not scheduled".
    pub(super) fn move_checkpoint(&mut self, id: LeaseId, from: Time, to: Time) {
        if from != Time::NEVER {
            assert!(
                self.checkpoints.remove(&(from, id)),
                "the lease's checkpoint time matches the schedule"
            );
        }
        if to != Time::NEVER {
            self.checkpoints.insert((to, id));
        }
    }

    /// Removes a revoked lease from the schedule.
    pub(super) fn remove(&mut self, id: LeaseId, expiry: Time, checkpoint_at: Time) {
        if self.revoking.remove(&id).is_none() {
            assert!(
                self.expiries.remove(&(expiry, id)),
                "a lease is in either `revoking` or `expiries`"
            );
        }
        self.move_checkpoint(id, checkpoint_at, Time::NEVER);
    }

    /// Returns the leases to revoke now. Leases whose revocation is due for a retry come first,
    /// followed by newly expired leases. Returns at most `limit` leases, and fewer if the rate
    /// limit on revocations requires it.
    pub(super) fn expired(&mut self, now: Time, limit: usize) -> Vec<LeaseId> {
        if now >= self.window_end {
            self.window_end = now.after(REVOKE_WINDOW);
            self.window_left = REVOKES_PER_WINDOW;
        }
        let limit = limit.min(self.window_left);
        let mut due = Vec::new();
        for (id, retry_at) in &mut self.revoking {
            if due.len() < limit && *retry_at <= now {
                *retry_at = now.after(REVOKE_RETRY);
                due.push(*id);
            }
        }
        while due.len() < limit
            && self.revoking.len() < REVOKES_IN_FLIGHT_MAX
            && let Some(&(expiry, id)) = self.expiries.first()
            && expiry <= now
        {
            self.expiries.pop_first();
            self.revoking.insert(id, now.after(REVOKE_RETRY));
            due.push(id);
        }
        self.window_left -= due.len();
        due
    }

    /// Returns the next lease that is due for a lease checkpoint, which saves its remaining TTL.
    /// Returns `None` if no lease is due at `now`.
    pub(super) fn next_checkpoint(&self, now: Time) -> Option<LeaseId> {
        let &(at, id) = self.checkpoints.first()?;
        (at <= now).then_some(id)
    }

    /// Returns the next time at which a lease revocation or a lease checkpoint is due.
    pub(super) fn deadline(&self) -> Time {
        let checkpoint = self.checkpoints.first().map_or(Time::NEVER, |(at, _)| *at);
        let retry = self.revoking.values().min().copied().unwrap_or(Time::NEVER);
        let has_capacity = self.revoking.len() < REVOKES_IN_FLIGHT_MAX;
        let expiry = self
            .expiries
            .first()
            .filter(|_| has_capacity)
            .map_or(Time::NEVER, |(at, _)| *at);
        let revoke = retry.min(expiry);
        let revoke = if self.window_left == 0 {
            revoke.max(self.window_end)
        } else {
            revoke
        };
        checkpoint.min(revoke)
    }

    /// Panics unless the schedule matches `leases`, given as (ID, expiry, next checkpoint time).
    pub(super) fn check(&self, leases: impl Iterator<Item = (LeaseId, Time, Time)>) {
        let (mut count, mut checkpoint_count) = (0, 0);
        for (id, expiry, checkpoint_at) in leases {
            count += 1;
            let is_waiting = self.expiries.contains(&(expiry, id));
            assert!(
                is_waiting != self.revoking.contains_key(&id),
                "lease_waits_or_is_revoked: {id:?}"
            );
            if checkpoint_at != Time::NEVER {
                checkpoint_count += 1;
                assert!(
                    self.checkpoints.contains(&(checkpoint_at, id)),
                    "lease_checkpoint_is_scheduled: {id:?}"
                );
            }
        }
        assert_eq!(
            self.expiries.len() + self.revoking.len(),
            count,
            "scheduled_leases_exist"
        );
        assert_eq!(
            self.checkpoints.len(),
            checkpoint_count,
            "scheduled_checkpoints_belong_to_leases"
        );
        assert!(
            self.revoking.len() <= REVOKES_IN_FLIGHT_MAX,
            "revokes_in_flight_are_bounded"
        );
        let latest = self.window_end.after(REVOKE_RETRY);
        assert!(
            self.revoking.values().all(|at| *at <= latest),
            "revocation_has_a_deadline"
        );
    }
}
