//! Checks the availability bounds that hold while only one member or link is faulty.
//!
//! An *episode* starts when a fault hits a cluster in which every member is a healthy voter with
//! adaptive availability (`core/src/decisions/availability.rs`). It lasts until anything else goes
//! wrong. A request must complete within the usual latency of its arrival, or of the end of the
//! outage that the fault is allowed to cause:
//!
//! | Fault | Members that must serve | Longest outage |
//! |---|---|---|
//! | Slow or hung disk | All | None |
//! | Any other fault of a follower | The others | None |
//! | Leader killed | The others | One election, without a timeout |
//! | Leader frozen, powered off or isolated | The others | [`FAILOVER_ELECTIONS`] |
//! | One of the leader's links cut | All | That plus a request timeout, for the cut-off follower only |
//! | Leader's links slow | None, and leadership must stay | |
//!
//! After an automatic leadership move, the rate limit may prevent the next. A killed leader then
//! has the bound of a frozen one, and a cut link has none.

use quorate_core::primitives::types::MemberId;

use super::Majority;
use crate::case::plan::{Action, Direction, Shape};
use crate::engine::check::outcome::Checked;
use crate::engine::check::timely::health::DELAYS_PER_OPERATION;
use crate::engine::check::{exemptions, show};
use crate::engine::world::Context;
use crate::engine::world::machine::PendingRequest;
use crate::engine::world::setup::OUTLIER_DELAYS;
use crate::runtime::action::label_and_preposition;

/// The election timeouts in which a silent leader must be replaced. A follower campaigns within
/// two, but needs a second attempt if a peer with a slower clock still trusts the leader.
const FAILOVER_ELECTIONS: u64 = 5;
/// The election timeouts in which an isolated member must report that it cannot serve.
const ISOLATION_ELECTIONS: u64 = 2;
/// A member waits 20 ms before it bypasses its disk, and a request can meet several such waits.
const BYPASS_NS: u64 = 80_000_000;
/// Covers proposal batching, commit index notifications and requests that are applied in steps.
const BATCHING_NS: u64 = 5_000_000;
/// An upper bound on the memory of a cached entry, apart from its payload.
const CACHED_ENTRY_BYTES: usize = 128;

/// The period in which one fault is the only thing that has gone wrong.
pub(super) struct Episode {
    /// The fault's index in the plan.
    fault_number: usize,
    /// The name of the fault's action, for failure messages.
    fault_name: &'static str,
    failure: Failure,
    /// The faulty member. A cut link counts as a fault of the leader.
    member: MemberId,
    voters: usize,
    began_ns: u64,
    /// Whether the fault is still in effect. The episode can outlast it.
    is_fault_active: bool,
    outage: Outage,
    /// The end of the latest leadership transfer or split vote, which delay every member.
    election_ends_ns: Option<u64>,
    /// The first candidate of the highest term in which votes were requested.
    first_candidate: Option<Candidate>,
}

/// The classes of faults that have different bounds.
#[derive(Clone, Copy, PartialEq)]
enum Failure {
    /// The member's disk is slow or hung.
    Disk,
    /// The member's process has crashed, which its peers can detect without a timeout.
    Killed,
    /// The member is paused or powered off, so its peers must wait for a timeout. The same holds
    /// for a crash while the rate limit may prevent an early election.
    Frozen,
    Isolated,
    SlowLinks,
    /// The link between the leader and this follower is cut.
    Link(MemberId),
}

/// The outage that the fault is allowed to cause.
#[derive(Clone, Copy)]
enum Outage {
    /// The fault calls for another leader, and none has been elected yet. The outage must end by
    /// `deadline_ns`, or may last indefinitely if that is `None`.
    AwaitingLeader { deadline_ns: Option<u64> },
    /// Another leader has been elected, or none was needed.
    HasLeader { ends_ns: u64 },
}

#[derive(Clone, Copy, PartialEq)]
struct Candidate {
    member: MemberId,
    term: u64,
}

impl Episode {
    pub(super) fn is_faulty(&self, member: MemberId) -> bool {
        self.member == member
    }

    fn awaits_leader(&self) -> bool {
        matches!(self.outage, Outage::AwaitingLeader { .. })
    }

