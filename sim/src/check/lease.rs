//! Leases: never too early, never for ever, with all their keys at once, and over when they are over.
//!
//! A lease is promised to last for its TTL from the moment at which the grant or the renewal that was acknowledged last
//! had come to a member. The leader that ends it measures that with a clock of its own, which may run a little fast;
//! the fastest that was seen sets the shortest time that a TTL may take. What a client ends itself may end at any time.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::boundary::Response;
use quorate_core::mvcc::View;
use quorate_core::types::MemberId;
use quorate_proto::{decode, etcdserverpb as pb};

use super::ledger::Ledger;
use super::state::everything;
use super::{Facts, Violation, show};

const SECOND: u64 = 1_000_000_000;
/// Clocks run at this rate when they are right, and this slow at the slowest.
const RATE_NOMINAL: u64 = 1_000_000;
const RATE_MIN: u64 = 900_000;
/// What the end of a lease may take after its time, in a cluster that works: proposing, and proposing again what was
/// lost.
const EXPIRY_DELAY_NS_MAX: u64 = 8 * SECOND;
/// From one note of what is left to the next.
const CHECKPOINT_INTERVAL_NS: u64 = 300 * SECOND;

/// What is known of all leases.
#[derive(Debug)]
pub struct Leases {
    leases: BTreeMap<i64, TrackedLease>,
    /// Leases that a client wanted to end, whatever came of it.
    revoke_requested: BTreeSet<i64>,
    /// The lease that ended at each index of the log.
    ended_at: BTreeMap<u64, i64>,
    /// The rate of the fastest clock so far.
    rate_max: u64,
    /// How far the ledger was read.
    processed_index: u64,
    /// When members began to lead.
    elected_ns: Vec<u64>,
    /// Whether leaders note what is left.
    has_checkpoints: bool,
    /// The election timeout, if they do and nothing but hand-overs keeps them from it.
    with_checkpoints: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct TrackedLease {
    ttl: i64,
    /// When the request came that was acknowledged last; 0 if none was.
    acknowledged_from_ns: u64,
    /// The last time that anybody did something that may make it longer.
    extended_ns: u64,
    ended_ns: Option<u64>,
}

/// An acknowledgement that a lease lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The lease.
    pub lease: i64,
    /// For so many seconds.
    pub ttl: i64,
    /// From when on: when the request came to the member that answers.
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
            with_checkpoints: None,
        }
    }
}

impl Leases {
    /// Those of a cluster whose leaders note what is left; with its election timeout, if nothing goes wrong there.
    pub fn with_checkpoints(election_ns: Option<u64>) -> Self {
        Self {
            has_checkpoints: true,
            with_checkpoints: election_ns,
            ..Self::default()
        }
    }

    /// A member begins to lead.
    pub fn on_leader(&mut self, now_ns: u64) {
        self.elected_ns.push(now_ns);
    }

    /// Some member's monotonic clock runs at this rate, in a million.
    pub fn on_rate(&mut self, rate: u64) {
        self.rate_max = self.rate_max.max(rate);
    }

    /// A client asks for the end of a lease.
    pub fn on_revoke_requested(&mut self, lease: i64) {
        self.revoke_requested.insert(lease);
    }

    /// A renewal has come somewhere.
    pub fn on_renewal_requested(&mut self, now_ns: u64, lease: i64) {
        if let Some(tracked) = self.leases.get_mut(&lease) {
            tracked.extended_ns = now_ns;
        }
    }

    /// How far the log was read.
    pub fn processed_index(&self) -> u64 {
        self.processed_index
    }

