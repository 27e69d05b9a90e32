//! Simulates the decision of `quorateutl recover`. A real cluster loses members while the logs of
//! its members differ, and an operator tries to recover from one member's disk. The other members
//! respond to the probes with their status or with errors.
//!
//! The checker knows the true state of each member:
//!
//! - Safety: recovery never proceeds if the old cluster has a quorum or a leader, if a running
//!   member has a newer log, or if a server may be running that could not be identified.
//! - Liveness: recovery proceeds if none of that is so and every probe is conclusive. An operator
//!   who is sent to another member can recover there.
//! - Durability: the new cluster has every entry of the member's log, committed or not.

mod probes;

use std::time::Duration;

use quorate_core::boundary::{MembersChange, Request};
use quorate_core::checkpoint::MemberRecord;
use quorate_core::lease;
use quorate_core::offline::{ProbeResult, Refusal, RestorePlan, Survivor, check_recovery};
use quorate_core::replica::{self, Opened};
use quorate_core::types::{ClusterId, MemberId, Revision};
use quorate_core::wal::Metadata;
use quorate_proto::etcdserverpb as pb;

use self::probes::{Access, Host, OBSTACLES};
use super::component::{OFFLINE, OFFLINE_OR_STORAGE, UNKNOWN};
use super::history::{History, expect_equal};
use super::journal::{Checked, Journal, OrViolation as _, Report, violation};
use super::offline::{Observer, Original, empty_disk, read_directory, wal_options};
use super::workload::sample_write;
use crate::embedded::{Cluster, Options};
use crate::random::{Purpose, Stream};
use crate::run::with_panic_capture;

/// Longer than two election timeouts, after which a leader without a quorum has stepped down.
const SETTLE_TIME: Duration = Duration::from_secs(3);

struct World {
    cluster: Cluster,
    history: History,
    random: Stream,
    journal: Journal,
    /// The voters come first, and may be followed by a learner.
    voters: usize,
    members: usize,
    hosts: Vec<Host>,
}

pub(super) fn run(seed: u64, is_verbose: bool) -> Report {
    let mut random = Stream::new(seed, Purpose::Operator, 0);
    let voters = *random.pick(&[1, 2, 3, 3, 4, 4, 5, 5, 5, 6, 7]);
    let options = Options {
        members: voters,
        ..Options::default()
    };
    let mut world = World {
        cluster: Cluster::new(seed, options),
        history: History::new(lease_config().ttl_min),
        random,
        journal: Journal::new(is_verbose),
        voters,
        members: voters,
        hosts: Vec::new(),
    };
    let result = with_panic_capture(true, || world.run());
    world.journal.report(result)
}

fn lease_config() -> lease::Config {
    lease::Config::new(Options::default().heartbeat, 10, false)
}

impl World {
    fn run(&mut self) -> Checked {
        self.start_cluster()?;
        self.diverge();
        let last_leader = self.isolate_leader();
        let compared = self.history.compare_members(&self.cluster, self.members);
        compared.or_violation("Divergence", UNKNOWN)?;
        let replayed = self.history.check_replay(lease_config());
        replayed.or_violation("Wrong replay", OFFLINE)?;

        let any = self.random.below(self.members as u64) as usize;
        let mut member = last_leader.unwrap_or(any);
        self.lose_members(member);
        // Each redirection leads to a strictly newer log, so it visits no member twice.
        for _ in 0..self.members {
            let Some(better) = self.attempt(member)? else {
                return Ok(());
            };
            self.cluster.lose_power(better);
            self.hosts[member].access = Access::Direct;
            member = better;
        }
        let evidence = "each member sends the operator to another one".to_owned();
        violation("Livelock", OFFLINE, evidence)
    }

    fn run_for(&mut self, time: Duration) {
        self.cluster.run_for(time);
        let now_ms = self.cluster.now().as_millis() as u64;
        for member in 0..self.members {
            if let Some(status) = self.cluster.status(member) {
                (self.history).follow(&mut self.cluster, member, status.applied.0, now_ms);
            }
        }
    }

