//! A machine that is gone for good, or is to go, and an operator who puts another member in its place: the
//! one that goes is removed, a new one is added as a learner and promoted as soon as the leader agrees.
//!
//! One at a time: two lost disks of three are more than a cluster can bear. The operator asks again and again until
//! what he wants stands in the log, also while everything heals.

use quorate_core::boundary::MembersChange;
use quorate_core::checkpoint::MemberRecord;
use quorate_core::member::member_id;
use quorate_core::policy::Step;
use quorate_core::types::MemberId;

use super::clients::PROBE;
use super::machine::Machine;
use super::workload::Call;
use super::{Event, World};
use crate::check::Violation;
use crate::random::{Purpose, Stream};

/// How long the operator waits before he looks, and asks, again.
const RETRY_NS: u64 = 150_000_000;

/// How often a removed member is switched off when the operator looks, in a million.
const SWITCHED_OFF_PPM: u32 = 100_000;

/// A place that another member takes.
pub(super) struct Replacement {
    old: MemberId,
    new: MemberRecord,
    stream: Stream,
    is_done: bool,
}

impl World {
    /// Counts a run whose members change while something else goes wrong as well.
    pub(super) fn cover_membership_change(&mut self) {
        let changes = self.raft.history.changes();
        if std::mem::replace(&mut self.membership_changes_seen, changes) != changes
            && self.has_injected_failure()
        {
            self.counts.insert("run with changes under faults", 1);
        }
    }

    /// Whether no member is being replaced.
    pub(super) fn replacements_done(&self) -> bool {
        self.replacements.iter().all(|it| it.is_done)
    }

