//! Checks, while faults are active, that a sick minority does not hurt a healthy majority.
//!
//! The `timely.*` properties need a cluster in which nothing goes wrong. These checks ignore whatever
//! happens to the other members: a leader and the healthy voters that follow it must keep that
//! leader. `single_fault` tightens the bounds of the client contract for one fault, which may also
//! hit the leader.

mod move_rate;
mod single_fault;

use std::collections::BTreeMap;

use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{MembersChange, Request};
use quorate_proto::raftpb::{Message, MessageType};

use crate::case::plan::Action;
use crate::engine::check::outcome::Checked;
use crate::engine::check::show;
use crate::engine::world::Context;
use crate::engine::world::event::Event;
use crate::engine::world::setup::{OUTLIER_DELAYS, Setup};
use single_fault::Episode;

/// The checks need an election timeout of this many typical delays, so that no outlier reaches it.
const DELAYS_PER_ELECTION_MIN: u64 = 100;
/// The election timeouts for which a voter must have followed the leader before it counts.
const SETTLING_ELECTIONS: u64 = 2;
/// The longest pause after a first automatic move, in election timeouts, with a margin for slow
/// clocks. Each further move may double it.
const MOVE_PAUSE_ELECTIONS: u64 = 45;
/// Shorter delays cannot add up to a round trip or a WAL latency that counts as slow (100 ms).
const HARMLESS_DELAY_NS: u64 = 15_000_000;

#[derive(Default)]
pub(crate) struct Majority {
    is_checked: bool,
    /// The leader, its term and the number of membership changes.
    tenure: Option<(MemberId, u64, usize)>,
    /// The healthy voters in that tenure, each with its incarnation and the time from which it counts.
    voters: BTreeMap<MemberId, (u64, u64)>,
    /// The longest typical delay of the network, the disks and the nodes.
    delay_ns: u64,
    /// The faults whose effects can outlast them, by their index in the plan.
    sick: BTreeMap<usize, Sickness>,
    /// The highest term for which each member has granted a pre-vote.
    pre_votes: BTreeMap<MemberId, u64>,
    /// Whether any leadership transfer has been requested or decided.
    has_transfers: bool,
    /// The latest term whose leader has told a successor to campaign, which it may do much later.
    yielded_term: u64,
    move_backoff: MoveBackoff,
    last_move: Option<move_rate::Move>,
    /// The time by which the delays from before the stable period have passed.
    stable_ns: u64,
    episode: Option<Episode>,
}

/// An upper bound on the backoff that the members apply to automatic leadership moves.
#[derive(Default)]
struct MoveBackoff {
    /// The number of attempts to depose a running leader since the backoff was last reset.
    attempts: u32,
    /// The time by which the rate limit must allow the next move.
    paused_until_ns: u64,
}

struct Sickness {
    /// The number of the sick machine, or `None` if the fault affects all of them.
    machine: Option<u64>,
    is_active: bool,
}

impl Majority {
    /// Enables the checks, unless the run's background faults leave no member healthy.
    pub(crate) fn new(setup: &Setup) -> Self {
        let (options, delay_ns) = (&setup.options, setup.typical_delay_ns());
        let network = options.network;
        let is_checked = options.election_ticks >= 5
            && (network.loss_ppm, options.disk.stall_ppm) == (0, 0)
            && (network.bandwidth, network.queue_max) == (0, u32::MAX)
            && delay_ns * DELAYS_PER_ELECTION_MIN <= setup.election_ns();
        Self {
            is_checked,
            delay_ns,
            ..Self::default()
        }
    }

    /// Enables the checks for a stable period, whose delays `cx` already has.
    pub(crate) fn on_stabilized(&mut self, cx: &mut Context) {
        let timeliness = &mut cx.checks.timeliness;
        if !self.is_checked {
            self.stable_ns = timeliness
                .delayed_until_ns
                .max(cx.now_ns + timeliness.outlier_ns);
        }
        let stable = Self::new(&cx.setup);
        self.is_checked = stable.is_checked;
        self.delay_ns = stable.delay_ns;
        timeliness.outlier_ns = OUTLIER_DELAYS * self.delay_ns;
        // The bounds for a single fault do not allow for the earlier, longer delays.
        self.voters.clear();
    }

