//! The simulated operator's membership changes: replacing members and resizing the cluster.
//!
//! The operator works on one job at a time. A job is a list of goals, such as "this member is
//! gone". At each step, the operator drops the goals that the committed membership meets and sends
//! a request for the others. Requests can therefore be lost, repeated or reordered.
//!
//! Machines follow the committed membership, whether the operator or a leader's policy changed it.
//! A new member starts soon after it is added. A removed member keeps running for a random time.

use std::collections::VecDeque;

use quorate_core::boundary::MembersChange;
use quorate_core::checkpoint::MemberRecord;
use quorate_core::member::member_id;
use quorate_core::types::MemberId;

use crate::case::plan::VOTERS_MAX;
use crate::check::Violation;
use crate::check::members::Members;
use crate::check::rejected_changes::LEARNERS_MAX;
use crate::engine::world::World;
use crate::engine::world::event::Event;
use crate::engine::world::machine::{Machine, PendingRequest};
use crate::engine::world::workload::call::Call;
use crate::runtime::random::{Purpose, Stream};

/// The operator's typical delay between two steps, and before it starts a new member.
const STEP_NS: u64 = 150_000_000;
/// The probability, at each step, that the operator shuts down a removed member, in parts per
/// million.
const SWITCH_OFF_PPM: u32 = 100_000;
/// The probability, at each step of a resize, of a request that must be rejected, in parts per
/// million.
const INVALID_REQUEST_PPM: u32 = 250_000;
/// The operator sends no membership request to a member that has this many pending.
const PENDING_MAX: usize = 2;

/// The state of the operator's membership changes.
pub(super) struct Reconfiguration {
    stream: Stream,
    job: Option<Job>,
    /// The resizes that have not finished, as (voters, the member to remove first).
    resizes: VecDeque<(usize, MemberId)>,
    replacements: usize,
    /// The number of member IDs that the operator has generated.
    new_members: u64,
    /// The removed members whose machines are still on.
    pub(super) removed: Vec<MemberId>,
    /// The number of committed membership changes that the machines reflect.
    followed: usize,
    is_step_scheduled: bool,
}

#[derive(Default)]
struct Job {
    goals: Vec<Goal>,
    /// A replacement meets its goals in order. A resize requests all of them concurrently.
    is_replacement: bool,
}

#[derive(Clone)]
enum Goal {
    Add(MemberRecord),
    Promote(MemberId),
    Remove(MemberId),
    /// The leader's policies promote a learner and remove this dead voter.
    AwaitRemoval(MemberId),
}

