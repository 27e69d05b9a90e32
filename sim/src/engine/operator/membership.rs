//! The simulated operator's membership changes: replacing members and resizing the cluster.
//!
//! The operator works on one job at a time. A job is a list of goals, such as "this member is
//! gone". At each step, the operator drops the goals that the committed membership meets and sends
//! a request for the others. Requests can therefore be lost, repeated or reordered.
//!
//! Machines follow the committed membership, whether the operator or a leader's policy changed it.
//! A new member starts soon after it is added. A removed member keeps running for a random time.

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::MembersChange;
use quorate_core::state::member::member_id;

use super::Operator;
use crate::case::plan::VOTERS_MAX;
use crate::engine::check::members::Members;
use crate::engine::check::outcome::Checked;
use crate::engine::check::rejected_changes::LEARNERS_MAX;
use crate::engine::clients::workload::call::Call;
use crate::engine::members::rejoin::Rejoins;
use crate::engine::world::event::Event;
use crate::engine::world::machine::PendingRequest;
use crate::engine::world::{Command, Commands, Context};
use crate::runtime::record::notes::Note;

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

#[derive(Default)]
pub(super) struct Job {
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

impl Operator {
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

    /// Starts replacing the voter `old` with a new member. The caller must have checked
    /// [`Self::may_replace`]. `is_disk_lost` tells whether the old machine has been destroyed.
    pub(crate) fn begin_replacement(
        &mut self,
        cx: &mut Context,
        old: MemberId,
        is_disk_lost: bool,
    ) {
        // The leader removes a dead voter only after its replacement has joined as a learner. The
        // strict reconfiguration check rejects that learner while one of three voters is down.
        let can_join_first = !cx.setup.strict_reconfig_check || cx.checks.voter_count() > 3;
        let has_policy = !cx.setup.policies.replace_members_after.is_zero();
        let new = self.new_member(true);
        let (add, promote) = (Goal::Add(new.clone()), Goal::Promote(new.id));
        let goals = match has_policy && can_join_first && is_disk_lost {
            true => vec![add, Goal::AwaitRemoval(old), promote],
            false => vec![Goal::Remove(old), add, promote],
        };
        self.replacements += 1;
        self.job = Some(Job {
            goals,
            is_replacement: true,
        });
        cx.recorder.note(Note::Replaced, old, new.id.0);
        self.schedule_step(cx);
    }

    /// Returns whether the cluster can do without the voter `old` for good.
    ///
    /// A member applies a change only once it knows that the change is committed, so it may still
    /// be using the previous configuration. That configuration must keep its quorum too.
    pub(crate) fn may_replace(&self, cx: &Context, old: MemberId) -> bool {
        let history = &cx.checks.raft.history;
        let voters = &history.last().voters;
        let remains = |member| member != old && voters.contains(&member);
        let mut last_two = history.since(0).skip(history.changes().saturating_sub(1));
        self.job.is_none()
            && (!cx.setup.auto_rejoin || cx.machines.is_formed())
            && voters.contains(&old)
            && self.replacements < (voters.len() - 1) / 2
            && last_two.all(|members| members.have_quorum(remains))
    }

    /// Starts removing the voter `old`. Returns `false` and does nothing if that would be unsafe.
    pub(crate) fn begin_removal(&mut self, cx: &mut Context, old: MemberId) -> bool {
        let is_safe = self.may_replace(cx, old);
        if is_safe {
            self.add_goal(cx, Goal::Remove(old));
        }
        is_safe
    }

    /// Adds a voter with the peer URLs of a machine that has dropped out of the cluster.
    pub(crate) fn add_again(&mut self, cx: &mut Context, peer_urls: Vec<String>) {
        let new = self.new_member(false);
        self.add_goal(cx, Goal::Add(MemberRecord { peer_urls, ..new }));
    }

    fn add_goal(&mut self, cx: &mut Context, goal: Goal) {
        self.job.get_or_insert_default().goals.push(goal);
        self.schedule_step(cx);
    }

    /// Records that the machine of `old` now runs as `new`.
    pub(crate) fn on_id_changed(&mut self, cx: &mut Context, old: MemberId, new: MemberId) {
        self.removed.retain(|it| *it != old);
        self.removed
            .extend(cx.checks.is_removed(new).then_some(new));
        self.schedule_step(cx);
    }

    /// Queues a resize to `voters` voters. If the cluster shrinks, `first` is removed first.
    pub(crate) fn begin_resize(&mut self, cx: &mut Context, voters: u64, first: MemberId) {
        self.resizes.push_back((voters as usize, first));
        self.schedule_step(cx);
    }