    /// Another member is to take the place of one, whose machine may be gone with its disk. `false` if the cluster could
    /// not bear that.
    pub(super) fn begin_replacement(&mut self, member: MemberId, is_disk_lost: bool) -> bool {
        // Those that are left may go by the members before the last change: with two lost disks of three they may be one
        // of two then.
        let max_failures = (self.options.members as usize - 1) / 2;
        if !self.replacements_done() || self.replacements.len() >= max_failures {
            return false;
        }
        if is_disk_lost {
            self.power_off(member);
            let machine = self.machines.get_mut(&member).expect("a member");
            machine.is_lost = true;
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
        self.trace_member_event("gives its place to", member, new.id.0);
        let mut machine = Machine::new(self.seed, number, &self.options);
        machine.joins = true;
        // It is not started before it is added.
        machine.is_lost = true;
        self.machines.insert(new.id, machine);
        self.raft.add(new.id);
        let index = self.replacements.len();
        self.replacements.push(Replacement {
            old: member,
            new,
            stream: Stream::new(self.seed, Purpose::Heal, index as u64 + 1),
            is_done: false,
        });
        self.schedule(self.now_ns + RETRY_NS, Event::Replace(index));
        true
    }

    /// The operator's next step.
    pub(super) fn advance_replacement(&mut self, index: usize) -> Result<(), Violation> {
        let Replacement { old, new, .. } = &self.replacements[index];
        let (old, new) = (*old, new.clone());
        let members = self.raft.history.last();
        if !members.voters.contains(&old) && !self.machines[&old].is_lost {
            // Sooner or later it is switched off, whether it has heard of its removal or not.
            let is_added = members.voters.contains(&new.id);
            if self.replacements[index].stream.chance(SWITCHED_OFF_PPM) || is_added {
                self.switch_off(old);
            }
        }
        // What leaders do by themselves is left to them. Strict checks let no learner join while one of three is gone.
        let policies = self.policies;
        let can_join_first =
            !self.strict_reconfig_check || self.raft.history.last().voters.len() > 3;
        let leader_removes = can_join_first
            && !policies.replace_members_after.is_zero()
            && self.machines[&old].is_lost;
        let leader_promotes = leader_removes || !policies.promote_learners_after.is_zero();
        let members = self.raft.history.last();
        let is_old_voter = members.voters.contains(&old);
        let change = if is_old_voter && !leader_removes {
            Some(MembersChange::Remove(old))
        } else if members.voters.contains(&new.id) {
            if !is_old_voter {
                self.replacements[index].is_done = true;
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
        let pause_ns = self.replacements[index].stream.with_tail(RETRY_NS);
        self.schedule(self.now_ns + pause_ns, Event::Replace(index));
        Ok(())
    }

    /// A leader has decided something by itself.
    pub(super) fn trace_policy_decision(&mut self, leader: MemberId, step: Step) {
        let (count, subject) = match step {
            Step::Promote(id) => ("learner promoted by its leader", id),
            Step::Remove(id) => ("lost member removed by its leader", id),
            Step::HandOver(id) => ("slow disk left by its leader", id),
        };
        self.count(count);
        self.trace_member_event(count, leader, subject.0);
    }

    /// An operator gives a member other addresses: new ones, or by mistake those of another member, which is refused.
    pub(super) fn change_urls(&mut self, member: MemberId) -> Result<(), Violation> {
        let number = self.now_ns / 1_000 % 1_000_000;
        let duplicate_url = self.initial_members[0].peer_urls[0].clone();
        let peer_urls = match number % 4 {
            0 => vec![duplicate_url],
            1 => vec![
                format!("http://10.1.0.{number}:2380"),
                "http://10.1.1.1:2380".to_owned(),
            ],
            _ => vec![format!("http://10.1.0.{number}:2380")],
        };
        let running = self
            .members()
            .into_iter()
            .filter(|it| self.machines[it].process.is_some());
        let running: Vec<_> = running.collect();
        if running.is_empty() {
            return Ok(());
        }
        self.count("change of addresses asked for");
        let target = running[number as usize % running.len()];
        let change = MembersChange::UpdateUrls { member, peer_urls };
        self.submit(target, PROBE, self.now_ns, Call::ChangeMembers(change))
    }

    /// Whether a member is none any more.
    pub(super) fn is_removed(&self, member: MemberId) -> bool {
        let members = self.raft.history.last();
        !members.voters.contains(&member) && !members.learners.contains(&member)
    }

    /// A member that was removed ends.
    pub(super) fn switch_off(&mut self, member: MemberId) {
        self.count("removed member switched off");
        self.crash(member);
        self.unpin_probe_watcher(member);
        self.machines.get_mut(&member).expect("a member").is_lost = true;
    }

    /// The new member has been added: its process begins.
    fn start_joining(&mut self, member: MemberId) {
        let machine = self.machines.get_mut(&member).expect("it was made");
        if machine.joins && std::mem::take(&mut machine.is_lost) {
            let incarnation = machine.incarnation;
            self.schedule(
                self.now_ns,
                Event::Boot {
                    member,
                    incarnation,
                },
            );
        }
    }

    fn request_member_change(
        &mut self,
        index: usize,
        change: MembersChange,
    ) -> Result<(), Violation> {
        let is_running = |member: &MemberId| self.machines[member].process.is_some();
        let running: Vec<_> = self.members().into_iter().filter(is_running).collect();
        let leader = self.leader();
        let target = match (&change, leader) {
            (MembersChange::Promote(_), leader) => leader, // Only it knows how far the learner is.
            _ if running.is_empty() => None,
            _ => Some(*self.replacements[index].stream.pick(&running)),
        };
        let is_change =
            |open: &super::machine::PendingRequest| matches!(open.call, Call::ChangeMembers(_));
        let Some(member) = target.filter(|member| running.contains(member)) else {
            return Ok(());
        };
        let process = self.machines[&member].process.as_ref();
        if process.is_some_and(|process| process.pending.values().any(is_change)) {
            return Ok(());
        }
        self.count("change of members asked for");
        self.submit(member, PROBE, self.now_ns, Call::ChangeMembers(change))
    }
}
