//! Checks, while faults are active, that a sick minority does not hurt a healthy majority.
//!
//! The `timely.*` properties need a cluster in which nothing goes wrong. These checks ignore whatever
//! happens to the other members: a leader and the healthy voters that follow it must keep that
//! leader, and must respond to requests, including lease renewals. `single_fault` has the tighter
//! bounds for one fault, which may also hit the leader.

mod single_fault;

use std::collections::BTreeMap;

use quorate_core::boundary::Request;
use quorate_core::internal::Input;
use quorate_core::types::MemberId;
use quorate_proto::raftpb::{Message, MessageType};

use super::World;
use super::event::Event;
use crate::case::plan::Action;
use crate::check::{Violation, show};
use single_fault::Episode;

/// The checks need an election timeout of this many typical delays, so that no outlier reaches it.
const DELAYS_PER_ELECTION_MIN: u64 = 100;
/// The election timeouts for which a voter must have followed the leader before it counts.
const SETTLING_ELECTIONS: u64 = 2;
/// A request may take an election timeout plus this long, which covers one ReadIndex retry.
const RETRY_NS: u64 = 600_000_000;
/// The longest pause after a first automatic move, in election timeouts, with a margin for slow
/// clocks. Each further move may double it.
const MOVE_PAUSE_ELECTIONS: u64 = 45;
/// No delay exceeds this many typical delays without a fault.
const OUTLIER_DELAYS: u64 = 8;
/// Shorter delays cannot add up to a round trip or a WAL latency that counts as slow (100 ms).
const HARMLESS_DELAY_NS: u64 = 15_000_000;

#[derive(Default)]
pub(super) struct Majority {
    is_checked: bool,
    /// The leader, its term and the number of membership changes.
    tenure: Option<(MemberId, u64, usize)>,
    /// The healthy voters in that tenure, each with its incarnation and the time from which it counts.
    voters: BTreeMap<MemberId, (u64, u64)>,
    /// The longest typical delay of the network, the disks and the nodes.
    delay_ns: u64,
    /// The faults whose effects can outlast them, by their index in the plan.
    sick: BTreeMap<usize, Sickness>,
    /// The end of the last message or WAL operation that a fault has delayed.
    delayed_until_ns: u64,
    /// The highest term for which each member has granted a pre-vote.
    pre_votes: BTreeMap<MemberId, u64>,
    /// Whether any leadership transfer has been requested or decided.
    has_transfers: bool,
    /// The latest term whose leader has told a successor to campaign, which it may do much later.
    yielded_term: u64,
    /// The number of attempts to depose a running leader automatically, and when the rate limit
    /// must have let go of them.
    moves: (u32, u64),
    episode: Option<Episode>,
}

struct Sickness {
    machine: u64,
    /// Whether the fault only delays operations, so that the machine recovers when those are done.
    only_delays: bool,
    is_active: bool,
}

impl Majority {
    pub(super) fn on_input(&mut self, input: &Input) {
        match input {
            Input::Request { request, .. } => match request {
                Request::TransferLeader(_) => self.on_transfer(),
                Request::ChangeMembers(_) => self.end_episode(),
                _ => {}
            },
            Input::Receive { message, .. }
                if message.kind() == Ok(MessageType::MsgTransferLeader) =>
            {
                self.on_transfer()
            }
            _ => {}
        }
    }

    /// Suspends the checks until the voters have settled again, because a transfer blocks writes.
    pub(super) fn on_transfer(&mut self) {
        self.has_transfers = true;
        self.voters.clear();
        self.end_episode();
    }

    /// Records that `member` believes `peer` to be dead. The others must still keep their leader.
    pub(super) fn on_peer_down(&mut self, member: MemberId, peer: MemberId) {
        if self.tenure.is_some_and(|(leader, ..)| leader == peer) {
            self.voters.remove(&member);
        }
    }

    pub(super) fn on_delay(&mut self, end_ns: u64, length_ns: u64) {
        if length_ns > OUTLIER_DELAYS * self.delay_ns {
            self.delayed_until_ns = self.delayed_until_ns.max(end_ns);
        }
    }

    /// Ends the checks for a single fault, because something else has happened.
    pub(super) fn end_episode(&mut self) {
        self.episode = None;
    }
}

impl World {
    /// Records an attempt to depose a running leader, after which automatic moves may pause.
    pub(super) fn on_automatic_move(&mut self) {
        let (count, until_ns) = &mut self.majority.moves;
        *until_ns =
            self.now_ns + self.setup.election_ns() * (MOVE_PAUSE_ELECTIONS << (*count).min(6));
        *count += 1;
    }