impl Reconfiguration {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            stream: Stream::new(seed, Purpose::Heal, 1),
            job: None,
            resizes: VecDeque::new(),
            replacements: 0,
            new_members: 0,
            removed: Vec::new(),
            followed: 0,
            is_step_scheduled: false,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.job.is_none() && self.resizes.is_empty() && self.removed.is_empty()
    }

    fn new_member(&mut self, is_learner: bool) -> MemberRecord {
        self.new_members += 1;
        record(
            format!("http://10.0.1.{}:2380", self.new_members),
            is_learner,
        )
    }

    /// Plans the next few changes that bring `members` closer to `voters` voters.
    fn plan_resize(&mut self, members: &Members, voters: usize, first: MemberId) -> Vec<Goal> {
        // Keep at most one standby learner, so that there is always room for another learner.
        let standbys = members.learners.iter().copied();
        let mut goals: Vec<_> = standbys.skip(1).map(Goal::Remove).collect();
        let mut missing = voters.saturating_sub(members.voters.len());
        if let Some(&standby) = members.learners.first() {
            if missing > 0 {
                missing -= 1;
                goals.push(Goal::Promote(standby));
            } else if self.stream.chance(500_000) {
                goals.push(Goal::Remove(standby));
            }
        }
        // A batch can exceed the learner limit. The last addition then fails until a promotion.
        let batch = self.stream.between(1, LEARNERS_MAX as u64 + 1) as usize;
        for _ in 0..missing.min(batch) {
            let is_learner = !self.stream.chance(250_000);
            let new = self.new_member(is_learner);
            goals.extend([Goal::Add(new.clone()), Goal::Promote(new.id)]);
        }
        let mut candidates: Vec<_> = members.voters.iter().copied().collect();
        for _ in 0..members.voters.len().saturating_sub(voters).min(batch) {
            let position = candidates.iter().position(|it| *it == first);
            let random = self.stream.below(candidates.len() as u64) as usize;
            goals.push(Goal::Remove(candidates.remove(position.unwrap_or(random))));
        }
        let has_room = members.learners.is_empty() && voters < VOTERS_MAX as usize;
        if has_room && self.stream.chance(300_000) {
            goals.push(Goal::Add(self.new_member(true)));
        }
        goals
    }

    /// Returns a request that the cluster must reject, unless a concurrent change makes it valid.
    fn invalid_change(&mut self, members: &Members, taken_url: String) -> MembersChange {
        let voters: Vec<_> = members.voters.iter().copied().collect();
        let voter = *self.stream.pick(&voters);
        let unknown = record("http://10.0.2.1:2380".to_owned(), true);
        let non_member = self.removed.first().copied().unwrap_or(unknown.id);
        let update = |member, url: &[&str]| MembersChange::UpdateUrls {
            member,
            peer_urls: url.iter().map(|url| (*url).to_owned()).collect(),
        };
        match self.stream.below(9) {
            0 => MembersChange::Remove(non_member),
            1 => MembersChange::Promote(non_member),
            2 => MembersChange::Promote(voter),
            3 => update(non_member, &["http://10.0.2.2:2380"]),
            4 => update(voter, &[]),
            5 => MembersChange::Add(record("://no-scheme".to_owned(), true)),
            6 => MembersChange::Add(MemberRecord {
                peer_urls: vec![taken_url],
                ..record("http://10.0.2.3:2380".to_owned(), true)
            }),
            7 if voters.len() == 1 && members.learners.is_empty() => MembersChange::Remove(voter),
            _ => MembersChange::Add(MemberRecord {
                id: self.removed.first().copied().unwrap_or(voter),
                ..unknown
            }),
        }
    }
}

fn record(peer_url: String, is_learner: bool) -> MemberRecord {
    let peer_urls = vec![peer_url];
    MemberRecord {
        id: member_id(&peer_urls, "", Some(0)),
        peer_urls,
        is_learner,
        ..MemberRecord::default()
    }
}

fn contains(members: &Members, member: MemberId) -> bool {
    members.voters.contains(&member) || members.learners.contains(&member)
}

impl World {
    /// Starts replacing the voter `old` with a new member. If `is_disk_lost` is set, the old
    /// machine is destroyed first. Returns `false` and does nothing if that would be unsafe.
    pub(in crate::engine::world) fn begin_replacement(
        &mut self,
        old: MemberId,
        is_disk_lost: bool,
    ) -> bool {
        if !self.may_replace(old) {
            return false;
        }
        if is_disk_lost {
            self.power_off(old);
            self.machines[&old].is_lost = true;
        }
        // The leader removes a dead voter only after its replacement has joined as a learner. The
        // strict reconfiguration check rejects that learner while one of three voters is down.
        let can_join_first = !self.setup.strict_reconfig_check || self.checks.voter_count() > 3;
        let has_policy = !self.setup.policies.replace_members_after.is_zero();
        let state = &mut self.operator.reconfiguration;
        let new = state.new_member(true);
        let (add, promote) = (Goal::Add(new.clone()), Goal::Promote(new.id));
        let goals = match has_policy && can_join_first && is_disk_lost {
            true => vec![add, Goal::AwaitRemoval(old), promote],
            false => vec![Goal::Remove(old), add, promote],
        };
        state.replacements += 1;
        state.job = Some(Job {
            goals,
            is_replacement: true,
        });
        self.recorder
            .member_event("gives its place to", old, new.id.0);
        self.schedule_reconfiguration();
        true
    }