    /// Whether requests can have failed long enough for leadership to move by itself.
    pub(super) fn justifies_move(&self, cx: &Context) -> bool {
        match self.failure {
            Failure::SlowLinks => false,
            Failure::Link(_) => cx.now_ns >= self.began_ns + cx.setup.request_timeout_ns() * 3 / 4,
            Failure::Disk | Failure::Killed | Failure::Frozen | Failure::Isolated => true,
        }
    }

    /// Returns whether `member` may be unavailable during the outage.
    fn outage_affects(&self, member: MemberId) -> bool {
        match self.failure {
            Failure::Disk => false,
            Failure::Link(follower) => member == follower,
            Failure::Killed | Failure::Frozen | Failure::Isolated | Failure::SlowLinks => true,
        }
    }

    /// Returns the time from which `member` must serve a request that arrived at `arrived_ns` at
    /// its usual latency, or `None` if the member need not serve it at all.
    fn serves_from_ns(&self, member: MemberId, arrived_ns: u64) -> Option<u64> {
        let mut from_ns = arrived_ns;
        if self.outage_affects(member) {
            if self.is_faulty(member) {
                return None;
            }
            let outage_ends_ns = match self.outage {
                Outage::AwaitingLeader { deadline_ns } => deadline_ns?,
                Outage::HasLeader { ends_ns } => ends_ns,
            };
            from_ns = from_ns.max(outage_ends_ns);
        }
        if let Some(election_ends_ns) = self.election_ends_ns {
            from_ns = from_ns.max(election_ends_ns);
        }
        Some(from_ns)
    }

    pub(super) fn describe(&self) -> String {
        let (label, preposition) = label_and_preposition(self.fault_name);
        let member = show::member(self.member);
        let time = show::time(self.began_ns);
        format!("the only fault was the {label} {preposition} {member} at {time}")
    }
}

impl Majority {
    /// Returns the episode that starts with fault `number`, which has just been injected into
    /// `target` while every member followed `leader`.
    pub(super) fn new_episode(
        &self,
        cx: &Context,
        number: usize,
        action: &Action,
        target: MemberId,
        leader: MemberId,
    ) -> Option<Episode> {
        let failure = self.classify(cx, action, leader)?;
        let member = match failure {
            Failure::Link(_) => leader,
            _ => target,
        };
        // A scenario can name a machine that has been retired, whose faults affect no member.
        let members = cx.machines.members();
        if !members.contains(&member) {
            return None;
        }
        let outage = if member == leader {
            self.leader_outage(cx, failure)
        } else {
            Outage::HasLeader { ends_ns: cx.now_ns }
        };
        Some(Episode {
            fault_number: number,
            fault_name: action.spec().name,
            failure,
            member,
            voters: members.len(),
            began_ns: cx.now_ns,
            is_fault_active: true,
            outage,
            election_ends_ns: None,
            first_candidate: None,
        })
    }

    /// Returns the failure that `action` has just caused, or `None` if no bound applies to it.
    fn classify(&self, cx: &Context, action: &Action, leader: MemberId) -> Option<Failure> {
        match action {
            Action::CutLink => {
                let mut members = cx.machines.members().into_iter();
                let follower = members.find(|it| !cx.network.is_linked(leader, *it))?;
                Some(Failure::Link(follower))
            }
            Action::SlowDisk(_) | Action::StalledDisk => Some(Failure::Disk),
            Action::Crash => {
                if self.may_be_rate_limited(cx) {
                    Some(Failure::Frozen)
                } else {
                    Some(Failure::Killed)
                }
            }
            Action::Pause | Action::PowerLoss => Some(Failure::Frozen),
            Action::SlowLinks(factor) => {
                // With longer outliers, each link acts as a separate partition that comes and goes.
                let outlier_ns = OUTLIER_DELAYS * cx.setup.options.network.delay_ns;
                let stays_connected = factor * outlier_ns <= cx.setup.election_ns() * 2 / 3;
                stays_connected.then_some(Failure::SlowLinks)
            }
            Action::Partition(Shape::Isolate, Direction::Both) => Some(Failure::Isolated),
            _ => None,
        }
    }