    /// Reads what the log has committed since the last time.
    pub fn follow(
        &mut self,
        facts: &mut Facts,
        now_ns: u64,
        ledger: &Ledger,
    ) -> Result<(), Violation> {
        while let Some(committed) = ledger.get(self.processed_index + 1) {
            self.processed_index += 1;
            match &committed.applied {
                Some((_, Ok(Response::LeaseGrant(granted)))) => {
                    let tracked = TrackedLease {
                        ttl: granted.ttl,
                        extended_ns: now_ns,
                        ..TrackedLease::default()
                    };
                    self.leases.insert(granted.id, tracked);
                }
                Some((_, Ok(Response::LeaseRevoke(_)))) => {
                    let lease = committed.revoked().expect("the entry of its result");
                    self.ended_at.insert(self.processed_index, lease);
                    self.on_end(facts, now_ns, lease)?;
                }
                Some((_, Ok(Response::Done))) => {
                    let request = decode::<pb::InternalRaftRequest>(committed.entry.payload());
                    let request = request.expect("entries are requests");
                    let is_allowed = self.has_checkpoints || request.lease_checkpoint.is_none();
                    facts.expect("lease.noted", is_allowed, || {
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

    fn on_end(&mut self, facts: &mut Facts, now_ns: u64, lease: i64) -> Result<(), Violation> {
        let tracked = self.leases.get_mut(&lease);
        let tracked = tracked.expect("a lease that ends was granted");
        tracked.ended_ns = Some(now_ns);
        if self.revoke_requested.contains(&lease) {
            return Ok(());
        }
        let tracked = *tracked;
        self.check_not_late(facts, lease, &tracked, now_ns)?;
        self.check_not_early(facts, lease, &tracked, now_ns)
    }

    /// A new leader goes on from the last note of what is left, not from the whole TTL.
    fn check_not_late(
        &self,
        facts: &mut Facts,
        lease: i64,
        tracked: &TrackedLease,
        ended_ns: u64,
    ) -> Result<(), Violation> {
        let Some(election_ns) = self.with_checkpoints else {
            return Ok(());
        };
        let first = self
            .elected_ns
            .partition_point(|at| *at < tracked.extended_ns);
        let since = &self.elected_ns[first..];
        // Who leads for long loses only what came after its last note; the first one may have made none yet.
        let uncheckpointed = since.windows(2).map(|terms| {
            let tenure_ns = (terms[1] - terms[0]).saturating_sub(EXPIRY_DELAY_NS_MAX);
            tenure_ns % CHECKPOINT_INTERVAL_NS
        });
        let first_ns = if since.is_empty() {
            0
        } else {
            CHECKPOINT_INTERVAL_NS
        };
        let changes_ns = since.len() as u64 * 2 * (election_ns + EXPIRY_DELAY_NS_MAX);
        let ttl_ns = true_duration_ns(tracked.ttl, RATE_MIN) + EXPIRY_DELAY_NS_MAX;
        let deadline_ns =
            tracked.extended_ns + ttl_ns + first_ns + uncheckpointed.sum::<u64>() + changes_ns;
        facts.expect("lease.ends", ended_ns <= deadline_ns, || {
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
    ) -> Result<(), Violation> {
        // The clock may have become fast after the promise.
        let deadline_ns =
            tracked.acknowledged_from_ns + true_duration_ns(tracked.ttl, self.rate_max);
        let is_promised = tracked.acknowledged_from_ns > 0;
        facts.expect(
            "lease.never-early",
            !is_promised || ended_ns >= deadline_ns,
            || {
                format!(
                    "lease {lease} expired at {}, but its TTL of {} s from the grant or renewal \
                     at {} lasts until {} even on the fastest clock",
                    show::time(ended_ns),
                    tracked.ttl,
                    show::time(tracked.acknowledged_from_ns),
                    show::time(deadline_ns)
                )
            },
        )
    }

    /// A grant is acknowledged.
    pub fn on_granted(&mut self, facts: &mut Facts, promise: Promise) -> Result<(), Violation> {
        self.on_promise(facts, promise)
    }

    /// A renewal is acknowledged.
    pub fn on_renewed(&mut self, facts: &mut Facts, promise: Promise) -> Result<(), Violation> {
        let ended_ns = self
            .leases
            .get(&promise.lease)
            .and_then(|tracked| tracked.ended_ns);
        let is_alive = ended_ns.is_none_or(|ended_ns| promise.came_ns <= ended_ns);
        facts.expect("lease.renewal", is_alive, || {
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

    fn on_promise(&mut self, facts: &mut Facts, promise: Promise) -> Result<(), Violation> {
        let Promise {
            lease,
            ttl,
            came_ns: arrived_ns,
        } = promise;
        let tracked = self.leases.get_mut(&lease);
        facts.expect("lease.renewal", tracked.is_some(), || {
            format!(
                "a client was told that lease {lease} has a TTL of {ttl} s, but that lease was \
                 never granted"
            )
        })?;
        let tracked = tracked.expect("just looked at");
        facts.expect("lease.renewal", tracked.ttl == ttl, || {
            format!(
                "a response reported a TTL of {ttl} s for lease {lease}, but the lease was \
                 granted with {} s",
                tracked.ttl
            )
        })?;
        tracked.acknowledged_from_ns = tracked.acknowledged_from_ns.max(arrived_ns);
        let tracked = *tracked;
        // It may have ended while the answer was on its way.
        if let Some(ended_ns) = tracked.ended_ns
            && !self.revoke_requested.contains(&lease)
        {
            self.check_not_early(facts, lease, &tracked, ended_ns)?;
        }
        Ok(())
    }

    /// In a cluster that has worked since `since_ns` under one leader: each lease ends in time. `true` if all have ended.
    pub fn check_all_expire(
        &self,
        facts: &mut Facts,
        now_ns: u64,
        since_ns: u64,
        election_ns: u64,
    ) -> Result<bool, Violation> {
        let mut all_ended = true;
        for (lease, tracked) in &self.leases {
            let ttl_ns = true_duration_ns(tracked.ttl, RATE_MIN);
            let deadline_ns =
                since_ns.max(tracked.extended_ns) + ttl_ns + 2 * election_ns + EXPIRY_DELAY_NS_MAX;
            let has_ended = tracked.ended_ns.is_some();
            facts.expect("lease.ends", has_ended || now_ns <= deadline_ns, || {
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

    /// The TTL that a lease was granted, if it ever was.
    pub fn granted(&self, lease: i64) -> Option<i64> {
        self.leases.get(&lease).map(|tracked| tracked.ttl)
    }

    /// Whether a lease has ended; `None` if it was never granted.
    pub fn has_ended(&self, lease: i64) -> Option<bool> {
        let tracked = self.leases.get(&lease)?;
        Some(tracked.ended_ns.is_some())
    }

    /// How long the longest lease that is left may last, by the slowest clock.
    pub fn longest_ns(&self) -> u64 {
        let live = self.leases.values().filter(|it| it.ended_ns.is_none());
        let longest = live.map(|tracked| true_duration_ns(tracked.ttl, RATE_MIN));
        longest.max().unwrap_or(0)
    }

    /// A member has applied the entries after `before` up to `applied`: where a lease ended, its keys are gone, in one
    /// revision that did nothing else.
    pub fn check_keys(
        &self,
        facts: &mut Facts,
        ledger: &Ledger,
        member: MemberId,
        (before, applied): (u64, u64),
        view: &View,
    ) -> Result<(), Violation> {
        for (index, lease) in self.ended_at.range(before + 1..=applied) {
            let (after, _) = ledger.revisions_at(*index).expect("it was committed");
            let (earlier, _) = ledger.revisions_at(*index - 1).expect("it was committed");
            let at = |revision| {
                let request = pb::RangeRequest {
                    revision,
                    ..everything()
                };
                view.range(&request).ok()
            };
            let (Some(kvs_before), Some(kvs_after)) = (at(earlier), at(after)) else {
                continue; // A compaction has taken it away.
            };
            let expected = kvs_before.kvs.iter().filter(|kv| kv.lease != *lease);
            facts.expect("lease.keys", expected.clone().eq(&kvs_after.kvs), || {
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

/// How long a clock of this rate needs for some seconds.
fn true_duration_ns(seconds: i64, rate: u64) -> u64 {
    let exact = u128::from(seconds.unsigned_abs()) * u128::from(SECOND) * u128::from(RATE_NOMINAL);
    u64::try_from(exact / u128::from(rate)).unwrap_or(u64::MAX / 4)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message as _;
    use quorate_core::mvcc::Store;
    use quorate_core::types::LeaseId;
    use quorate_proto::raftpb::Entry;

    use super::*;
    use crate::model::Model;

    fn push(ledger: &mut Ledger, fill: impl FnOnce(&mut pb::InternalRaftRequest)) {
        let index = ledger.last() + 1;
        let mut request = pb::InternalRaftRequest {
            id: index,
            ..pb::InternalRaftRequest::default()
        };
        fill(&mut request);
        ledger.push(Entry::normal(
            1,
            index,
            Bytes::from(request.encode_to_vec()),
        ));
    }

    fn grant(ledger: &mut Ledger, id: i64) {
        push(ledger, |request| {
            request.lease_grant = Some(pb::LeaseGrantRequest { id, ttl: 2 });
        });
    }

    fn revoke(ledger: &mut Ledger, id: i64) {
        push(ledger, |request| {
            request.lease_revoke = Some(pb::LeaseRevokeRequest { id });
        });
    }

    fn put(ledger: &mut Ledger, key: &'static str, lease: i64) {
        push(ledger, |request| {
            request.put = Some(pb::PutRequest {
                key: key.into(),
                lease,
                ..pb::PutRequest::default()
            });
        });
    }

    fn promise(arrived_ns: u64) -> Promise {
        Promise {
            lease: 7,
            ttl: 2,
            came_ns: arrived_ns,
        }
    }

    /// Lease 7, granted and promised at second 1, renewed at second 2.
    fn renewed() -> (Leases, Ledger, Facts) {
        let (mut ledger, mut leases) = (Ledger::new(Model::new(1)), Leases::default());
        let mut facts = Facts::new();
        grant(&mut ledger, 7);
        leases.follow(&mut facts, SECOND, &ledger).unwrap();
        leases.on_granted(&mut facts, promise(SECOND)).unwrap();
        leases.on_renewal_requested(2 * SECOND, 7);
        leases.on_renewed(&mut facts, promise(2 * SECOND)).unwrap();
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
            revoke(&mut ledger, 7);
            let result = leases.follow(&mut facts, at_ns, &ledger);
            assert_eq!(result.is_ok(), holds, "{at_ns} {rate}");
        }
    }

    #[test]
    fn detects_ttl_reset_by_each_leader_despite_checkpoints() {
        const MINUTE: u64 = 60 * SECOND;
        let ended = |at_ns| {
            let (mut ledger, mut leases) = (
                Ledger::new(Model::new(1)),
                Leases::with_checkpoints(Some(SECOND)),
            );
            push(&mut ledger, |request| {
                request.lease_grant = Some(pb::LeaseGrantRequest { id: 7, ttl: 1800 });
            });
            leases.follow(&mut Facts::new(), SECOND, &ledger).unwrap();
            for at in [6, 12, 18, 24] {
                leases.on_leader(at * MINUTE);
            }
            revoke(&mut ledger, 7);
            leases.follow(&mut Facts::new(), at_ns, &ledger).is_ok()
        };
        // Three leaders lose the minute after their last note.
        assert!(ended(38 * MINUTE) && !ended(54 * MINUTE));
    }

    #[test]
    fn client_may_revoke_before_ttl() {
        let (mut leases, mut ledger, mut facts) = renewed();
        leases.on_revoke_requested(7);
        revoke(&mut ledger, 7);
        leases.follow(&mut facts, 2 * SECOND, &ledger).unwrap();
    }

    #[test]
    fn detects_renewal_acknowledged_after_expiry() {
        let (mut leases, mut ledger, mut facts) = renewed();
        revoke(&mut ledger, 7);
        leases.follow(&mut facts, 5 * SECOND, &ledger).unwrap();
        let late = leases.on_renewed(&mut facts, promise(5 * SECOND + 1));
        assert_eq!(late.unwrap_err().property, "lease.renewal");
        let concurrent = leases.on_renewed(&mut facts, promise(4 * SECOND));
        assert_eq!(concurrent.unwrap_err().property, "lease.never-early");
        let unknown = Promise {
            lease: 8,
            ..promise(1)
        };
        let unknown = leases.on_renewed(&mut facts, unknown);
        assert_eq!(unknown.unwrap_err().property, "lease.renewal");
    }

    #[test]
    fn detects_lease_that_never_expires() {
        let (leases, _, mut facts) = renewed();
        let mut check = |now_ns| leases.check_all_expire(&mut facts, now_ns, 0, SECOND);
        assert_eq!(check(5 * SECOND), Ok(false));
        assert_eq!(check(60 * SECOND).unwrap_err().property, "lease.ends");
    }

    #[test]
    fn detects_revocation_that_deletes_too_few_or_too_many_keys() {
        let (mut leases, mut ledger, mut facts) = renewed();
        for (key, lease) in [("a", 7), ("b", 7), ("c", 0)] {
            put(&mut ledger, key, lease);
        }
        revoke(&mut ledger, 7);
        leases.follow(&mut facts, 9 * SECOND, &ledger).unwrap();
        for (deleted, holds) in [
            (&["a", "b"][..], true),
            (&["a"], false),
            (&["a", "b", "c"], false),
        ] {
            let mut store = Store::new();
            for (key, lease) in [("a", 7), ("b", 7), ("c", 0)] {
                let mut write = store.begin();
                write.put(key.as_bytes(), b"", LeaseId(lease));
                write.end();
            }
            let mut write = store.begin();
            for key in deleted {
                write.delete_range(key.as_bytes(), b"", |_, _| {});
            }
            write.end();
            let (view, member) = (store.view(), MemberId(1));
            let checked = leases.check_keys(&mut facts, &ledger, member, (0, 5), &view);
            assert_eq!(checked.is_ok(), holds, "{deleted:?}");
        }
    }
}