    /// Returns whether `member` currently counts as a healthy voter.
    pub(crate) fn includes(&self, cx: &Context, member: MemberId) -> bool {
        self.voters.get(&member).is_some_and(|it| it.1 <= cx.now_ns)
    }

    pub(crate) fn has_single_fault(&self) -> bool {
        self.episode.is_some()
    }

    /// Records a request that a running member is about to receive.
    pub(crate) fn on_request(&mut self, request: &Request) {
        match request {
            Request::TransferLeader(_) => {
                // The next term may be this request's result, after an automatic transfer failed.
                self.last_move.take_if(|it| it.done_ns.is_none());
                self.on_transfer()
            }
            // A leader transfers leadership before its own removal.
            Request::ChangeMembers(MembersChange::Remove(id))
                if self.tenure.is_some_and(|(leader, ..)| leader == *id) =>
            {
                self.on_transfer()
            }
            Request::ChangeMembers(_) => self.end_episode(),
            _ => {}
        }
    }

    /// Records a Raft message that a running member is about to receive.
    pub(crate) fn on_receive(&mut self, message: &Message) {
        if message.kind() == Ok(MessageType::MsgTransferLeader) {
            self.on_transfer();
        }
    }

    /// Suspends the checks until the voters have settled again, because a transfer blocks writes.
    pub(crate) fn on_transfer(&mut self) {
        self.has_transfers = true;
        self.voters.clear();
        self.end_episode();
    }

    /// Stops counting on `member`, which may delay entries.
    pub(crate) fn on_shortage(&mut self, member: MemberId) {
        self.voters.remove(&member);
        self.end_episode();
    }

    /// Records that `member` believes `peer` to be dead. The others must still keep their leader.
    pub(crate) fn on_peer_down(&mut self, member: MemberId, peer: MemberId) {
        if self.tenure.is_some_and(|(leader, ..)| leader == peer) {
            self.voters.remove(&member);
        }
    }

    /// Ends the checks for a single fault, because something else has happened.
    pub(crate) fn end_episode(&mut self) {
        self.episode = None;
    }

    /// Records an attempt to depose a running leader, after which automatic moves may pause.
    pub(crate) fn on_automatic_move(&mut self, cx: &Context) {
        let pause_ns = |count: u32| cx.setup.election_ns() * (MOVE_PAUSE_ELECTIONS << count.min(6));
        let backoff = &mut self.move_backoff;
        // A second pause without a move resets the backoff.
        let last_pause_ns = pause_ns(backoff.attempts.saturating_sub(1));
        if cx.now_ns > backoff.paused_until_ns + last_pause_ns {
            backoff.attempts = 0;
        }
        backoff.paused_until_ns = cx.now_ns + pause_ns(backoff.attempts);
        backoff.attempts += 1;
    }

    pub(crate) fn observe_election(&mut self, cx: &mut Context, from: MemberId, message: &Message) {
        match message.kind() {
            Ok(MessageType::MsgPreVoteResp) if !message.reject => {
                let term = self.pre_votes.entry(from).or_default();
                *term = message.term.max(*term);
            }
            Ok(MessageType::MsgTimeoutNow) if self.has_transfers => {
                self.yielded_term = self.yielded_term.max(message.term);
                self.voters.clear();
            }
            Ok(MessageType::MsgVote) => {
                // Without pre-vote, a member that has lost contact may depose the leader.
                if !cx.setup.has_pre_vote(&cx.machines[&from]) && !self.includes(cx, from) {
                    self.voters.clear();
                }
                self.on_candidate(cx, from, message.term)
            }
            _ => {}
        }
    }