    /// Runs until all members know the whole membership.
    fn start_cluster(&mut self) -> Checked {
        // A membership change is accepted only after the members have been connected for 5 s.
        self.run_for(3 * SETTLE_TIME);
        if self.random.below(3) == 0 {
            let (learner, client) = (self.cluster.add_machine(), self.cluster.client());
            let add = async move { client.add_member(learner, true).await };
            let added = self.cluster.block_on(add);
            let added = added.map_err(|it| format!("cannot add a learner: {it}"));
            added.or_violation("No progress", UNKNOWN)?;
            self.cluster.restart(learner);
            self.members += 1;
            self.run_for(SETTLE_TIME);
        }
        Ok(())
    }

    /// Writes during partitions, so that logs differ in length and in their last term.
    fn diverge(&mut self) {
        for _ in 0..self.random.between(1, 3) {
            let inside = (0..self.members).filter(|_| self.random.below(3) == 0);
            let inside: Vec<_> = inside.collect();
            self.cluster.heal();
            self.cluster.partition(&inside);
            for _ in 0..self.random.below(24) {
                let revision = self.history.revision(u64::MAX);
                let request = match self.random.below(60) {
                    0 => no_space_alarm(self.cluster.identity(0).member),
                    _ => sample_write(&mut self.random, revision),
                };
                let member = self.random.below(self.members as u64) as usize;
                self.cluster.propose(member, request);
                let pause = Duration::from_millis(self.random.below(300));
                self.run_for(pause);
            }
        }
    }

    /// Sometimes isolates the leader and gives it entries that never commit, which may include the
    /// removal of another member. Returns that leader.
    fn isolate_leader(&mut self) -> Option<usize> {
        let other = self.random.below(self.members as u64) as usize;
        let leader = self.cluster.leader().filter(|it| *it != other)?;
        if self.voters == 1 || self.random.below(2) != 0 {
            return None;
        }
        self.cluster.heal();
        self.cluster.partition(&[leader]);
        let mut event = format!("the leader, m{}, is isolated", leader + 1);
        if self.random.below(2) == 0 {
            let change = MembersChange::Remove(self.cluster.identity(other).member);
            self.cluster.request(leader, Request::ChangeMembers(change));
            event += &format!(" while it removes m{}", other + 1);
        }
        for _ in 0..self.random.below(4) {
            (self.cluster).propose(leader, sample_write(&mut self.random, 1));
        }
        (self.journal).log(self.cluster.now().as_millis() as u64, event);
        // The others may have time for an election, which gives them a shorter but newer log.
        let delay = SETTLE_TIME * self.random.below(2) as u32;
        self.run_for(delay + Duration::from_millis(50));
        Some(leader)
    }

    /// Stops `survivor` and random other members, and decides how each can be reached.
    fn lose_members(&mut self, survivor: usize) {
        let loss_ppm = *self.random.pick(&[200_000, 600_000, 700_000]);
        let obstacle_ppm = *self.random.pick(&[0, 0, 300_000, 800_000]);
        for member in 0..self.members {
            let access = match self.random.chance(obstacle_ppm) {
                true => *self.random.pick(OBSTACLES),
                false => Access::Direct,
            };
            let is_lost = self.random.chance(loss_ppm) || matches!(access, Access::Reused { .. });
            if is_lost || member == survivor {
                self.cluster.lose_power(member);
            }
            let host = Host::sample(&mut self.random, access, is_lost);
            self.hosts.push(host);
        }
        // The operator may come before the old leader has stepped down.
        let delay = SETTLE_TIME * self.random.below(2) as u32;
        self.run_for(delay + Duration::from_millis(10));
    }

