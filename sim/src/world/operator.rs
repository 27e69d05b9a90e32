//! Simulates the operator, who replaces members and clears NOSPACE alarms. Both jobs continue
//! after the faults heal.
//!
//! To replace a member, the operator removes it, adds a learner, and promotes the learner once the
//! leader allows it, retrying each request until the change is committed. Only one replacement runs
//! at a time, because a three-member cluster cannot survive two lost disks.
//!
//! To clear NOSPACE, the operator deletes keys, compacts, waits until every member has free space,
//! and disarms the alarm.

use bytes::Bytes;
use quorate_core::boundary::MembersChange;
use quorate_core::checkpoint::MemberRecord;
use quorate_core::member::member_id;
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use super::World;
use super::event::Event;
use super::healing::state::Phase;
use super::machine::{Machine, PendingRequest};
use super::workload::call::{Call, alarm_call, compact, delete, key};
use super::workload::client::OPERATOR;
use crate::check::Violation;
use crate::random::{Purpose, Stream};

/// The typical interval at which the simulated cluster administrator (the operator) retries a
/// request.
const RETRY_NS: u64 = 150_000_000;
/// The probability that the simulated operator shuts down a member that has been removed from the
/// cluster, in parts per million. The operator makes this random choice again at each step of a
/// member replacement.
const SWITCHED_OFF_PPM: u32 = 100_000;
/// The typical interval between the operator's alarm checks.
const POLL_NS: u64 = 150_000_000;
/// The simulated operator disarms the NOSPACE alarm only when every member is at least this many
/// bytes below its storage quota.
const MIN_FREE_BYTES: u64 = 4_000;

/// The state of the simulated operator.
pub(crate) struct Operator {
    /// The member replacements that have started, including finished ones.
    replacements: Vec<Replacement>,
    /// The random number generator for the simulated operator's choices when it handles a NOSPACE
    /// alarm.
    stream: Stream,
}

/// The progress of replacing one member with a new member.
struct Replacement {
    old: MemberId,
    new: MemberRecord,
    stream: Stream,
    is_done: bool,
}

impl Operator {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            replacements: Vec::new(),
            stream: Stream::new(seed, Purpose::Operator, 1),
        }
    }

    /// Returns whether all member replacements have finished.
    pub(super) fn replacements_done(&self) -> bool {
        self.replacements.iter().all(|it| it.is_done)
    }

    /// Returns whether it is safe to start replacing one more member. `members` is the initial size
    /// of the cluster.
    ///
    /// The previous replacement must have finished. Also, one run may replace only a minority of
    /// the members in total, because a lagging member can still be using an outdated Raft
    /// configuration. For example, while one of three members is being replaced, the configuration
    /// has just two voters. If a second replacement destroyed one voter's disk, the other voter
    /// could not reach a quorum in that configuration.
    fn may_replace(&self, members: u64) -> bool {
        self.replacements_done() && (self.replacements.len() as u64) < (members - 1) / 2
    }

    /// Records that member `new` replaces member `old`. Returns the index of that record in
    /// `self.replacements`.
    fn add_replacement(&mut self, seed: u64, old: MemberId, new: MemberRecord) -> usize {
        let index = self.replacements.len();
        let stream = Stream::new(seed, Purpose::Heal, index as u64 + 1);
        self.replacements.push(Replacement {
            old,
            new,
            stream,
            is_done: false,
        });
        index
    }

    /// Returns a request that frees space: a compaction, or a deletion of all keys that start with
    /// `key-`. The keys of the lock, election and linearizability workloads have other prefixes,
    /// and are kept.
    fn free_space(&mut self, revision: i64) -> Call {
        if !self.stream.chance(500_000) {
            return compact(revision, false);
        }
        delete(pb::DeleteRangeRequest {
            key: key(0),
            range_end: Bytes::from_static(b"key."),
            prev_kv: false,
        })
    }
}