    /// Returns the leader, if the cluster can tolerate a fault, and every member is a healthy and
    /// adaptive voter that has followed that leader for a while.
    pub(crate) fn steady_leader(&mut self, cx: &Context) -> Option<MemberId> {
        self.drop_unhealthy_voters(cx);
        let (members, options) = (cx.machines.members(), &cx.setup.options);
        let is_steady = |id: &MemberId| {
            let machine = &cx.machines[id];
            self.includes(cx, *id)
                && cx.setup.is_adaptive(machine)
                && cx.setup.has_pre_vote(machine)
                // A member is still starting until then. A `timely` check bounds that time.
                && machine.process().node.status().is_published
        };
        // Reordered messages wait for a heartbeat, and small batches limit the throughput.
        let is_prompt = (options.network.repeat_ppm, options.network.overtake_ppm) == (0, 0)
            && options.actions().all(|it| it != Action::SmallBatches);
        // CORRUPT is a fault too, and keeps leadership from moving to a member with wrong data.
        let is_checked =
            self.is_checked && !cx.checks.has_corrupt_alarm() && is_prompt && members.len() >= 3;
        // A machine that is lost for good counts toward the quorum until it is removed.
        let voters = &cx.checks.raft.history.last().voters;
        let is_complete = voters.iter().all(|it| members.contains(it));
        (is_checked && is_complete && members.iter().all(is_steady)).then_some(self.tenure?.0)
    }

    /// Records a fault that has just been injected. `steady_leader` is from before the fault, and
    /// is `None` unless this is the only active fault.
    pub(crate) fn observe_fault(
        &mut self,
        cx: &mut Context,
        (number, action): (usize, &Action),
        target: MemberId,
        steady_leader: Option<MemberId>,
    ) {
        match action {
            Action::Reseed { .. } => return,
            Action::CutLink
            | Action::OtherFlags
            | Action::RetryStorm { .. }
            | Action::Stabilize
            | Action::FalseSuspicion
            | Action::Crash
            | Action::Stop
            | Action::PowerLoss
            | Action::PowerLossAll
            | Action::RollingRestart
            | Action::Pause
            | Action::Partition(..)
            | Action::Flap(..)
            | Action::Transfer
            | Action::WallJump(_) => {}
            _ => {
                let sickness = Sickness {
                    machine: (*action != Action::LateProposals)
                        .then(|| cx.machines[&target].number),
                    is_active: !action.is_momentary(),
                };
                self.sick.insert(number, sickness);
            }
        }
        self.drop_unhealthy_voters(cx);
        self.episode =
            steady_leader.and_then(|it| self.new_episode(cx, number, action, target, it));
        if self.episode.is_some() {
            cx.count("single fault in a healthy cluster");
        }
    }

    pub(crate) fn observe_fault_end(&mut self, number: usize) {
        if let Some(sickness) = self.sick.get_mut(&number) {
            sickness.is_active = false;
        }
        self.end_episode_fault(number);
    }

    /// Checks the transfer that `leader` has started because it found a peer to be healthier.
    pub(crate) fn check_leader_move(
        &mut self,
        cx: &mut Context,
        leader: MemberId,
        reason: &str,
    ) -> Checked {
        let health = &cx.checks.timeliness.health;
        let objection = match &self.episode {
            _ if health.is_faster_than(cx.now_ns, HARMLESS_DELAY_NS) => {
                Some("the cluster was healthy".to_owned())
            }
            Some(episode) if !episode.is_faulty(leader) => Some(episode.describe()),
            _ => None,
        };
        cx.checks
            .expect("majority.stable", objection.is_none(), || {
                let (leader, objection) = (show::member(leader), objection.unwrap_or_default());
                format!("{leader} gave up its leadership needlessly ({reason}): {objection}")
            })?;
        self.has_transfers = true;
        self.voters.clear();
        self.on_episode_transfer(cx);
        self.on_automatic_move(cx);
        Ok(())
    }

    fn is_healthy_with(&self, cx: &Context, member: MemberId, leader: MemberId) -> bool {
        let machine = &cx.machines[&member];
        machine.is_up()
            && !machine.is_paused
            && self
                .sick
                .values()
                .all(|it| it.machine.is_some_and(|it| it != machine.number))
            && !machine.process().has_damaged_value()
            && !cx.checks.corruption.is_altered(member)
            && cx.network.is_linked(member, leader)
            && !cx.network.is_interrupted(member, leader)
    }