    /// Returns whether the cluster can do without the voter `old` for good.
    ///
    /// A member applies a change only once it knows that the change is committed, so it may still
    /// be using the previous configuration. That configuration must keep its quorum too.
    fn may_replace(&self, old: MemberId) -> bool {
        let (state, history) = (&self.operator.reconfiguration, &self.checks.raft.history);
        let voters = &history.last().voters;
        let remains = |member| member != old && voters.contains(&member);
        let mut last_two = history.since(0).skip(history.changes().saturating_sub(1));
        state.job.is_none()
            && (!self.setup.auto_rejoin || self.is_formed())
            && voters.contains(&old)
            && state.replacements < (voters.len() - 1) / 2
            && last_two.all(|members| members.have_quorum(remains))
    }

    /// Starts removing the voter `old`. Returns `false` and does nothing if that would be unsafe.
    pub(in crate::engine::world) fn begin_removal(&mut self, old: MemberId) -> bool {
        let is_safe = self.may_replace(old);
        if is_safe {
            self.add_goal(Goal::Remove(old));
        }
        is_safe
    }

    /// Adds a voter with the peer URLs of a machine that has dropped out of the cluster.
    pub(in crate::engine::world) fn add_again(&mut self, peer_urls: Vec<String>) {
        let new = self.operator.reconfiguration.new_member(false);
        self.add_goal(Goal::Add(MemberRecord { peer_urls, ..new }));
    }

    fn add_goal(&mut self, goal: Goal) {
        self.operator
            .reconfiguration
            .job
            .get_or_insert_default()
            .goals
            .push(goal);
        self.schedule_reconfiguration();
    }

    /// Records that the machine of `old` now runs as `new`.
    pub(in crate::engine::world) fn on_id_changed(&mut self, old: MemberId, new: MemberId) {
        let removed = &mut self.operator.reconfiguration.removed;
        removed.retain(|it| *it != old);
        removed.extend(self.checks.is_removed(new).then_some(new));
        self.schedule_reconfiguration();
    }

    /// Queues a resize to `voters` voters. If the cluster shrinks, `first` is removed first.
    pub(in crate::engine::world) fn begin_resize(&mut self, voters: u64, first: MemberId) {
        let resizes = &mut self.operator.reconfiguration.resizes;
        resizes.push_back((voters as usize, first));
        self.schedule_reconfiguration();
    }

    fn schedule_reconfiguration(&mut self) {
        let state = &mut self.operator.reconfiguration;
        if !state.is_idle() && !std::mem::replace(&mut state.is_step_scheduled, true) {
            let after_ns = state.stream.with_tail(STEP_NS);
            self.schedule_after(after_ns, Event::Reconfigure);
        }
    }

    /// Takes the operator's next step, and schedules another one if work remains.
    pub(in crate::engine::world) fn reconfigure(&mut self) -> Result<(), Violation> {
        self.operator.reconfiguration.is_step_scheduled = false;
        let members = self.checks.raft.history.last().clone();
        self.retire_removed_members()?;
        self.update_job(&members);
        let mut goals = Vec::new();
        if let Some(job) = &self.operator.reconfiguration.job {
            let count = if job.is_replacement { 1 } else { usize::MAX };
            goals.extend(job.goals.iter().take(count).cloned());
            // A rejoin frees a peer URL for a moment, which would make an invalid change valid.
            if !job.is_replacement && self.healing.is_injecting_faults() && !self.setup.auto_rejoin
            {
                self.maybe_request_invalid_change(&members)?;
            }
        }
        let leader_promotes = !self.setup.policies.promote_learners_after.is_zero();
        for goal in goals {
            match goal {
                Goal::Add(new) => self.request_change(MembersChange::Add(new))?,
                Goal::Remove(id) => self.request_change(MembersChange::Remove(id))?,
                Goal::Promote(id) if members.learners.contains(&id) && !leader_promotes => {
                    self.request_change(MembersChange::Promote(id))?
                }
                // The leader has spent the learner on another silent voter.
                Goal::AwaitRemoval(id)
                    if members.learners.is_empty() && !members.voters.len().is_multiple_of(2) =>
                {
                    self.request_change(MembersChange::Remove(id))?
                }
                Goal::Promote(_) | Goal::AwaitRemoval(_) => {}
            }
        }
        self.schedule_reconfiguration();
        Ok(())
    }

