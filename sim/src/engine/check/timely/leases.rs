//! Checks the leader's lease timers: expiry, the remaining TTL that it reports, and lease
//! checkpoints.
//!
//! The deadlines here apply to leases that were granted or renewed during the current healthy
//! period, because no election or stall has extended those. `check::lease` bounds all other leases.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb as pb;

use super::health::{Health, true_ns};
use crate::engine::check::ledger::Committed;
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{Facts, show};

/// The interval at which a leader records the remaining TTL of a long lease in the Raft log.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
/// The number of revocations that a leader has in flight at a time.
const REVOCATIONS_IN_FLIGHT: u64 = 16;
/// With more leases than this, the leader's rate limit can delay a revocation.
const UNTHROTTLED_LEASES_MAX: u64 = 400;

/// The timers of all live leases.
#[derive(Debug, Default)]
pub(crate) struct LeaseTimers {
    has_checkpoints: bool,
    leases: BTreeMap<i64, LeaseTimer>,
    /// The highest number of leases that existed at once.
    count_max: u64,
    /// The term of the last committed entry.
    term: u64,
}

#[derive(Clone, Copy, Debug)]
struct LeaseTimer {
    ttl: Duration,
    granted_ns: u64,
    /// The time of the grant or of the last successful renewal.
    started_ns: u64,
    /// The time of the grant or of the last lease checkpoint. `None` after a renewal, which can make
    /// the next checkpoint unnecessary.
    checkpointed_ns: Option<u64>,
}

/// The simulation time, and the clock rates in parts per million that convert it to TTLs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseClock {
    pub(crate) now_ns: u64,
    pub(crate) leader_rate: u64,
    /// The highest rate that any member's clock has had.
    pub(crate) rate_max: u64,
}

impl LeaseTimers {
    pub(crate) fn new(has_checkpoints: bool) -> Self {
        Self {
            has_checkpoints,
            ..Self::default()
        }
    }

    pub(crate) fn on_committed(
        &mut self,
        facts: &mut Facts,
        health: &Health,
        clock: LeaseClock,
        committed: &Committed,
    ) -> Checked {
        // A leader extends all leases at its first entry, which a stalled disk can delay for long.
        if std::mem::replace(&mut self.term, committed.entry.term) != committed.entry.term {
            self.leases.values_mut().for_each(|it| it.started_ns = 0);
        }
        match committed.response() {
            Some(Response::LeaseGrant(granted)) => {
                let timer = LeaseTimer {
                    ttl: Duration::from_secs(granted.ttl.unsigned_abs()),
                    granted_ns: clock.now_ns,
                    started_ns: clock.now_ns,
                    checkpointed_ns: Some(clock.now_ns),
                };
                self.leases.insert(granted.id, timer);
                self.count_max = self.count_max.max(self.leases.len() as u64);
            }
            Some(Response::LeaseRevoke(_)) => {
                let lease = committed.revoked().expect("the entry revokes a lease");
                if let Some(timer) = self.leases.remove(&lease) {
                    self.check_not_overdue(facts, health, clock, lease, &timer)?;
                }
            }
            Some(Response::Done) => {
                let request = committed.request().lease_checkpoint.unwrap_or_default();
                for checkpoint in request.checkpoints.iter().filter(|it| it.remaining_ttl > 0) {
                    self.on_checkpoint(facts, clock, checkpoint.id)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn on_checkpoint(&mut self, facts: &mut Facts, clock: LeaseClock, lease: i64) -> Checked {
        let Some(timer) = self.leases.get_mut(&lease) else {
            return Ok(());
        };
        timer.checkpointed_ns = timer.checkpointed_ns.and(Some(clock.now_ns));
        let age_ns = clock.now_ns - timer.granted_ns;
        let is_due = age_ns >= true_ns(CHECKPOINT_INTERVAL, clock.rate_max);
        facts.check("timely.lease", is_due, || {
            format!(
                "a lease was checkpointed early: lease {lease} was {:?} old, but the interval is \
                 {CHECKPOINT_INTERVAL:?}",
                Duration::from_nanos(age_ns)
            )
        })
    }

    pub(crate) fn on_renewed(&mut self, now_ns: u64, lease: i64) {
        if let Some(timer) = self.leases.get_mut(&lease) {
            timer.started_ns = now_ns;
            timer.checkpointed_ns = None;
        }
    }

    /// Checks that no lease is overdue for its revocation or its next checkpoint.
    pub(crate) fn poll(&self, facts: &mut Facts, health: &Health, clock: LeaseClock) -> Checked {
        let mut leases = self.leases.iter().take(UNTHROTTLED_LEASES_MAX as usize);
        leases.try_for_each(|(id, timer)| self.check_not_overdue(facts, health, clock, *id, timer))
    }

    fn check_not_overdue(
        &self,
        facts: &mut Facts,
        health: &Health,
        clock: LeaseClock,
        lease: i64,
        timer: &LeaseTimer,
    ) -> Checked {
        if !health.covers(timer.started_ns) || self.count_max > UNTHROTTLED_LEASES_MAX {
            return Ok(());
        }
        let expires_ns = timer.started_ns + true_ns(timer.ttl, clock.leader_rate);
        let interval_ns = true_ns(CHECKPOINT_INTERVAL, clock.leader_rate);
        let checkpointed_ns = timer.checkpointed_ns.filter(|_| self.has_checkpoints);
        let (action, due_ns) = match checkpointed_ns.map(|at_ns| at_ns + interval_ns) {
            // The leader rounds the remaining TTL to seconds, and skips a lease that is about to end.
            Some(due_ns) if due_ns + interval_ns / 10 < expires_ns => ("checkpoint", due_ns),
            _ => ("revocation", expires_ns),
        };
        let batches = 1 + self.count_max / REVOCATIONS_IN_FLIGHT;
        let deadline_ns = due_ns + batches * health.latency_ns(timer.started_ns);
        facts.check(Symptom::LateLeaseAction, clock.now_ns <= deadline_ns, || {
            format!(
                "a lease {action} is late in a healthy cluster: it was due at {} for lease {lease} \
                 (TTL {:?}), but had not been committed {:?} later",
                show::time(due_ns),
                timer.ttl,
                Duration::from_nanos(clock.now_ns - due_ns)
            )
        })
    }

    /// Checks the remaining TTL in a `LeaseTimeToLive` response, which is truncated to seconds.
    pub(crate) fn check_remaining(
        &self,
        facts: &mut Facts,
        health: &Health,
        clock: LeaseClock,
        response: &pb::LeaseTimeToLiveResponse,
    ) -> Checked {
        let timer = self.leases.get(&response.id);
        let Some(timer) =
            timer.filter(|it| health.covers(it.started_ns) && response.granted_ttl > 0)
        else {
            return Ok(());
        };
        let elapsed = Duration::from_nanos(clock.now_ns - timer.started_ns);
        let elapsed = elapsed * clock.leader_rate as u32 / 1_000_000;
        let left = timer.ttl.saturating_sub(elapsed);
        let margin = Duration::from_nanos(health.latency_ns(timer.started_ns));
        let allowed = left.saturating_sub(margin).as_secs()..=(left + margin).as_secs();
        let is_right = allowed.contains(&response.ttl.max(0).unsigned_abs());
        facts.check("lease.known", is_right, || {
            format!(
                "the leader reported the wrong remaining TTL: {} s for lease {}, which had \
                 {left:?} left",
                response.ttl, response.id
            )
        })
    }
}