    /// Runs `recover` on the disk of `member`. Returns the member to try next, if any.
    fn attempt(&mut self, member: usize) -> Checked<Option<usize>> {
        let Some((survivor, history)) = self.read(member)? else {
            return Ok(None);
        };
        let probes = self.probe(&survivor);
        let decision = check_recovery(survivor.summary(), &ProbeResult::evidence_of(&probes));
        self.log_attempt(member, &survivor, &probes, &decision);
        match (&decision, self.hazard(member, &survivor)) {
            (Ok(()), Some((anomaly, hazard))) => {
                let evidence = format!("recovery from m{} proceeds, but {hazard}", member + 1);
                violation(anomaly, OFFLINE, evidence)
            }
            (Ok(()), None) => self.rebuild(survivor, &history).map(|()| None),
            (Err(refusal), None) if self.is_conclusive(member) => {
                let evidence = format!(
                    "recovery from m{} is safe and every probe is conclusive, but it is refused: \
                     {refusal:?}",
                    member + 1
                );
                violation("Blocked recovery", OFFLINE, evidence)
            }
            (Err(Refusal::NewerLog(id, _)), _) => Ok(Some(self.number_of(*id))),
            (Err(_), _) => Ok(None),
        }
    }

    /// Reads the disk of `member`, and checks that the result includes the member's whole log.
    /// Also returns the history of that log. Returns `None` if the log starts after the history.
    fn read(&self, member: usize) -> Checked<Option<(Survivor, History)>> {
        let disk = self.cluster.copy_disk(member);
        let opened = replica::open(disk.clone(), wal_options());
        let Opened::Ready(found) = opened.or_violation("Lost write", UNKNOWN)? else {
            let evidence = format!("m{} has an empty data directory", member + 1);
            return violation("Lost write", UNKNOWN, evidence);
        };
        if found.log.snapshot_index.0 > self.history.last_index() {
            return Ok(None);
        }
        let mut history = self.history.copied_at(found.log.snapshot_index.0);
        (found.log.entries.iter()).for_each(|it| history.append(it.clone()));
        let survivor = read_directory(disk, &wal_options(), lease_config());
        let survivor = survivor.or_violation("Blocked recovery", OFFLINE_OR_STORAGE)?;
        let (summary, last) = (survivor.summary(), history.last_index());
        let last_entry = found.log.entries.last();
        let last_term = last_entry.map_or(found.log.snapshot_term.0, |it| it.term);
        let expected = (last, last_term, history.revision(last), self.members - 1);
        let (index, term, others) = (summary.last.0, summary.last_term.0, survivor.others().len());
        let name = format!("(index, term, revision, other members) of m{}", member + 1);
        let found = (index, term, summary.revision.0, others);
        expect_equal(&name, &found, &expected).or_violation("Lost write", OFFLINE_OR_STORAGE)?;
        Ok(Some((survivor, history)))
    }

    fn probe(&self, survivor: &Survivor) -> Vec<ProbeResult> {
        let probe = |record: &MemberRecord| {
            let member = self.number_of(record.id);
            let (identity, status) = (self.cluster.identity(member), self.cluster.status(member));
            self.hosts[member].probe(record, identity, status)
        };
        let mut probes: Vec<_> = survivor.others().iter().map(probe).collect();
        for member in (0..self.members).filter(|it| self.hosts[*it].is_assumed_down) {
            let id = format!("{:x}", self.cluster.identity(member).member.0);
            ProbeResult::assume_down(&mut probes, &id);
        }
        probes
    }

    /// Writes the new cluster's data directory. Then runs the other offline tools on that state.
    fn rebuild(&mut self, survivor: Survivor, history: &History) -> Checked {
        let original = Original::new(history, survivor.checkpoint())?;
        // A plan may list its members in any order.
        let ids = (1..=self.random.between(1, 3)).rev().map(MemberId);
        let record = |id: MemberId| MemberRecord {
            id,
            peer_urls: vec![format!("http://new{}:2380", id.0)],
            ..MemberRecord::default()
        };
        let bumped = survivor.summary().revision.0 + self.random.between(1, 1000) as i64;
        let plan = RestorePlan {
            members: ids.map(record).collect(),
            own: Metadata {
                member: MemberId(1),
                cluster: ClusterId(1),
            },
            log: wal_options(),
            bumped: self.random.chance(500_000).then_some(Revision(bumped)),
        };
        let disk = empty_disk(&mut self.random);
        let restored = survivor.restore(disk.clone(), &plan, &mut Observer { approves: true });
        restored.or_violation("Failed restore", OFFLINE_OR_STORAGE)?;
        original.check_directory(&disk, &plan)?;
        original.check_inspection()?;
        original.check_restore(&plan, &mut self.random)
    }