    /// Drops the goals that `members` meets, and starts the next job once none is left.
    fn update_job(&mut self, members: &Members) {
        let state = &mut self.operator.reconfiguration;
        if !self.healing.is_injecting_faults() {
            state.resizes.clear();
        }
        if let Some(job) = &mut state.job {
            let was_added = |id: &MemberId| self.machines.contains_key(id);
            let urls = self.checks.raft.addresses.at(u64::MAX);
            job.goals.retain(|goal| match goal {
                Goal::Add(new) => {
                    !was_added(&new.id) && !urls.values().any(|it| *it == new.peer_urls)
                }
                Goal::Promote(id) => !was_added(id) || members.learners.contains(id),
                Goal::Remove(id) | Goal::AwaitRemoval(id) => {
                    contains(members, *id) && members.voters.iter().any(|voter| voter != id)
                }
            });
        }
        if let Some(job) = state.job.take_if(|job| job.goals.is_empty())
            && job.is_replacement
        {
            self.checks.coverage.count("member replaced");
        }
        while state.job.is_none()
            && let Some(&(voters, first)) = state.resizes.front()
        {
            if members.voters.len() == voters {
                state.resizes.pop_front();
                self.checks.coverage.count("cluster resized");
                continue;
            }
            state.job = Some(Job {
                goals: state.plan_resize(members, voters, first),
                is_replacement: false,
            });
        }
    }

    fn maybe_request_invalid_change(&mut self, members: &Members) -> Result<(), Violation> {
        let state = &mut self.operator.reconfiguration;
        let urls = self.checks.raft.addresses.at(u64::MAX).values();
        let Some(taken_url) = urls.flatten().next() else {
            return Ok(());
        };
        if !state.stream.chance(INVALID_REQUEST_PPM) {
            return Ok(());
        }
        let change = state.invalid_change(members, taken_url.clone());
        self.count("invalid membership change requested");
        self.request_change(change)
    }

    /// Sends `change` to a random member. Only the leader can judge a promotion, so that request
    /// usually goes to the leader.
    fn request_change(&mut self, change: MembersChange) -> Result<(), Violation> {
        let pending_on = |member| {
            let is_change = |it: &&PendingRequest| matches!(it.call, Call::ChangeMembers(_));
            let pending = self.machines.process(member).pending.values();
            pending.filter(is_change).count()
        };
        let mut candidates = self.machines.running();
        let is_concurrent = candidates.iter().any(|it| pending_on(*it) > 0);
        candidates.retain(|it| pending_on(*it) < PENDING_MAX && self.can_judge(*it, &change));
        if candidates.is_empty() {
            return Ok(());
        }
        let leader = self.leader().filter(|it| candidates.contains(it));
        let stream = &mut self.operator.reconfiguration.stream;
        let prefers_leader = matches!(change, MembersChange::Promote(_)) && !stream.chance(100_000);
        let random = *stream.pick(&candidates);
        let member = leader.filter(|_| prefers_leader).unwrap_or(random);
        if is_concurrent {
            self.count("concurrent membership changes requested");
        }
        if Some(member) == leader && change == MembersChange::Remove(member) {
            self.count("leader asked to remove itself");
        }
        if let MembersChange::Remove(id) = change {
            self.rejoins.dismissed.insert(id);
        }
        self.count("change of members asked for");
        self.probe(member, Call::ChangeMembers(change))
    }

    /// Returns whether `member` has applied enough of the log to know what `change` refers to.
    fn can_judge(&self, member: MemberId, change: &MembersChange) -> bool {
        let knows = |id| contains(self.applied_membership(member), id);
        self.setup
            .is_bootstrapped_at(self.checks.raft.position(member).applied)
            && match *change {
                MembersChange::Remove(id) => knows(id) || self.checks.is_removed(id),
                _ => true,
            }
    }