    pub(super) fn observe_election(&mut self, from: MemberId, message: &Message) {
        let majority = &mut self.majority;
        match message.kind() {
            Ok(MessageType::MsgPreVoteResp) if !message.reject => {
                let term = majority.pre_votes.entry(from).or_default();
                *term = message.term.max(*term);
            }
            Ok(MessageType::MsgTimeoutNow) if majority.has_transfers => {
                majority.yielded_term = majority.yielded_term.max(message.term);
                majority.voters.clear();
            }
            Ok(MessageType::MsgVote) => self.on_candidate(from, message.term),
            _ => {}
        }
    }

    /// Returns the leader, if the cluster can tolerate a fault, and every member is a healthy and
    /// adaptive voter that has followed that leader for a while.
    pub(super) fn steady_leader(&mut self) -> Option<MemberId> {
        self.drop_unhealthy_voters();
        let (members, options) = (self.machines.members(), &self.setup.options);
        let is_steady = |id: &MemberId| {
            let voter = self.majority.voters.get(id);
            voter.is_some_and(|it| it.1 <= self.now_ns)
                && self.setup.is_adaptive(&self.machines[id])
        };
        // Reordered messages wait for a heartbeat, and small batches limit the throughput.
        let is_prompt = (options.network.repeat_ppm, options.network.overtake_ppm) == (0, 0)
            && options.actions().all(|it| it != Action::SmallBatches);
        let is_checked = self.majority.is_checked && is_prompt && members.len() >= 3;
        (is_checked && members.iter().all(is_steady)).then_some(self.majority.tenure?.0)
    }