    /// Returns the anomaly that recovering `member` would risk and the reason, from the true state.
    fn hazard(&self, member: usize, survivor: &Survivor) -> Option<(&'static str, String)> {
        let is_available = |it: &usize| *it == member || self.cluster.is_up(*it);
        let (available, voters) = ((0..self.voters).filter(is_available).count(), self.voters);
        if 2 * available > voters {
            let reason = format!("{available} of {voters} voters can still form a quorum");
            return Some(("Split brain", reason));
        }
        let own_last = (survivor.summary().last_term, survivor.summary().last);
        let mut others = (0..self.members).filter(|it| *it != member);
        others.find_map(|other| {
            let (access, number) = (self.hosts[other].access, other + 1);
            if matches!(access, Access::Reused { .. }) {
                let reason = format!("another server runs at the address of m{number}");
                return Some(("Split brain", reason));
            }
            let status = self.cluster.status(other)?;
            if status.leader == Some(self.cluster.identity(other).member) {
                Some(("Split brain", format!("m{number} is still the leader")))
            } else if (status.last.1, status.last.0) > own_last {
                Some(("Lost write", format!("m{number} runs with a newer log")))
            } else if access != Access::Direct {
                let reason = format!("m{number} runs, and its status is unknown ({access:?})");
                Some(("Split brain", reason))
            } else {
                None
            }
        })
    }

    /// Returns whether the operator has vouched for every other member that does not respond.
    fn is_conclusive(&self, member: usize) -> bool {
        let mut others = self.hosts.iter().enumerate().filter(|it| it.0 != member);
        others.all(|(_, it)| it.is_assumed_down || !it.access.is_inconclusive())
    }

    fn number_of(&self, id: MemberId) -> usize {
        let mut members = 0..self.members;
        let member = members.find(|it| self.cluster.identity(*it).member == id);
        member.expect("every member has a host")
    }

    fn log_attempt(
        &mut self,
        member: usize,
        survivor: &Survivor,
        probes: &[ProbeResult],
        decision: &Result<(), Refusal>,
    ) {
        let (now_ms, summary) = (self.cluster.now().as_millis() as u64, survivor.summary());
        for probe in probes {
            let other = self.number_of(probe.record.id);
            let state = self
                .cluster
                .status(other)
                .map_or("is down".to_owned(), |it| {
                    format!("runs with entry {} of term {}", it.last.0.0, it.last.1.0)
                });
            let (number, access) = (other + 1, self.hosts[other].access);
            let event = format!("m{number} {state}, {access:?}; probe: {}", probe.detail);
            self.journal.log(now_ms, event);
        }
        let (number, last, term) = (member + 1, summary.last.0, summary.last_term.0);
        let event = format!("recover on m{number} with entry {last} of term {term}: {decision:?}");
        self.journal.log(now_ms, event);
        self.journal.count(match decision {
            Ok(()) => "proceeds",
            Err(Refusal::Replaced(..)) => "refused: address reused",
            Err(Refusal::QuorumIntact { .. }) => "refused: quorum intact",
            Err(Refusal::HasLeader(_)) => "refused: leader",
            Err(Refusal::Unidentified(_)) => "refused: status unknown",
            Err(Refusal::NewerLog(..)) => "refused: newer log",
            Err(_) => "refused: unreachable",
        });
    }
}

fn no_space_alarm(member: MemberId) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest {
        alarm: Some(pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: member.0,
            alarm: pb::AlarmType::Nospace.into(),
        }),
        ..pb::InternalRaftRequest::default()
    }
}
