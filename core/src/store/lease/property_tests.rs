//! Property test: under random grants, renewals, checkpoints and elections, a lease never expires
//! before the TTL that was acknowledged to its client.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::tests::{ELECTION_TIMEOUT, at, leader};
use super::*;

#[derive(Clone, Debug)]
enum Step {
    Grant(i64, i64),
    Revoke(i64),
    Renew(i64),
    Expire { applied: bool },
    Checkpoint,
    Apply,
    Elect { log_lost: bool },
    AdvanceMs(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (1..8i64, prop_oneof![1..20i64, 200..900i64]).prop_map(|(id, ttl)| Step::Grant(id, ttl)),
        (1..8i64).prop_map(Step::Revoke),
        (1..8i64).prop_map(Step::Renew),
        any::<bool>().prop_map(|applied| Step::Expire { applied }),
        Just(Step::Checkpoint),
        Just(Step::Apply),
        any::<bool>().prop_map(|log_lost| Step::Elect { log_lost }),
        prop_oneof![1..5_000u64, 100_000..400_000u64].prop_map(Step::AdvanceMs),
    ]
}

/// The test state: a leader's `Lessor` (its lease manager), the pending lease checkpoints, and the
/// TTLs that were acknowledged to clients.
#[derive(Debug)]
struct Harness {
    lessor: Lessor,
    now: u64,
    /// The earliest allowed expiry of each lease in milliseconds, by lease ID.
    promised: BTreeMap<i64, u64>,
    /// Lease checkpoints that have been proposed but not yet applied. The flag is true if a lease
    /// renewal is waiting for that checkpoint.
    pending: Vec<(pb::LeaseCheckpoint, bool)>,
}

impl Harness {
    fn promise(&mut self, id: i64, ttl: i64) {
        self.promised
            .insert(id, self.now + u64::try_from(ttl).unwrap() * 1000);
    }

    fn renew(&mut self, id: i64) {
        match self.lessor.renew(at(self.now), LeaseId(id)) {
            Renewal::Renewed(ttl) => self.promise(id, ttl),
            Renewal::ClearFirst(checkpoint) => self.pending.push((checkpoint, true)),
            Renewal::Expired => assert!(self.promised[&id] <= self.now),
            Renewal::Unknown => assert!(!self.promised.contains_key(&id)),
            Renewal::NotLeader => panic!("the lessor must be in leader mode"),
        }
    }

    fn apply(&mut self, renewals_alive: bool) {
        for (checkpoint, renews) in std::mem::take(&mut self.pending) {
            self.lessor.checkpoint(
                at(self.now),
                LeaseId(checkpoint.id),
                checkpoint.remaining_ttl,
            );
            if renews && renewals_alive {
                self.renew(checkpoint.id);
            }
        }
    }

    /// Applies all pending lease checkpoints. Call this method before a grant or revocation, to
    /// mimic the order of a real Raft log: the checkpoints were proposed first, so they are applied
    /// first. An old checkpoint then never affects a later lease with the same ID.
    fn apply_pending(&mut self) {
        while !self.pending.is_empty() {
            self.apply(true);
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Grant(id, ttl) => {
                self.apply_pending();
                if let Ok(ttl) = self.lessor.grant(at(self.now), LeaseId(id), ttl) {
                    assert!(!self.promised.contains_key(&id));
                    self.promise(id, ttl);
                }
            }
            Step::Revoke(id) => {
                self.apply_pending();
                assert_eq!(
                    self.lessor.revoke(LeaseId(id)).is_ok(),
                    self.promised.remove(&id).is_some()
                );
            }
            Step::Renew(id) => self.renew(id),
            Step::Expire { applied } => {
                let expired = self.lessor.expired(at(self.now), usize::MAX);
                if applied {
                    self.apply_pending();
                }
                for LeaseId(id) in expired {
                    assert!(self.promised[&id] <= self.now, "lease {id} expired early");
                    if applied {
                        self.lessor.revoke(LeaseId(id)).unwrap();
                        self.promised.remove(&id);
                    }
                }
            }
            Step::Checkpoint => {
                for checkpoint in self.lessor.due_checkpoints(at(self.now)) {
                    assert!(checkpoint.remaining_ttl > 0);
                    self.pending.push((checkpoint, false));
                }
            }
            Step::Apply => self.apply(true),
            Step::Elect { log_lost } => {
                self.lessor.demote();
                if log_lost {
                    self.pending.clear();
                }
                self.apply(false);
                self.lessor.promote(at(self.now), ELECTION_TIMEOUT);
            }
            Step::AdvanceMs(ms) => self.now += ms,
        }
        self.lessor.check();
    }
}

proptest! {
    /// A lease expires no earlier than its TTL after the last acknowledged grant or renewal,
    /// regardless of elections and checkpoints.
    #[test]
    fn lease_never_expires_early(steps in prop::collection::vec(step(), 1..120)) {
        let mut harness =
            Harness { lessor: leader(true), now: 0, promised: BTreeMap::new(), pending: Vec::new() };
        for step in steps {
            harness.step(step);
        }
        // Liveness: without renewals, every lease eventually expires.
        let mut rounds = 0;
        while !harness.lessor.is_empty() {
            harness.now += 3_000;
            harness.step(Step::Checkpoint);
            harness.step(Step::Apply);
            harness.step(Step::Expire { applied: true });
            rounds += 1;
            prop_assert!(rounds < 1_000, "some leases never expired: {:?}", harness.lessor);
        }
    }
}