    /// Returns the outage that is allowed when `failure` hits the leader now.
    fn leader_outage(&self, cx: &Context, failure: Failure) -> Outage {
        let failover_ns = FAILOVER_ELECTIONS * cx.setup.election_ns();
        let length_ns = match failure {
            Failure::Disk => return Outage::HasLeader { ends_ns: cx.now_ns },
            Failure::Killed => Some(self.usual_latency_ns()),
            Failure::Frozen | Failure::Isolated => Some(failover_ns),
            Failure::SlowLinks => None,
            Failure::Link(_) => {
                if self.may_be_rate_limited(cx) {
                    None
                } else {
                    Some(failover_ns + cx.setup.request_timeout_ns())
                }
            }
        };
        Outage::AwaitingLeader {
            deadline_ns: length_ns.map(|length_ns| cx.now_ns + length_ns),
        }
    }

    /// Returns whether the rate limit may still prevent an automatic leadership move.
    fn may_be_rate_limited(&self, cx: &Context) -> bool {
        cx.now_ns < self.move_backoff.paused_until_ns
    }

    fn usual_latency_ns(&self) -> u64 {
        DELAYS_PER_OPERATION * self.delay_ns + BATCHING_NS
    }

    /// Records that fault `number` has ended.
    pub(super) fn end_episode_fault(&mut self, number: usize) {
        let Some(episode) = &mut self.episode else {
            return;
        };
        if episode.fault_number != number {
            return;
        }
        episode.is_fault_active = false;
        // Without a leader change, a member cannot detect a dropped proposal, so it may time out.
        if episode.awaits_leader() {
            self.end_episode();
        }
    }

    /// Allows for the leadership transfer that is starting.
    pub(super) fn on_episode_transfer(&mut self, cx: &Context) {
        let ends_ns = cx.now_ns + self.usual_latency_ns();
        if let Some(episode) = &mut self.episode {
            episode.election_ends_ns = Some(ends_ns);
        }
    }

    /// Records that `member` requests votes. A split vote costs another timeout.
    pub(super) fn on_candidate(&mut self, cx: &mut Context, member: MemberId, term: u64) {
        let Some(episode) = &mut self.episode else {
            return;
        };
        let candidate = Candidate { member, term };
        let is_new_term = episode
            .first_candidate
            .is_none_or(|first| term > first.term);
        if is_new_term {
            episode.first_candidate = Some(candidate);
            return;
        }
        let is_rival = episode.first_candidate != Some(candidate);
        // The two followers of a killed leader must agree on one candidate.
        let must_agree = episode.failure == Failure::Killed && episode.voters == 3;
        if is_rival && episode.awaits_leader() && !must_agree {
            let failover_ns = FAILOVER_ELECTIONS * cx.setup.election_ns();
            episode.election_ends_ns = Some(cx.now_ns + failover_ns);
            cx.checks.coverage.mark(exemptions::SLOW_FAILOVER);
        }
    }

    /// Records that `leader` has won an election. If it replaces the faulty leader, the outage ends
    /// as soon as the followers can have caught up.
    pub(crate) fn on_elected(&mut self, cx: &Context, leader: MemberId) {
        let Some(episode) = &mut self.episode else {
            return;
        };
        let Outage::AwaitingLeader { deadline_ns } = episode.outage else {
            return;
        };
        if episode.is_faulty(leader) {
            return;
        }
        // A late election does not extend the deadline.
        let elected_ns = match deadline_ns {
            Some(deadline_ns) => deadline_ns.min(cx.now_ns),
            None => cx.now_ns,
        };
        // A follower may receive the entries that it has missed one at a time.
        let catch_up_ns = most_missed_entries(cx, leader) * OUTLIER_DELAYS * self.delay_ns;
        episode.outage = Outage::HasLeader {
            ends_ns: elected_ns + catch_up_ns,
        };
        episode.election_ends_ns = episode.election_ends_ns.map(|it| it.min(cx.now_ns));
    }

    /// Ends the episode if `follower` has missed entries because of the fault. It cannot tell whether
    /// the snapshot includes its pending writes, so it must let them time out.
    pub(crate) fn on_snapshot_needed(&mut self, cx: &mut Context, follower: MemberId) {
        let Some(episode) = &self.episode else {
            return;
        };
        let has_missed_entries = match episode.failure {
            Failure::Link(cut_off) => cut_off == follower,
            Failure::SlowLinks => !episode.is_faulty(follower),
            Failure::Disk | Failure::Killed | Failure::Frozen | Failure::Isolated => false,
        };
        if has_missed_entries {
            self.end_episode();
            cx.count(exemptions::SLOW_FAILOVER);
        }
    }