    /// Drops the voters that a fault has reached. Call this after every change to the faults.
    pub(crate) fn drop_unhealthy_voters(&mut self, cx: &Context) {
        let Some((leader, _, changes)) = self.tenure else {
            return;
        };
        let mut voters = std::mem::take(&mut self.voters);
        voters.retain(|id, (incarnation, _)| {
            self.is_healthy_with(cx, *id, leader) && cx.machines[id].incarnation == *incarnation
        });
        if voters.contains_key(&leader) && changes == cx.checks.raft.history.changes() {
            self.voters = voters;
        }
    }

    pub(crate) fn check(&mut self, cx: &mut Context) -> Checked {
        if !cx.is_injecting_faults {
            return Ok(());
        }
        cx.schedule_after(cx.setup.election_ns() / 2, Event::CheckMajority);
        if !self.is_checked || cx.now_ns < self.stable_ns {
            return Ok(());
        }
        self.drop_unhealthy_voters(cx);
        if let Some((leader, term, _)) = self.tenure
            && self.has_majority(cx)
        {
            let position = cx.checks.raft.position(leader);
            let voters = show::members(self.voters.keys().copied());
            cx.checks.expect(
                "majority.leader",
                position.leads && position.term == term,
                || {
                    format!(
                        "{} lost the leadership of term {term}, although {voters} \
                         were healthy and followed it",
                        show::member(leader)
                    )
                },
            )?;
            self.check_majority_conditions(cx)?;
        }
        self.check_episode(cx)?;
        if cx.now_ns > cx.checks.timeliness.delayed_until_ns {
            self.sick.retain(|_, it| it.is_active);
        }
        self.add_healthy_voters(cx);
        Ok(())
    }

    fn has_majority(&self, cx: &Context) -> bool {
        cx.checks
            .raft
            .history
            .last()
            .have_quorum(|id| self.includes(cx, id))
    }

    fn check_majority_conditions(&mut self, cx: &mut Context) -> Checked {
        for (&member, &(_, since_ns)) in &self.voters {
            let condition = cx.machines.process(member).availability.condition;
            let is_right = condition.can_serve() || since_ns > cx.now_ns;
            cx.checks.expect("majority.condition", is_right, || {
                let member = show::member(member);
                format!("{member} turns clients away ({condition}) in a healthy majority")
            })?;
            let is_right = !condition.is_blocked_by_disk() || since_ns > cx.now_ns;
            cx.checks.expect("majority.condition", is_right, || {
                let member = show::member(member);
                format!("{member} reports a hung disk ({condition}) in a healthy majority")
            })?;
        }
        Ok(())
    }

    fn add_healthy_voters(&mut self, cx: &Context) {
        let raft = &cx.checks.raft;
        let tenure = cx
            .leader()
            .map(|it| (it, raft.position(it).term, raft.history.changes()));
        // A member that has reached a higher term rightly deposes the leader when it returns.
        let is_highest = |term| cx.machines.keys().all(|it| raft.position(*it).term <= term);
        let tenure = tenure.filter(|it| is_highest(it.1) || self.has_majority(cx));
        let tenure = tenure.filter(|it| it.1 > self.yielded_term);
        if std::mem::replace(&mut self.tenure, tenure) != tenure {
            self.voters.clear();
        }
        let Some((leader, term, _)) = tenure else {
            return;
        };
        let since_ns = cx.now_ns + SETTLING_ELECTIONS * cx.setup.election_ns();
        for &id in &raft.history.last().voters {
            let position = raft.position(id);
            let follows = (position.term, position.applied) == (term, cx.checks.ledger.last())
                && self.pre_votes.get(&id).is_none_or(|it| *it <= term);
            if follows && is_highest(term) && self.is_healthy_with(cx, id, leader) {
                self.voters
                    .entry(id)
                    .or_insert((cx.machines[&id].incarnation, since_ns));
            }
        }
    }
}
