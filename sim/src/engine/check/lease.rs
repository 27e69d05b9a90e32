//! Checks the safety and liveness of leases. A lease must not expire early, but must expire
//! eventually. Its keys must then be deleted atomically, and later renewals must fail.
//!
//! A lease must last for its TTL, counted from the time at which the last acknowledged grant or
//! renewal request reached a member. The leader measures the TTL on its own clock, which can run
//! fast. The checker therefore computes the minimum lifetime with the fastest clock in the run. A
//! client is allowed to revoke a lease at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;
use quorate_core::store::mvcc::View;
use quorate_proto::etcdserverpb as pb;

use super::ledger::Ledger;
use super::state::everything;
use super::symptoms::Symptom;
use super::{Checked, Facts, show};

const SECOND: u64 = 1_000_000_000;
/// A margin for the rounding in conversions between clocks.
const ROUNDING_NS: u128 = 1_000;
/// Clock rates, in parts per million of true speed. `RATE_NOMINAL` is the rate of an accurate
/// clock, and `RATE_MIN` is that of the slowest simulated clock.
const RATE_NOMINAL: u64 = 1_000_000;
const RATE_MIN: u64 = 900_000;
/// The maximum time between a lease's deadline and the commit of its revocation, in a healthy
/// cluster. The limit is long enough for lost proposals to be retried.
const EXPIRY_DELAY_NS_MAX: u64 = 8 * SECOND;
/// The interval at which a leader checkpoints the remaining TTL of a lease.
const CHECKPOINT_INTERVAL_NS: u64 = 300 * SECOND;

/// Verifies that leases expire at the right time and delete the right keys. This checker tracks
/// every lease that a committed Raft entry has granted.
#[derive(Debug)]
pub struct Leases {
    leases: BTreeMap<i64, TrackedLease>,
    /// The leases that a client has tried to revoke, whether or not the request succeeded.
    revoke_requested: BTreeSet<i64>,
    /// The ID of each lease that expired or was revoked, keyed by the Raft index of its revocation.
    ended_at: BTreeMap<u64, i64>,
    /// The highest clock speed that any member has had so far. A value of 1,000,000 means that the
    /// clock does not drift.
    rate_max: u64,
    /// The last committed index that this checker has processed.
    processed_index: u64,
    /// The simulated time of each leader election.
    elected_ns: Vec<u64>,
    /// Whether lease checkpointing is enabled.
    has_checkpoints: bool,
    /// The election timeout, from which the checker computes a strict deadline for each lease's
    /// expiry. `None` disables that check. The deadline is valid only if lease checkpointing is
    /// enabled and the run's only faults are leadership transfers.
    stable_election_ns: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct TrackedLease {
    ttl: i64,
    /// The time at which the latest acknowledged grant or renewal request reached a member, or 0 if
    /// none was acknowledged. The lease must last for its TTL from this time.
    acknowledged_from_ns: u64,
    /// The time of the lease's grant, or the time at which the latest renewal request reached a
    /// member. Even a renewal that got no response counts, because it might have extended the
    /// lease.
    extended_ns: u64,
    ended_ns: Option<u64>,
}

/// An acknowledged grant or renewal, which guarantees that the lease lasts for its TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The lease ID.
    pub lease: i64,
    /// The TTL in the response, in seconds.
    pub ttl: i64,
    /// The time at which the request arrived at the responding member. The TTL counts from this
    /// time.
    pub came_ns: u64,
}

impl Default for Leases {
    fn default() -> Self {
        Self {
            leases: BTreeMap::new(),
            revoke_requested: BTreeSet::new(),
            ended_at: BTreeMap::new(),
            rate_max: RATE_NOMINAL,
            processed_index: 0,
            elected_ns: Vec::new(),
            has_checkpoints: false,
            stable_election_ns: None,
        }
    }
}