    pub(in crate::engine::world) fn applied_membership(&self, member: MemberId) -> &Members {
        let raft = &self.checks.raft;
        raft.history.at(raft.position(member).applied)
    }

    /// Creates machines for the members that the last event added, and notes those that it removed.
    pub(in crate::engine::world) fn follow_membership(&mut self) -> Result<(), Violation> {
        let history = &self.checks.raft.history;
        let state = &mut self.operator.reconfiguration;
        if state.followed == history.changes() || self.application.is_some() {
            return Ok(());
        }
        let followed = std::mem::replace(&mut state.followed, history.changes());
        let before = history.since(0).nth(followed);
        let voters_before = before.map_or(0, |it| it.voters.len());
        let members = history.last().clone();
        for member in self.machines.members() {
            let removed = &mut self.operator.reconfiguration.removed;
            if !contains(&members, member) && !removed.contains(&member) {
                removed.push(member);
                if self.setup.auto_rejoin {
                    self.check_removal(member)?;
                }
                if self.checks.raft.position(member).leads {
                    self.count("leader committed its own removal");
                }
            }
        }
        for &member in members.voters.union(&members.learners) {
            if !self.machines.contains_key(&member) {
                self.add_machine(member);
                if self.setup.auto_rejoin {
                    self.place_member(member)?;
                }
            }
        }
        self.count_membership(voters_before, &members);
        self.extend_convergence_deadline();
        self.schedule_reconfiguration();
        Ok(())
    }

    /// Creates the machine of a member that joins later, without starting it.
    pub(crate) fn create_machine(&mut self, member: MemberId) {
        let number = self.machines.next_number();
        let mut machine =
            Machine::with_options(member, self.setup.seed, number, &self.setup.options);
        machine.joins = true;
        self.machines.insert(member, machine);
        self.checks.raft.add(member);
    }

    fn add_machine(&mut self, member: MemberId) {
        self.create_machine(member);
        let after_ns = self.operator.reconfiguration.stream.with_tail(STEP_NS);
        self.schedule_boot(after_ns, member);
    }

    fn count_membership(&mut self, voters_before: usize, after: &Members) {
        self.count("membership changed");
        if after.learners.len() > 1 {
            self.count("several learners at once");
        }
        match after.voters.len() {
            same if same == voters_before => {}
            1 => self.count("cluster shrank to one voter"),
            7 => self.count("cluster grew to seven voters"),
            voters if voters % 2 == 0 => self.count("even number of voters reached"),
            _ => {}
        }
    }

    /// Shuts down some of the removed members, once the leader has applied their removal. Until
    /// then, the cluster may still need their votes.
    fn retire_removed_members(&mut self) -> Result<(), Violation> {
        let Some(leader) = self.leader().filter(|it| !self.checks.is_removed(*it)) else {
            return Ok(());
        };
        for member in self.operator.reconfiguration.removed.clone() {
            if contains(self.applied_membership(leader), member) {
                continue;
            }
            if self.may_return(member) {
                self.resume_removed(member)?;
                continue;
            }
            if self.machines.is_running(member) && contains(self.applied_membership(member), member)
            {
                self.count("removed member ran unaware");
            }
            let stream = &mut self.operator.reconfiguration.stream;
            if stream.chance(SWITCH_OFF_PPM) || !self.healing.is_injecting_faults() {
                self.switch_off(member);
            }
        }
        Ok(())
    }

    /// Stops a removed member. While faults are injected, a supervisor sometimes restarts it from
    /// its disk. Otherwise the member is gone for good.
    pub(in crate::engine::world) fn switch_off(&mut self, member: MemberId) {
        self.crash(member);
        let state = &mut self.operator.reconfiguration;
        if self.healing.is_injecting_faults() && state.stream.chance(400_000) {
            self.count("removed member restarted");
            return self.boot_later(member);
        }
        state.removed.retain(|it| *it != member);
        self.count("removed member switched off");
        self.workload.unpin_probe_watcher(member);
        self.machines[&member].is_lost = true;
    }
}
