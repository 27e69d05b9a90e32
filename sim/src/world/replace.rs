//! Simulates an operator who replaces a member: removes it, adds a learner, and promotes the
//! learner once the leader allows it.
//!
//! Only one replacement runs at a time, because a three-member cluster cannot survive two lost
//! disks. The operator retries each request until the change is committed, and continues after the
//! faults heal.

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

/// The typical interval between the operator's retries.
const RETRY_NS: u64 = 150_000_000;

/// The probability, per operator step, that a removed member is shut down, in parts per million.
const SWITCHED_OFF_PPM: u32 = 100_000;

/// The progress of replacing one member with a new member.
pub(super) struct Replacement {
    old: MemberId,
    new: MemberRecord,
    stream: Stream,
    is_done: bool,
}

impl World {
    /// Marks the run as covering a membership change that was committed during fault injection.
    pub(super) fn cover_membership_change(&mut self) {
        let changes = self.raft.history.changes();
        if std::mem::replace(&mut self.membership_changes_seen, changes) != changes
            && self.has_injected_failure()
        {
            self.counts.insert("run with changes under faults", 1);
        }
    }

    /// Returns whether all member replacements have finished.
    pub(super) fn replacements_done(&self) -> bool {
        self.replacements.iter().all(|it| it.is_done)
    }

    /// Starts replacing `member`, and destroys its machine first if `is_disk_lost` is set. Returns
    /// `false` if the cluster could not tolerate the replacement.
    pub(super) fn begin_replacement(&mut self, member: MemberId, is_disk_lost: bool) -> bool {
        // Cap the total number of replacements. The remaining members may still use the
        // configuration from before the last change, so a second lost disk out of three could leave
        // them with one voter of two.
        let max_failures = (self.options.members as usize - 1) / 2;
        if !self.replacements_done() || self.replacements.len() >= max_failures {
            return false;
        }
        if is_disk_lost {
            self.power_off(member);
            let machine = self
                .machines
                .get_mut(&member)
                .expect("the member has a machine");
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
        // Keep the new machine off until its member has been added to the cluster.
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

    /// Takes the next step of the replacement at `index`, and schedules another step unless the
    /// replacement is complete.
    pub(super) fn advance_replacement(&mut self, index: usize) -> Result<(), Violation> {
        let Replacement { old, new, .. } = &self.replacements[index];
        let (old, new) = (*old, new.clone());
        let members = self.raft.history.last();
        if !members.voters.contains(&old) && !self.machines[&old].is_lost {
            // Shut down the removed member eventually, even if it never learns of its removal.
            let is_added = members.voters.contains(&new.id);
            if self.replacements[index].stream.chance(SWITCHED_OFF_PPM) || is_added {
                self.switch_off(old);
            }
        }
        // Skip the steps that the leader's automatic policies perform. With the strict
        // reconfiguration check, a learner cannot join while one of three voters is down, so the
        // operator must remove that voter first.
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

    /// Counts and traces a decision made by the leader's automatic membership policies.
    pub(super) fn trace_policy_decision(&mut self, leader: MemberId, step: Step) {
        let (count, subject) = match step {
            Step::Promote(id) => ("learner promoted by its leader", id),
            Step::Remove(id) => ("lost member removed by its leader", id),
            Step::HandOver(id) => ("slow disk left by its leader", id),
        };
        self.count(count);
        self.trace_member_event(count, leader, subject.0);
    }

    /// Requests new peer URLs for `member`. Some requests reuse the first initial member's URL, to
    /// exercise the rejection of duplicates.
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

    /// Returns whether `member` is absent from the committed membership.
    pub(super) fn is_removed(&self, member: MemberId) -> bool {
        let members = self.raft.history.last();
        !members.voters.contains(&member) && !members.learners.contains(&member)
    }

    /// Permanently shuts down a removed member.
    pub(super) fn switch_off(&mut self, member: MemberId) {
        self.count("removed member switched off");
        self.crash(member);
        self.unpin_probe_watcher(member);
        self.machines
            .get_mut(&member)
            .expect("the member has a machine")
            .is_lost = true;
    }

    /// Starts the process of a new member that has been added to the cluster.
    fn start_joining(&mut self, member: MemberId) {
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the new member has a machine");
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
            (MembersChange::Promote(_), leader) => leader, // Only the leader knows the learner's progress.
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