impl Leases {
    /// Creates the checker for a cluster with lease checkpointing.
    ///
    /// If leadership transfers are the run's only faults, pass the election timeout as
    /// `election_ns`. The checker then enforces a stricter deadline for the expiry of each lease.
    /// For all other runs, pass `None`, because that deadline does not hold in them.
    pub(crate) fn with_checkpoints(election_ns: Option<u64>) -> Self {
        Self {
            has_checkpoints: true,
            stable_election_ns: election_ns,
            ..Self::default()
        }
    }

    /// Records that a member has become leader.
    pub fn on_leader(&mut self, now_ns: u64) {
        self.elected_ns.push(now_ns);
    }

    /// Records the speed of a member's monotonic clock. A `rate` of 1,000,000 means no drift. The
    /// checker keeps only the highest rate of any member, because the fastest clock determines how
    /// early a lease can expire.
    pub(crate) fn on_rate(&mut self, rate: u64) {
        self.rate_max = self.rate_max.max(rate);
    }

    /// Returns the highest clock rate that any member has had, in parts per million.
    pub(crate) fn rate_max(&self) -> u64 {
        self.rate_max
    }

    /// Records that a client has requested the revocation of `lease`.
    pub(crate) fn on_revoke_requested(&mut self, lease: i64) {
        self.revoke_requested.insert(lease);
    }

    /// Records that a renewal request for `lease` has arrived at a member.
    pub(crate) fn on_renewal_requested(&mut self, now_ns: u64, lease: i64) {
        if let Some(tracked) = self.leases.get_mut(&lease) {
            tracked.extended_ns = now_ns;
        }
    }

    /// Returns the last committed index that this checker has processed.
    pub(crate) fn processed_index(&self) -> u64 {
        self.processed_index
    }