    pub(crate) fn schedule_step(&mut self, cx: &mut Context) {
        if !self.is_idle() && !std::mem::replace(&mut self.is_step_scheduled, true) {
            let after_ns = self.stream.with_tail(STEP_NS);
            cx.schedule_after(after_ns, Event::Reconfigure);
        }
    }

    /// Begins a step, and returns the removed members whose machines are still on. The step
    /// continues with [`Self::retire`], [`Self::next_changes`] and [`Self::request_change`].
    pub(crate) fn begin_step(&mut self) -> Vec<MemberId> {
        self.is_step_scheduled = false;
        self.removed.clone()
    }

    /// Updates the job, and returns the changes that it needs now.
    pub(crate) fn next_changes(&mut self, cx: &mut Context) -> Vec<MembersChange> {
        let members = cx.checks.raft.history.last().clone();
        self.update_job(cx, &members);
        let Some(job) = &self.job else {
            return Vec::new();
        };
        let count = if job.is_replacement { 1 } else { usize::MAX };
        let goals: Vec<_> = job.goals.iter().take(count).cloned().collect();
        let mut changes = Vec::new();
        // A rejoin frees a peer URL for a moment, which would make an invalid change valid.
        if !job.is_replacement && cx.is_injecting_faults && !cx.setup.auto_rejoin {
            changes.extend(self.maybe_invalid_change(cx, &members));
        }
        let leader_promotes = !cx.setup.policies.promote_learners_after.is_zero();
        changes.extend(goals.into_iter().filter_map(|goal| match goal {
            Goal::Add(new) => Some(MembersChange::Add(new)),
            Goal::Remove(id) => Some(MembersChange::Remove(id)),
            Goal::Promote(id) if members.learners.contains(&id) && !leader_promotes => {
                Some(MembersChange::Promote(id))
            }
            // The leader has spent the learner on another silent voter.
            Goal::AwaitRemoval(id)
                if members.learners.is_empty() && !members.voters.len().is_multiple_of(2) =>
            {
                Some(MembersChange::Remove(id))
            }
            Goal::Promote(_) | Goal::AwaitRemoval(_) => None,
        }));
        changes
    }

    /// Drops the goals that `members` meets, and starts the next job once none is left.
    fn update_job(&mut self, cx: &mut Context, members: &Members) {
        if !cx.is_injecting_faults {
            self.resizes.clear();
        }
        if let Some(job) = &mut self.job {
            let was_added = |id: &MemberId| cx.machines.contains_key(id);
            let urls = cx.checks.raft.addresses.at(u64::MAX);
            job.goals.retain(|goal| match goal {
                Goal::Add(new) => {
                    !was_added(&new.id) && !urls.values().any(|it| *it == new.peer_urls)
                }
                Goal::Promote(id) => !was_added(id) || members.learners.contains(id),
                Goal::Remove(id) | Goal::AwaitRemoval(id) => {
                    members.contains(*id) && members.voters.iter().any(|voter| voter != id)
                }
            });
        }
        if let Some(job) = self.job.take_if(|job| job.goals.is_empty())
            && job.is_replacement
        {
            cx.checks.coverage.count("member replaced");
        }
        while self.job.is_none()
            && let Some(&(voters, first)) = self.resizes.front()
        {
            if members.voters.len() == voters {
                self.resizes.pop_front();
                cx.checks.coverage.count("cluster resized");
                continue;
            }
            self.job = Some(Job {
                goals: self.plan_resize(members, voters, first),
                is_replacement: false,
            });
        }
    }

    fn maybe_invalid_change(
        &mut self,
        cx: &mut Context,
        members: &Members,
    ) -> Option<MembersChange> {
        let urls = cx.checks.raft.addresses.at(u64::MAX).values();
        let taken_url = urls.flatten().next()?.clone();
        if !self.stream.chance(INVALID_REQUEST_PPM) {
            return None;
        }
        cx.count("invalid membership change requested");
        Some(self.invalid_change(members, taken_url))
    }