    /// Records a fault that has just been injected. `steady_leader` is from before the fault.
    pub(super) fn observe_fault(
        &mut self,
        (number, action): (usize, &Action),
        target: MemberId,
        steady_leader: Option<MemberId>,
    ) {
        match action {
            // A member without pre-vote may depose the leader, and late proposals hit every member.
            Action::OtherFlags | Action::LateProposals => self.majority.is_checked = false,
            Action::CutLink
            | Action::FalseSuspicion
            | Action::Crash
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
                    machine: self.machines[&target].number,
                    only_delays: matches!(
                        action,
                        Action::SlowDisk(_) | Action::StalledDisk | Action::SlowLinks(_)
                    ),
                    is_active: true,
                };
                self.majority.sick.insert(number, sickness);
            }
        }
        self.drop_unhealthy_voters();
        let leader = steady_leader.filter(|_| self.faults.active_count() == 1);
        self.majority.episode =
            leader.and_then(|it| self.new_episode((number, action), target, it));
        if self.majority.episode.is_some() {
            self.count("single fault in a healthy cluster");
        }
    }

    pub(super) fn observe_fault_end(&mut self, number: usize) {
        if let Some(sickness) = self.majority.sick.get_mut(&number) {
            sickness.is_active = false;
        }
        self.end_episode_fault(number);
    }

    /// Checks the transfer that `leader` has started because it found a peer to be healthier.
    pub(super) fn check_leader_move(
        &mut self,
        leader: MemberId,
        reason: &str,
    ) -> Result<(), Violation> {
        let health = &self.checks.timeliness.health;
        let objection = match &self.majority.episode {
            _ if health.is_faster_than(self.now_ns, HARMLESS_DELAY_NS) => {
                Some("the cluster was healthy".to_owned())
            }
            Some(episode) if !episode.is_faulty(leader) => Some(episode.describe()),
            _ => None,
        };
        self.checks
            .expect("majority.stable", objection.is_none(), || {
                let (leader, objection) = (show::member(leader), objection.unwrap_or_default());
                format!("{leader} gave up its leadership needlessly ({reason}): {objection}")
            })?;
        self.majority.has_transfers = true;
        self.majority.voters.clear();
        self.on_episode_transfer();
        self.on_automatic_move();
        Ok(())
    }

    /// Starts the checks, unless the run's background faults leave no member healthy.
    pub(super) fn watch_majority(&mut self) {
        let (options, election_ns) = (&self.setup.options, self.setup.election_ns());
        let (network, disk) = (options.network, options.disk);
        let delay_ns = network
            .delay_ns
            .max(disk.sync_ns)
            .max(disk.write_ns)
            .max(options.storage.turn_ns);
        self.majority.delay_ns = delay_ns;
        self.majority.is_checked = options.pre_vote
            && options.election_ticks >= 5
            && (
                network.loss_ppm,
                network.bandwidth,
                network.queue_max,
                disk.stall_ppm,
            ) == (0, 0, u32::MAX, 0)
            && delay_ns * DELAYS_PER_ELECTION_MIN <= election_ns;
        self.schedule_after(election_ns, Event::CheckMajority);
    }

    fn is_healthy_with(&self, member: MemberId, leader: MemberId) -> bool {
        let machine = &self.machines[&member];
        machine.is_up()
            && !machine.is_paused
            && self
                .majority
                .sick
                .values()
                .all(|it| it.machine != machine.number)
            && !self.checks.corruption.is_altered(member)
            && self.network.is_linked(member, leader)
    }

    /// Drops the voters that a fault has reached. Call this after every change to the faults.
    pub(super) fn drop_unhealthy_voters(&mut self) {
        let Some((leader, _, changes)) = self.majority.tenure else {
            return;
        };
        let mut voters = std::mem::take(&mut self.majority.voters);
        voters.retain(|id, (incarnation, _)| {
            self.is_healthy_with(*id, leader) && self.machines[id].incarnation == *incarnation
        });
        if voters.contains_key(&leader) && changes == self.checks.raft.history.changes() {
            self.majority.voters = voters;
        }
    }

    pub(super) fn check_majority(&mut self) -> Result<(), Violation> {
        if !self.majority.is_checked || !self.healing.is_injecting_faults() {
            return Ok(());
        }
        self.schedule_after(self.setup.election_ns() / 2, Event::CheckMajority);
        self.drop_unhealthy_voters();
        if let Some((leader, term, _)) = self.majority.tenure
            && self.had_majority_at(self.now_ns)
        {
            let position = self.checks.raft.position(leader);
            let voters = show::members(self.majority.voters.keys().copied());
            self.checks.expect(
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
            self.check_majority_requests()?;
            self.check_majority_conditions()?;
        }
        self.check_episode()?;
        if self.now_ns > self.majority.delayed_until_ns {
            self.majority
                .sick
                .retain(|_, it| it.is_active || !it.only_delays);
        }
        self.add_healthy_voters();
        Ok(())
    }

    fn had_majority_at(&self, at_ns: u64) -> bool {
        let counts = |id| {
            self.majority
                .voters
                .get(&id)
                .is_some_and(|it| it.1 <= at_ns)
        };
        self.checks.raft.history.last().have_quorum(counts)
    }

    fn check_majority_requests(&mut self) -> Result<(), Violation> {
        // The renewal of an expired lease waits for a revocation, which CORRUPT rejects.
        if self.checks.are_revocations_blocked() {
            return Ok(());
        }
        let due_ns = self
            .now_ns
            .saturating_sub(self.setup.election_ns() + RETRY_NS);
        for (&member, &(_, since_ns)) in &self.majority.voters {
            let mut pending = self.machines.process(member).pending.values();
            let late = pending.find(|it| {
                it.has_timeout()
                    && (since_ns..due_ns).contains(&it.arrived_ns)
                    && self.had_majority_at(it.arrived_ns)
            });
            self.checks
                .expect("majority.progress", late.is_none(), || {
                    let late = late.expect("only a late request fails the check");
                    format!(
                        "{} is in a healthy majority, but has not responded to a \
                     request ({}) from {}",
                        show::member(member),
                        late.call,
                        show::time(late.arrived_ns)
                    )
                })?;
        }
        Ok(())
    }

    fn check_majority_conditions(&mut self) -> Result<(), Violation> {
        for (&member, &(_, since_ns)) in &self.majority.voters {
            let condition = self.machines.process(member).availability.condition;
            let is_right = condition.can_serve() || since_ns > self.now_ns;
            self.checks.expect("majority.condition", is_right, || {
                let member = show::member(member);
                format!("{member} turns clients away ({condition}) in a healthy majority")
            })?;
            let is_right = !condition.is_blocked_by_disk() || since_ns > self.now_ns;
            self.checks.expect("majority.condition", is_right, || {
                let member = show::member(member);
                format!("{member} reports a hung disk ({condition}) in a healthy majority")
            })?;
        }
        Ok(())
    }

    fn add_healthy_voters(&mut self) {
        let raft = &self.checks.raft;
        let tenure = self
            .leader()
            .map(|it| (it, raft.position(it).term, raft.history.changes()));
        // A member that has reached a higher term rightly deposes the leader when it returns.
        let is_highest = |term| {
            self.machines
                .keys()
                .all(|it| raft.position(*it).term <= term)
        };
        let tenure = tenure.filter(|it| is_highest(it.1) || self.had_majority_at(self.now_ns));
        let tenure = tenure.filter(|it| it.1 > self.majority.yielded_term);
        if std::mem::replace(&mut self.majority.tenure, tenure) != tenure {
            self.majority.voters.clear();
        }
        let Some((leader, term, _)) = tenure else {
            return;
        };
        let since_ns = self.now_ns + SETTLING_ELECTIONS * self.setup.election_ns();
        for &id in &raft.history.last().voters {
            let position = raft.position(id);
            let follows = (position.term, position.applied) == (term, self.checks.ledger.last())
                && self
                    .majority
                    .pre_votes
                    .get(&id)
                    .is_none_or(|it| *it <= term);
            if follows && is_highest(term) && self.is_healthy_with(id, leader) {
                self.majority
                    .voters
                    .entry(id)
                    .or_insert((self.machines[&id].incarnation, since_ns));
            }
        }
    }
}