impl World {
    /// Starts replacing `member` with a new member. If `is_disk_lost` is set, the old member's
    /// machine is destroyed first. Returns `false` and does nothing if the cluster cannot safely
    /// tolerate another replacement.
    pub(super) fn begin_replacement(&mut self, member: MemberId, is_disk_lost: bool) -> bool {
        if !self.operator.may_replace(self.setup.options.members) {
            return false;
        }
        if is_disk_lost {
            self.power_off(member);
            self.machines[&member].is_lost = true;
        }
        let number = self.machines.len() as u64 + 1;
        let peer_urls = vec![format!("http://10.0.0.{number}:2380")];
        let new = MemberRecord {
            id: member_id(&peer_urls, "", Some(self.now_ns as i64)),
            peer_urls,
            name: String::new(),
            client_urls: Vec::new(),
            is_learner: true,
        };
        self.recorder
            .member_event("gives its place to", member, new.id.0);
        let mut machine = Machine::new(self.setup.seed, number, &self.setup.options);
        machine.joins = true;
        // Keep the new machine powered off until its member has been added to the cluster.
        // `is_lost` marks any machine that is outside the cluster, including one that has not
        // joined yet.
        machine.is_lost = true;
        self.machines.insert(new.id, machine);
        self.checks.raft.add(new.id);
        let index = self.operator.add_replacement(self.setup.seed, member, new);
        self.schedule_after(RETRY_NS, Event::Replace(index));
        true
    }

    /// Takes the next step in replacing a cluster member, and schedules another step unless the
    /// replacement is complete. `index` is a position in `Operator::replacements`.
    pub(super) fn advance_replacement(&mut self, index: usize) -> Result<(), Violation> {
        let Replacement { old, new, .. } = &self.operator.replacements[index];
        let (old, new) = (*old, new.clone());
        let members = self.checks.raft.history.last();
        if !members.voters.contains(&old) && !self.machines[&old].is_lost {
            // A removed member might never learn of its removal and keep running. So shut it down
            // at a random step, or at the latest when its replacement has become a voter.
            let is_added = members.voters.contains(&new.id);
            let stream = &mut self.operator.replacements[index].stream;
            if stream.chance(SWITCHED_OFF_PPM) || is_added {
                self.switch_off(old);
            }
        }
        // The operator leaves a removal or a promotion to the leader if the leader is configured to
        // perform it automatically. There is one exception. The leader removes a voter only after
        // the replacement has joined as a learner, and the strict reconfiguration check rejects
        // that learner while one of three voters is down. The operator must then perform the
        // removal.
        let policies = self.setup.policies;
        let can_join_first = !self.setup.strict_reconfig_check || self.checks.voter_count() > 3;
        let leader_removes = can_join_first
            && !policies.replace_members_after.is_zero()
            && self.machines[&old].is_lost;
        let leader_promotes = leader_removes || !policies.promote_learners_after.is_zero();
        let members = self.checks.raft.history.last();
        let is_old_voter = members.voters.contains(&old);
        let change = if is_old_voter && !leader_removes {
            Some(MembersChange::Remove(old))
        } else if members.voters.contains(&new.id) {
            if !is_old_voter {
                self.operator.replacements[index].is_done = true;
                self.count("member replaced");
                return Ok(());
            }
            None
        } else if members.learners.contains(&new.id) {
            self.start_joining(new.id);
            (!leader_promotes).then_some(MembersChange::Promote(new.id))
        } else {
            Some(MembersChange::Add(new))
        };
        if let Some(change) = change {
            self.request_member_change(index, change)?;
        }
        let pause_ns = self.operator.replacements[index].stream.with_tail(RETRY_NS);
        self.schedule_after(pause_ns, Event::Replace(index));
        Ok(())
    }

