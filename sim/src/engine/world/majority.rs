//! Checks, while faults are active, that a sick minority does not hurt a healthy majority.
//!
//! The `timely.*` properties need a cluster in which nothing goes wrong. These checks ignore whatever
//! happens to the other members: a leader and the healthy voters that follow it must keep that
//! leader, and must respond to requests, including lease renewals.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::types::MemberId;
use quorate_proto::raftpb::{Message, MessageType};

use super::World;
use super::event::Event;
use crate::case::plan::Kind;
use crate::case::plan::action::Action;
use crate::check::{Violation, show};

/// The checks need an election timeout of this many typical delays, so that no outlier reaches it.
const DELAYS_PER_ELECTION_MIN: u64 = 100;
/// The election timeouts for which a voter must have followed the leader before it counts.
const SETTLING_ELECTIONS: u64 = 2;
/// A request may take an election timeout plus this long, which covers one ReadIndex retry.
const RETRY_NS: u64 = 600_000_000;

#[derive(Default)]
pub(super) struct Majority {
    is_checked: bool,
    /// The leader, its term and the number of membership changes.
    tenure: Option<(MemberId, u64, usize)>,
    /// The healthy voters in that tenure, each with its incarnation and the time from which it counts.
    voters: BTreeMap<MemberId, (u64, u64)>,
    /// The machines with a fault whose effects can outlast it, such as a slow disk.
    sick: BTreeSet<u64>,
    /// The highest term for which each member has granted a pre-vote.
    pre_votes: BTreeMap<MemberId, u64>,
}

impl Majority {
    pub(super) fn on_send(&mut self, from: MemberId, message: &Message) {
        if self.is_checked && message.kind() == Ok(MessageType::MsgPreVoteResp) && !message.reject {
            let term = self.pre_votes.entry(from).or_default();
            *term = message.term.max(*term);
        }
    }

    /// Ends the checks, because a transfer may depose the leader at any later time.
    pub(super) fn on_transfer(&mut self) {
        self.is_checked = false;
    }

    pub(super) fn on_fault(&mut self, machine: u64, action: &Action) {
        match action {
            // A transfer, or a member without pre-vote, may depose the leader at any later time.
            Action::Basic(Kind::Transfer) | Action::OtherFlags => self.is_checked = false,
            Action::Basic(
                Kind::Crash
                | Kind::PowerLoss
                | Kind::Pause
                | Kind::Partition(..)
                | Kind::Flap(..)
                | Kind::WallJump(_),
            ) => {}
            _ => drop(self.sick.insert(machine)),
        }
    }
}

impl World {
    /// Starts the checks, unless the run's background faults leave no member healthy.
    pub(super) fn watch_majority(&mut self) {
        let (options, election_ns) = (&self.setup.options, self.setup.election_ns());
        let (network, disk) = (options.network, options.disk);
        let delay_ns = network
            .delay_ns
            .max(disk.sync_ns)
            .max(disk.write_ns)
            .max(options.storage.turn_ns);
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
            && !self.majority.sick.contains(&machine.number)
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
