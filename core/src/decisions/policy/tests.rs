//! Tests of the leader policies with members that join, lag, go silent and return.

use super::*;

const TICK: Duration = Duration::from_millis(100);
const ELECTION: u32 = 10;
const COOLDOWN: u64 = TRANSFER_COOLDOWN_TIMEOUTS * ELECTION as u64;

/// A simulated leader with member ID 1. It appends one entry per Raft tick (heartbeat interval).
struct Leader {
    monitor: PolicyMonitor,
    last: u64,
    /// Each member's simulated behavior, by ID.
    members: BTreeMap<u64, Behavior>,
}

#[derive(Clone, Copy)]
struct Behavior {
    is_voter: bool,
    is_silent: bool,
    /// The number of entries by which the member lags.
    missing_entries: u64,
}

const HEALTHY: Behavior = Behavior {
    is_voter: true,
    is_silent: false,
    missing_entries: 0,
};
const LEARNER: Behavior = Behavior {
    is_voter: false,
    ..HEALTHY
};
const SILENT: Behavior = Behavior {
    is_silent: true,
    ..HEALTHY
};
const SILENT_LEARNER: Behavior = Behavior {
    is_voter: false,
    ..SILENT
};

impl Behavior {
    fn lagging(mut self, entries: u64) -> Self {
        self.missing_entries = entries;
        self
    }
}

impl Leader {
    fn new(voters: u64, policies: Policies) -> Self {
        Self {
            monitor: PolicyMonitor::new(policies, MemberId(1), TICK, ELECTION).unwrap(),
            last: 1000,
            members: (1..=voters).map(|id| (id, HEALTHY)).collect(),
        }
    }

    fn set(&mut self, id: u64, behavior: Behavior) {
        self.members.insert(id, behavior);
    }

    /// Simulates `ticks` Raft ticks, and returns every action that the `PolicyMonitor` chose.
    /// Promotions and removals are also applied to `self.members`.
    fn run(&mut self, ticks: u64) -> Vec<Step> {
        let mut steps = Vec::new();
        for _ in 0..ticks {
            self.last += 1;
            let members = self.members.iter();
            let samples: Vec<_> = members
                .map(|(id, behavior)| MemberSample {
                    id: MemberId(*id),
                    is_voter: behavior.is_voter,
                    is_started: true,
                    matched: Index(self.last - behavior.missing_entries),
                })
                .collect();
            for (id, _) in self.members.iter().filter(|(_, it)| !it.is_silent) {
                self.monitor.on_message(MemberId(*id));
            }
            self.monitor.on_tick(Index(self.last), &samples);
            let Some(Decision { step, reason }) = self.monitor.decide(true) else {
                continue;
            };
            assert!(!reason.is_empty());
            self.monitor.on_step();
            steps.push(step);
            match step {
                Step::Promote(id) => self.members.get_mut(&id.0).unwrap().is_voter = true,
                Step::Remove(id) => drop(self.members.remove(&id.0)),
                Step::HandOver(_) => {}
            }
        }
        steps
    }
}

fn promoting() -> Policies {
    Policies {
        promote_learners_after: TICK * 50,
        ..Policies::default()
    }
}

fn replacing() -> Policies {
    Policies {
        replace_members_after: TICK * 600,
        ..Policies::default()
    }
}

fn transferring() -> Policies {
    Policies {
        leave_slow_disk_after: TICK * 5,
        ..Policies::default()
    }
}

#[test]
fn no_monitor_is_created_without_policies() {
    assert!(PolicyMonitor::new(Policies::default(), MemberId(1), TICK, ELECTION).is_none());
}

#[test]
fn learner_is_promoted_after_staying_in_sync() {
    let mut leader = Leader::new(3, promoting());
    leader.set(4, LEARNER.lagging(500));
    assert_eq!(leader.run(1000), [], "the learner lags");
    leader.set(4, LEARNER);
    assert_eq!(leader.run(49), []);
    leader.set(4, SILENT_LEARNER);
    leader.run(u64::from(ELECTION) + 1);
    leader.set(4, LEARNER);
    assert_eq!(leader.run(49), [], "the in-sync timer restarts");
    assert_eq!(leader.run(5), [Step::Promote(MemberId(4))]);
}

#[test]
fn no_learner_is_promoted_while_a_voter_is_unhealthy() {
    let mut leader = Leader::new(3, promoting());
    leader.set(4, LEARNER);
    for unhealthy in [SILENT, HEALTHY.lagging(100)] {
        leader.set(2, unhealthy);
        leader.run(u64::from(ELECTION));
        assert_eq!(leader.run(2000), []);
    }
}

#[test]
fn learner_replaces_a_dead_voter() {
    let mut leader = Leader::new(3, replacing());
    leader.set(2, SILENT);
    assert_eq!(leader.run(2000), [], "no learner can replace the voter");
    leader.set(4, LEARNER);
    assert_eq!(
        leader.run(100),
        [Step::Promote(MemberId(4)), Step::Remove(MemberId(2))]
    );
    assert_eq!(leader.run(2000), []);
}

#[test]
fn voter_that_returns_in_time_is_not_replaced() {
    let mut leader = Leader::new(3, replacing());
    leader.set(4, LEARNER);
    for _ in 0..10 {
        leader.set(2, SILENT);
        assert_eq!(leader.run(590), []);
        leader.set(2, HEALTHY);
        assert_eq!(leader.run(10), []);
    }
}

#[test]
fn removal_requires_a_quorum_margin_and_no_suspect_voter() {
    let mut leader = Leader::new(4, replacing());
    leader.set(3, SILENT);
    leader.set(4, SILENT);
    assert_eq!(leader.run(5000), [], "two of four voters are not a quorum");
    let mut leader = Leader::new(6, replacing());
    leader.set(6, SILENT);
    leader.run(500);
    leader.set(5, SILENT);
    assert_eq!(leader.run(500), [], "member 5 may still return");
    let longest = Step::Remove(MemberId(6));
    assert_eq!(leader.run(500), [longest]);
    assert_eq!(leader.run(5000), [], "five voters remain, one of them dead");
}

#[test]
fn leadership_moves_to_a_faster_disk_with_a_cooldown() {
    let mut leader = Leader::new(3, transferring());
    leader.set(1, HEALTHY.lagging(8));
    leader.set(2, HEALTHY.lagging(5));
    assert_eq!(
        leader.run(COOLDOWN - 1),
        [],
        "the leader has not observed its peers long enough"
    );
    assert_eq!(leader.run(COOLDOWN), [Step::HandOver(MemberId(3))]);
    leader.set(3, HEALTHY.lagging(5));
    assert_eq!(leader.run(3 * COOLDOWN), [], "all disks are slow");
    leader.monitor.reset();
    leader.set(3, HEALTHY);
    assert_eq!(
        leader.run(COOLDOWN - 1),
        [],
        "a new leadership restarts the cooldown"
    );
}

#[test]
fn stalled_leader_does_not_declare_peers_dead() {
    let mut policies = replacing();
    policies.replace_members_after = TICK;
    let mut leader = Leader::new(4, policies);
    leader.run(100);
    for id in 2..=4 {
        leader.set(id, SILENT);
    }
    // A leader that resumes after a stall processes an election timeout's worth of ticks before it
    // reads any message, so all peers appear silent. The peers' messages then arrive, one peer at a
    // time. The leader must not remove any peer in the meantime.
    assert_eq!(leader.run(u64::from(ELECTION)), []);
    for id in 2..=4 {
        leader.set(id, HEALTHY);
        assert_eq!(leader.run(1), []);
    }
}