    /// Requests new peer URLs for `member`. One in four requests uses the URL of member `m1`, to
    /// exercise the rejection of duplicate URLs.
    pub(super) fn change_urls(&mut self, member: MemberId) -> Result<(), Violation> {
        let number = self.now_ns / 1_000 % 1_000_000;
        let duplicate_url = self.setup.initial_members[0].peer_urls[0].clone();
        let peer_urls = match number % 4 {
            0 => vec![duplicate_url],
            1 => vec![
                format!("http://10.1.0.{number}:2380"),
                "http://10.1.1.1:2380".to_owned(),
            ],
            _ => vec![format!("http://10.1.0.{number}:2380")],
        };
        let running = self.machines.running();
        if running.is_empty() {
            return Ok(());
        }
        self.count("change of addresses asked for");
        let target = running[number as usize % running.len()];
        let change = MembersChange::UpdateUrls { member, peer_urls };
        self.probe(target, Call::ChangeMembers(change))
    }

    /// Permanently shuts down a removed member.
    pub(super) fn switch_off(&mut self, member: MemberId) {
        self.count("removed member switched off");
        self.crash(member);
        self.workload.unpin_probe_watcher(member);
        self.machines[&member].is_lost = true;
    }

    /// Starts the process of a new member that has been added to the cluster.
    fn start_joining(&mut self, member: MemberId) {
        let machine = &mut self.machines[&member];
        if machine.joins && std::mem::take(&mut machine.is_lost) {
            self.schedule_boot(0, member);
        }
    }

    fn request_member_change(
        &mut self,
        index: usize,
        change: MembersChange,
    ) -> Result<(), Violation> {
        let running = self.machines.running();
        let target = match change {
            // Send a promotion to the leader, because only the leader knows whether the learner has
            // caught up.
            MembersChange::Promote(_) => self.leader(),
            _ if running.is_empty() => None,
            _ => Some(*self.operator.replacements[index].stream.pick(&running)),
        };
        let is_change = |pending: &PendingRequest| matches!(pending.call, Call::ChangeMembers(_));
        let Some(member) = target.filter(|member| running.contains(member)) else {
            return Ok(());
        };
        let process = self.machines.process(member);
        if process.pending.values().any(is_change) {
            return Ok(());
        }
        self.count("change of members asked for");
        self.probe(member, Call::ChangeMembers(change))
    }

    /// Performs the next action of the simulated operator, who responds to NOSPACE alarms. While an
    /// alarm is raised and a member is short of space, the operator deletes keys or compacts. Once
    /// all running members have free space, the operator disarms the alarms.
    pub(super) fn run_operator(&mut self) -> Result<(), Violation> {
        let after_ns = self.operator.stream.with_tail(POLL_NS);
        self.schedule_after(after_ns, Event::OperatorStep);
        let alarms = self.checks.ledger.model().alarms();
        let no_space = pb::AlarmType::Nospace as i32;
        let raised: Vec<_> = alarms.iter().filter(|it| it.alarm == no_space).collect();
        let members: Vec<_> = match &self.healing.phase {
            Phase::Converging(round) => round.healed.iter().copied().collect(),
            _ => self.machines.members(),
        };
        let size_of = |member: MemberId| {
            let process = self.machines[&member].process.as_ref()?;
            Some((member, process.node.view().size_bytes()))
        };
        let running: Vec<_> = members.into_iter().filter_map(size_of).collect();
        if raised.is_empty() || running.is_empty() {
            return Ok(());
        }
        let quota = self.setup.quota_bytes() as u64;
        let is_full = running
            .iter()
            .any(|(_, size)| size + MIN_FREE_BYTES >= quota);
        let (target, _) = *self.operator.stream.pick(&running);
        let alarm = [pb::AlarmType::None, pb::AlarmType::Nospace][usize::from(is_full)];
        self.submit_as(OPERATOR, target, alarm_call(AlarmAction::Get, 0, alarm))?;
        if !is_full {
            self.count("alarm ended by the operator");
            for alarm in raised {
                let call = alarm_call(AlarmAction::Deactivate, alarm.member_id, alarm.alarm());
                self.submit_as(OPERATOR, target, call)?;
            }
            return Ok(());
        }
        let revision = self.checks.ledger.model().revision();
        let call = self.operator.free_space(revision);
        self.submit_as(OPERATOR, target, call)
    }
}