    /// Ends the episode if `leader` must read the entries from `first` on from its faulty disk,
    /// because they exceed its log cache. The quorum can need the follower that waits for them.
    pub(crate) fn on_wal_read(&mut self, cx: &mut Context, leader: MemberId, first: u64) {
        let Some(episode) = &self.episode else {
            return;
        };
        let has_faulty_disk = episode.failure == Failure::Disk && episode.is_faulty(leader);
        if has_faulty_disk && exceeds_log_cache(cx, leader, first) {
            self.end_episode();
            cx.count(exemptions::UNCACHED_ENTRIES);
        }
    }

    /// Checks the pending requests, and the condition that an isolated member reports.
    pub(super) fn check_episode(&mut self, cx: &mut Context) -> Checked {
        let Some(episode) = &self.episode else {
            return Ok(());
        };
        let is_isolated = episode.failure == Failure::Isolated && episode.is_fault_active;
        let report_due_ns = episode.began_ns + ISOLATION_ELECTIONS * cx.setup.election_ns();
        if is_isolated && cx.now_ns > report_due_ns {
            let condition = cx.machines.process(episode.member).availability.condition;
            cx.checks
                .expect("majority.condition", !condition.can_serve(), || {
                    format!(
                        "{} still accepts clients, but has been isolated since {}",
                        show::member(episode.member),
                        show::time(episode.began_ns)
                    )
                })?;
        }
        for member in cx.machines.running() {
            if let Some(request) = self.most_urgent_request(cx, member) {
                self.check_availability(cx, member, &request)?;
            }
        }
        Ok(())
    }

    /// Returns the pending request of `member` that has the earliest deadline.
    fn most_urgent_request(&self, cx: &Context, member: MemberId) -> Option<PendingRequest> {
        let pending = cx.machines.process(member).pending.values();
        let with_deadlines = pending.filter_map(|request| {
            let deadline_ns = self.deadline_ns(member, request)?;
            Some((deadline_ns, request))
        });
        let (_, request) = with_deadlines.min_by_key(|(deadline_ns, _)| *deadline_ns)?;
        Some(request.clone())
    }

    /// Returns the time by which `member` must respond to `request`, if a bound applies.
    fn deadline_ns(&self, member: MemberId, request: &PendingRequest) -> Option<u64> {
        let episode = self.episode.as_ref()?;
        if !request.has_timeout() {
            return None;
        }
        // A request that was overdue when the episode began is the victim of an earlier fault.
        if request.arrived_ns + self.usual_latency_ns() < episode.began_ns {
            return None;
        }
        let from_ns = episode.serves_from_ns(member, request.arrived_ns)?;
        let mut latency_ns = self.usual_latency_ns();
        if episode.failure == Failure::Disk && episode.is_faulty(member) {
            latency_ns += BYPASS_NS;
        }
        Some(from_ns + latency_ns)
    }

    /// Checks that `request`, which has been pending until now, is not overdue.
    pub(crate) fn check_availability(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        request: &PendingRequest,
    ) -> Checked {
        let Some(episode) = &self.episode else {
            return Ok(());
        };
        let Some(deadline_ns) = self.deadline_ns(member, request) else {
            return Ok(());
        };
        cx.checks
            .expect("majority.available", cx.now_ns <= deadline_ns, || {
                format!(
                    "{} did not respond in time to a request ({}): it arrived at {} and was due \
                     by {}, and {}",
                    show::member(member),
                    request.call,
                    show::time(request.arrived_ns),
                    show::time(deadline_ns),
                    episode.describe()
                )
            })
    }
}

/// Returns the number of entries by which the shortest Raft log trails that of `leader`.
fn most_missed_entries(cx: &Context, leader: MemberId) -> u64 {
    let last_index = |id| cx.checks.raft.shadow(id).memory.last();
    let shortest = cx.machines.members().into_iter().map(last_index).min();
    last_index(leader) - shortest.unwrap_or(0)
}

/// Returns whether the entries of `leader` from index `first` on are too large for its log cache.
fn exceeds_log_cache(cx: &Context, leader: MemberId, first: u64) -> bool {
    let log = &cx.checks.raft.shadow(leader).memory;
    let bytes: usize = (first..=log.last())
        .filter_map(|index| log.entry(index))
        .map(|entry| entry.payload().len() + CACHED_ENTRY_BYTES)
        .sum();
    let storage = &cx.machines[&leader].settings.storage;
    bytes > storage.log_bytes_in_memory_max
}