    /// Sends `change` to a random member. Only the leader can judge a promotion, so that request
    /// usually goes to the leader.
    pub(crate) fn request_change(
        &mut self,
        cx: &mut Context,
        rejoins: &mut Rejoins,
        change: MembersChange,
    ) -> Option<Command> {
        let pending_on = |member| {
            let is_change = |it: &&PendingRequest| matches!(it.call, Call::ChangeMembers(_));
            let pending = cx.machines.process(member).pending.values();
            pending.filter(is_change).count()
        };
        let mut candidates = cx.machines.running();
        let is_concurrent = candidates.iter().any(|it| pending_on(*it) > 0);
        candidates.retain(|it| pending_on(*it) < PENDING_MAX && can_judge(cx, *it, &change));
        if candidates.is_empty() {
            return None;
        }
        let leader = cx.leader().filter(|it| candidates.contains(it));
        let stream = &mut self.stream;
        let prefers_leader = matches!(change, MembersChange::Promote(_)) && !stream.chance(100_000);
        let random = *stream.pick(&candidates);
        let member = leader.filter(|_| prefers_leader).unwrap_or(random);
        if is_concurrent {
            cx.count("concurrent membership changes requested");
        }
        if Some(member) == leader && change == MembersChange::Remove(member) {
            cx.count("leader asked to remove itself");
        }
        if let MembersChange::Remove(id) = change {
            rejoins.on_dismissed(id);
        }
        cx.count("membership change requested");
        Some(Command::Probe(member, Call::ChangeMembers(change)))
    }

    /// Creates machines for the members that the last event added, and notes those that it removed.
    /// Returns whether the membership has changed.
    pub(crate) fn follow_membership(
        &mut self,
        cx: &mut Context,
        rejoins: &mut Rejoins,
    ) -> Checked<bool> {
        let history = &cx.checks.raft.history;
        if self.followed == history.changes() {
            return Ok(false);
        }
        let followed = std::mem::replace(&mut self.followed, history.changes());
        let before = history.since(0).nth(followed);
        let voters_before = before.map_or(0, |it| it.voters.len());
        let members = history.last().clone();
        for member in cx.machines.members() {
            if !members.contains(member) && !self.removed.contains(&member) {
                self.removed.push(member);
                if cx.setup.auto_rejoin {
                    rejoins.check_removal(cx, member)?;
                }
                if cx.checks.raft.position(member).leads {
                    cx.count("leader committed its own removal");
                }
            }
        }
        for &member in members.voters.union(&members.learners) {
            if !cx.machines.contains_key(&member) {
                cx.create_machine(member);
                cx.schedule_boot(self.stream.with_tail(STEP_NS), member);
                if cx.setup.auto_rejoin {
                    self.removed.extend(rejoins.place_member(cx, member)?);
                }
            }
        }
        count_membership(cx, voters_before, &members);
        self.schedule_step(cx);
        Ok(true)
    }

    /// Sometimes shuts down the removed `member`, once `leader` has applied the removal. Until
    /// then, the cluster may still need its vote.
    pub(crate) fn retire(
        &mut self,
        cx: &mut Context,
        rejoins: &mut Rejoins,
        leader: MemberId,
        member: MemberId,
    ) -> Checked<Commands> {
        if cx.applied_membership(leader).contains(member) {
            return Ok(Vec::new());
        }
        if rejoins.may_return(cx, member) {
            return rejoins.resume_removed(cx, member);
        }
        if cx.machines.is_running(member) && cx.applied_membership(member).contains(member) {
            cx.count("removed member ran unaware");
        }
        let is_due = self.stream.chance(SWITCH_OFF_PPM) || !cx.is_injecting_faults;
        Ok(Vec::from_iter(is_due.then_some(Command::SwitchOff(member))))
    }

    /// Returns whether a removed member that has just stopped is gone for good. While faults are
    /// injected, a supervisor sometimes restarts it from its disk instead.
    pub(crate) fn on_switched_off(&mut self, cx: &mut Context, member: MemberId) -> bool {
        if cx.is_injecting_faults && self.stream.chance(400_000) {
            cx.count("removed member restarted");
            cx.boot_later(member);
            return false;
        }
        self.removed.retain(|it| *it != member);
        cx.count("removed member shut down");
        cx.machines[&member].is_lost = true;
        true
    }
}

/// Returns whether `member` has applied enough of the log to know what `change` refers to.
fn can_judge(cx: &Context, member: MemberId, change: &MembersChange) -> bool {
    let knows = |id| cx.applied_membership(member).contains(id);
    cx.setup
        .is_bootstrapped_at(cx.checks.raft.position(member).applied)
        && match *change {
            MembersChange::Remove(id) => knows(id) || cx.checks.is_removed(id),
            _ => true,
        }
}

fn count_membership(cx: &mut Context, voters_before: usize, after: &Members) {
    cx.count("membership changed");
    if after.learners.len() > 1 {
        cx.count("several learners at once");
    }
    match after.voters.len() {
        same if same == voters_before => {}
        1 => cx.count("cluster shrank to one voter"),
        7 => cx.count("cluster grew to seven voters"),
        voters if voters % 2 == 0 => cx.count("even number of voters reached"),
        _ => {}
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