    /// Processes the Raft entries that were committed since the last call. For each entry that
    /// revokes an expired lease, checks that the lease expired neither too early nor too late.
    pub fn follow(&mut self, facts: &mut Facts, now_ns: u64, ledger: &Ledger) -> Checked {
        while let Some(committed) = ledger.get(self.processed_index + 1) {
            self.processed_index += 1;
            match committed.response() {
                Some(Response::LeaseGrant(granted)) => {
                    let tracked = TrackedLease {
                        ttl: granted.ttl,
                        extended_ns: now_ns,
                        ..TrackedLease::default()
                    };
                    self.leases.insert(granted.id, tracked);
                }
                Some(Response::LeaseRevoke(_)) => {
                    let lease = committed.revoked().expect("the entry revokes a lease");
                    self.ended_at.insert(self.processed_index, lease);
                    self.on_end(facts, now_ns, lease)?;
                }
                Some(Response::Done) => {
                    let request = committed.request();
                    let is_allowed = self.has_checkpoints || request.lease_checkpoint.is_none();
                    facts.check("lease.noted", is_allowed, || {
                        format!(
                            "a lease checkpoint was committed at index {}, but lease \
                             checkpointing is disabled",
                            self.processed_index
                        )
                    })?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn on_end(&mut self, facts: &mut Facts, now_ns: u64, lease: i64) -> Checked {
        let tracked = self.leases.get_mut(&lease);
        let tracked = tracked.expect("a revoked lease was granted earlier");
        tracked.ended_ns = Some(now_ns);
        if self.revoke_requested.contains(&lease) {
            return Ok(());
        }
        let tracked = *tracked;
        self.check_not_late(facts, lease, &tracked, now_ns)?;
        self.check_not_early(facts, lease, &tracked, now_ns)
    }

    /// Checks that a lease did not expire late. If lease checkpoints are enabled, leaders
    /// periodically replicate each lease's remaining TTL. A new leader must then continue from that
    /// remaining TTL, and must not restart the full TTL.
    fn check_not_late(
        &self,
        facts: &mut Facts,
        lease: i64,
        tracked: &TrackedLease,
        ended_ns: u64,
    ) -> Checked {
        let Some(election_ns) = self.stable_election_ns else {
            return Ok(());
        };
        let is_earlier = |at_ns: &u64| *at_ns < tracked.extended_ns;
        let since = &self.elected_ns[self.elected_ns.partition_point(is_earlier)..];
        // A new leader restores the remaining TTL from the last lease checkpoint. Each leader
        // change therefore extends the lease by the time that has passed since that checkpoint. The
        // leader that handled the last renewal might not have checkpointed the lease at all, so
        // `first_ns` allows a whole checkpoint interval for the first leader change.
        let uncheckpointed = since.windows(2).map(|terms| {
            let tenure_ns = (terms[1] - terms[0]).saturating_sub(EXPIRY_DELAY_NS_MAX);
            tenure_ns % CHECKPOINT_INTERVAL_NS
        });
        let first_ns = since.first().map_or(0, |_| CHECKPOINT_INTERVAL_NS);
        let changes_ns = since.len() as u64 * 2 * (election_ns + EXPIRY_DELAY_NS_MAX);
        let ttl_ns = true_duration_ns(tracked.ttl, RATE_MIN) + EXPIRY_DELAY_NS_MAX;
        let deadline_ns =
            tracked.extended_ns + ttl_ns + first_ns + uncheckpointed.sum::<u64>() + changes_ns;
        facts.check("lease.ends", ended_ns <= deadline_ns, || {
            format!(
                "lease {lease} (TTL {} s) expired late, at {}, but with lease checkpoints it had \
                 to expire by {}",
                tracked.ttl,
                show::time(ended_ns),
                show::time(deadline_ns)
            )
        })
    }

    fn check_not_early(
        &self,
        facts: &mut Facts,
        lease: i64,
        tracked: &TrackedLease,
        ended_ns: u64,
    ) -> Checked {
        // A member's clock can speed up after the grant or renewal was acknowledged, which makes
        // the lease expire sooner. So compute the earliest valid expiry with the fastest clock rate
        // of the whole run.
        let deadline_ns =
            tracked.acknowledged_from_ns + true_duration_ns(tracked.ttl, self.rate_max);
        let is_promised = tracked.acknowledged_from_ns > 0;
        let has_lasted = !is_promised || ended_ns >= deadline_ns;
        facts.check("lease.never-early", has_lasted, || {
            format!(
                "lease {lease} expired at {}, but its TTL of {} s from the grant or renewal \
                 at {} lasts until {} even on the fastest clock",
                show::time(ended_ns),
                tracked.ttl,
                show::time(tracked.acknowledged_from_ns),
                show::time(deadline_ns)
            )
        })
    }

    /// Checks a timer of the newest leader, which shows `remaining` for `lease`. A timer that is too
    /// short is a violation even if a renewal later hides it.
    pub(crate) fn check_timer(
        &self,
        facts: &mut Facts,
        now_ns: u64,
        lease: i64,
        remaining: Duration,
    ) -> Checked {
        let Some(tracked) = self.leases.get(&lease) else {
            return Ok(());
        };
        let promised_ns =
            tracked.acknowledged_from_ns + true_duration_ns(tracked.ttl, self.rate_max);
        let left_ns = remaining.as_nanos() * u128::from(RATE_NOMINAL) / u128::from(self.rate_max);
        let lasts = u128::from(now_ns) + left_ns + ROUNDING_NS >= u128::from(promised_ns);
        facts.check(Symptom::ShortLeaseTimer, lasts || tracked.acknowledged_from_ns == 0, || {
            format!(
                "the leader's timer is too short: lease {lease} has {remaining:?} left at {}, but \
                 its TTL of {} s from the grant or renewal at {} lasts until {}",
                show::time(now_ns),
                tracked.ttl,
                show::time(tracked.acknowledged_from_ns),
                show::time(promised_ns)
            )
        })
    }

    /// Checks and records a lease renewal that a member acknowledged. The lease must not have
    /// expired or been revoked before the renewal request arrived.
    pub(crate) fn check_renewal(&mut self, facts: &mut Facts, promise: Promise) -> Checked {
        let ended_ns = self.leases.get(&promise.lease).and_then(|it| it.ended_ns);
        let is_alive = ended_ns.is_none_or(|ended_ns| promise.came_ns <= ended_ns);
        facts.check("lease.renewal", is_alive, || {
            format!(
                "a renewal of lease {} arrived at {} and succeeded, but the lease had expired or \
                 been revoked at {}",
                promise.lease,
                show::time(promise.came_ns),
                show::time(ended_ns.unwrap_or_default())
            )
        })?;
        self.on_promise(facts, promise)
    }

    /// Checks an acknowledged grant or renewal against the lease in the committed Raft log. Also
    /// records that the lease must not expire before its TTL has passed.
    pub(crate) fn on_promise(&mut self, facts: &mut Facts, promise: Promise) -> Checked {
        let (lease, ttl, arrived_ns) = (promise.lease, promise.ttl, promise.came_ns);
        let tracked = self.leases.get_mut(&lease);
        facts.check(Symptom::UnknownLease, tracked.is_some(), || {
            format!(
                "a client was told that lease {lease} has a TTL of {ttl} s, but that lease was \
                 never granted"
            )
        })?;
        let tracked = tracked.expect("the check above found the lease");
        facts.check(Symptom::WrongTtl, tracked.ttl == ttl, || {
            format!(
                "a response reported a TTL of {ttl} s for lease {lease}, but the lease was \
                 granted with {} s",
                tracked.ttl
            )
        })?;
        tracked.acknowledged_from_ns = tracked.acknowledged_from_ns.max(arrived_ns);
        let tracked = *tracked;
        // The lease may have expired while the response was in flight. If so, check now that it
        // lasted as long as this response guarantees.
        if let Some(ended_ns) = tracked.ended_ns
            && !self.revoke_requested.contains(&lease)
        {
            self.check_not_early(facts, lease, &tracked, ended_ns)?;
        }
        Ok(())
    }

    /// Checks that no lease is overdue for expiration. The cluster must have been healthy, with a
    /// single leader, since `since_ns`. Returns whether all leases have expired or been revoked.
    pub(crate) fn check_all_expire(
        &self,
        facts: &mut Facts,
        now_ns: u64,
        since_ns: u64,
        election_ns: u64,
    ) -> Checked<bool> {
        let mut all_ended = true;
        for (lease, tracked) in &self.leases {
            let ttl_ns = true_duration_ns(tracked.ttl, RATE_MIN);
            let deadline_ns =
                since_ns.max(tracked.extended_ns) + ttl_ns + 2 * election_ns + EXPIRY_DELAY_NS_MAX;
            let has_ended = tracked.ended_ns.is_some();
            facts.check("lease.ends", has_ended || now_ns <= deadline_ns, || {
                format!(
                    "lease {lease} (TTL {} s) still exists at {}, but it was last granted or \
                     renewed at {} and had to expire by {}",
                    tracked.ttl,
                    show::time(now_ns),
                    show::time(tracked.extended_ns),
                    show::time(deadline_ns)
                )
            })?;
            all_ended &= has_ended;
        }
        Ok(all_ended)
    }

    /// Returns the granted TTL of `lease` in seconds, or `None` if it was never granted.
    pub fn granted(&self, lease: i64) -> Option<i64> {
        self.leases.get(&lease).map(|tracked| tracked.ttl)
    }

    /// Returns whether `lease` has expired or been revoked, or `None` if it was never granted.
    pub fn has_ended(&self, lease: i64) -> Option<bool> {
        let tracked = self.leases.get(&lease)?;
        Some(tracked.ended_ns.is_some())
    }

    /// Returns the longest TTL of any live lease, converted to nanoseconds of simulation time.
    /// Members' clocks drift, so the result is the time that the TTL takes to elapse on the slowest
    /// possible clock.
    pub(crate) fn longest_ns(&self) -> u64 {
        let live = self.leases.values().filter(|it| it.ended_ns.is_none());
        let longest = live.map(|tracked| true_duration_ns(tracked.ttl, RATE_MIN));
        longest.max().unwrap_or(0)
    }

    /// Checks the lease revocations that a member applied at the Raft indexes
    /// `before + 1..=applied`. Each revocation must delete all keys attached to the lease and no
    /// other keys, in a single revision.
    pub(crate) fn check_keys(
        &self,
        facts: &mut Facts,
        ledger: &Ledger,
        member: MemberId,
        (before, applied): (u64, u64),
        view: &View,
    ) -> Checked {
        for (index, lease) in self.ended_at.range(before + 1..=applied) {
            let (earlier, after) = (ledger.at(index - 1).revision, ledger.at(*index).revision);
            let at = |revision| {
                let request = pb::RangeRequest {
                    revision,
                    ..everything()
                };
                view.range(&request).ok()
            };
            let (Some(kvs_before), Some(kvs_after)) = (at(earlier), at(after)) else {
                continue; // Compaction has removed one of the two revisions.
            };
            let expected = kvs_before.kvs.iter().filter(|kv| kv.lease != *lease);
            facts.check("lease.keys", expected.clone().eq(&kvs_after.kvs), || {
                let expected: Vec<_> = expected.cloned().collect();
                let difference = show::keys_difference(&kvs_after.kvs, &expected);
                let difference =
                    difference.unwrap_or_else(|| show::difference(&kvs_after.kvs, &expected));
                format!(
                    "{} has the wrong keys after revoking lease {lease} at revision {after}: \
                     {difference}",
                    show::member(member)
                )
            })?;
        }
        Ok(())
    }
}

/// Returns how many nanoseconds of simulated time pass while a member's clock advances by
/// `seconds`. `rate` is that clock's speed, in parts per million.
fn true_duration_ns(seconds: i64, rate: u64) -> u64 {
    let exact = u128::from(seconds.unsigned_abs()) * u128::from(SECOND) * u128::from(RATE_NOMINAL);
    u64::try_from(exact / u128::from(rate)).unwrap_or(u64::MAX / 4)
}

#[cfg(test)]
mod tests {
    use quorate_core::store::mvcc::Store;

    use super::*;
    use crate::engine::check::fixtures::*;

    fn promise(arrived_ns: u64) -> Promise {
        Promise {
            lease: 7,
            ttl: 2,
            came_ns: arrived_ns,
        }
    }

    /// Returns a checker in which lease 7, with a TTL of 2 s, was granted at time 1 s and renewed
    /// at time 2 s.
    fn renewed() -> (Leases, Ledger, Facts) {
        let (ledger, mut leases) = (ledger_of([grant(7, 2)]), Leases::default());
        let mut facts = Facts::new();
        leases.follow(&mut facts, SECOND, &ledger).unwrap();
        leases.on_promise(&mut facts, promise(SECOND)).unwrap();
        leases.on_renewal_requested(2 * SECOND, 7);
        leases
            .check_renewal(&mut facts, promise(2 * SECOND))
            .unwrap();
        (leases, ledger, facts)
    }

    #[test]
    fn detects_expiry_before_renewed_ttl() {
        for (at_ns, rate, holds) in [
            (3 * SECOND, RATE_NOMINAL, false),
            (4 * SECOND, RATE_NOMINAL, true),
            (4 * SECOND - SECOND / 10, 1_100_000, true),
            (3 * SECOND + SECOND / 2, 1_100_000, false),
        ] {
            let (mut leases, mut ledger, mut facts) = renewed();
            leases.on_rate(rate);
            commit(&mut ledger, revoke(7));
            let result = leases.follow(&mut facts, at_ns, &ledger);
            assert_eq!(result.is_ok(), holds, "{at_ns} {rate}");
        }
    }

    #[test]
    fn detects_ttl_reset_by_each_leader_despite_checkpoints() {
        const MINUTE: u64 = 60 * SECOND;
        let ended = |at_ns| {
            let mut ledger = ledger_of([grant(7, 1800)]);
            let mut leases = Leases::with_checkpoints(Some(SECOND));
            leases.follow(&mut Facts::new(), SECOND, &ledger).unwrap();
            for at in [6, 12, 18, 24] {
                leases.on_leader(at * MINUTE);
            }
            commit(&mut ledger, revoke(7));
            leases.follow(&mut Facts::new(), at_ns, &ledger).is_ok()
        };
        // The TTL is 30 minutes, and the leader changes at minutes 6, 12, 18 and 24. The remaining
        // TTL is checkpointed every 5 minutes, so the leader changes should delay the expiry by
        // only a few minutes in total. The checker must therefore accept an expiry at minute 38. It
        // must reject an expiry at minute 54 (24 + 30), because that would mean that the last
        // leader reset the lease to its full TTL.
        assert!(ended(38 * MINUTE) && !ended(54 * MINUTE));
    }

    #[test]
    fn client_may_revoke_before_ttl() {
        let (mut leases, mut ledger, mut facts) = renewed();
        leases.on_revoke_requested(7);
        commit(&mut ledger, revoke(7));
        leases.follow(&mut facts, 2 * SECOND, &ledger).unwrap();
    }

    #[test]
    fn detects_renewal_acknowledged_after_expiry() {
        let (mut leases, mut ledger, mut facts) = renewed();
        commit(&mut ledger, revoke(7));
        leases.follow(&mut facts, 5 * SECOND, &ledger).unwrap();
        let late = leases.check_renewal(&mut facts, promise(5 * SECOND + 1));
        assert_eq!(violated(late), "lease.renewal");
        let concurrent = leases.check_renewal(&mut facts, promise(4 * SECOND));
        assert_eq!(violated(concurrent), "lease.never-early");
        let unknown = Promise {
            lease: 8,
            ..promise(1)
        };
        let unknown = leases.check_renewal(&mut facts, unknown);
        assert_eq!(violated(unknown), "lease.renewal");
    }

    #[test]
    fn detects_lease_that_never_expires() {
        let (leases, _, mut facts) = renewed();
        let mut check = |now_ns| leases.check_all_expire(&mut facts, now_ns, 0, SECOND);
        assert_eq!(check(5 * SECOND), Ok(false));
        assert_eq!(violated(check(60 * SECOND)), "lease.ends");
    }

    #[test]
    fn detects_revocation_that_deletes_too_few_or_too_many_keys() {
        let (mut leases, mut ledger, mut facts) = renewed();
        for (key, lease) in [("a", 7), ("b", 7), ("c", 0)] {
            commit(&mut ledger, put_with_lease(key, "", lease));
        }
        commit(&mut ledger, revoke(7));
        leases.follow(&mut facts, 9 * SECOND, &ledger).unwrap();
        for (deleted, holds) in [
            (&["a", "b"][..], true),
            (&["a"], false),
            (&["a", "b", "c"], false),
        ] {
            let mut store = Store::new();
            for (key, lease) in [("a", 7), ("b", 7), ("c", 0)] {
                store_put(&mut store, key, "", lease);
            }
            store_delete(&mut store, deleted);
            let checked = leases.check_keys(&mut facts, &ledger, A, (0, 5), &store.view());
            assert_eq!(checked.is_ok(), holds, "{deleted:?}");
        }
    }

    #[test]
    fn detects_a_timer_that_ignores_a_renewal() {
        let (mut leases, facts) = (Leases::default(), &mut Facts::new());
        leases.follow(facts, 0, &ledger_of([grant(7, 5)])).unwrap();
        let renewal = Promise {
            lease: 7,
            ttl: 5,
            came_ns: 2 * SECOND,
        };
        leases.check_renewal(facts, renewal).unwrap();
        let mut check = |left| leases.check_timer(facts, 3 * SECOND, 7, Duration::from_secs(left));
        check(4).unwrap();
        assert_eq!(violated(check(2)), "lease.never-early");
    }
}
