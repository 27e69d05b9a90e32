//! Checks the availability bounds that hold while only one member or link is faulty.
//!
//! An *episode* starts when a fault hits a cluster in which every member is a healthy, adaptive
//! voter. It lasts until anything else goes wrong. A request must complete within the usual latency
//! of its arrival, or of the end of the outage that the fault is allowed to cause:
//!
//! | Fault | Members that must serve | Longest outage |
//! |---|---|---|
//! | Slow or hung disk | All | None |
//! | Any other fault of a follower | The others | None |
//! | Leader killed | The others | One election, without a timeout |
//! | Leader frozen, powered off or isolated | The others | [`FAILOVER_ELECTIONS`] |
//! | One of the leader's links cut | All | The same plus a request timeout, only for that follower |
//! | Leader's links slow | None, and leadership must stay | |
//!
//! After an automatic leadership move, the rate limit may prevent the next. A killed leader then
//! has the bound of a frozen one, and a cut link has none.

use quorate_core::types::MemberId;

use super::Majority;
use crate::case::plan::{Action, Direction, Shape};
use crate::check::outcome::Checked;
use crate::check::timely::health::DELAYS_PER_OPERATION;
use crate::check::{exemptions, show};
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
/// A time after the end of every run.
const NEVER_NS: u64 = u64::MAX / 2;

#[derive(Clone, Copy, PartialEq)]
enum Failure {
    Disk,
    Killed,
    Frozen,
    Isolated,
    SlowLinks,
    /// The link between the leader and this follower is cut.
    Link(MemberId),
}

pub(super) struct Episode {
    /// The fault's index in the plan, and its kind.
    fault: (usize, &'static str),
    failure: Failure,
    /// The faulty member. A cut link counts as a fault of the leader.
    member: MemberId,
    voters: usize,
    began_ns: u64,
    is_active: bool,
    /// Whether the fault calls for another leader, and none has been elected yet.
    awaits_leader: bool,
    /// The end of the allowed outage.
    recovered_ns: u64,
    /// The end of the latest leadership transfer or split vote, which delay every member.
    elected_ns: u64,
    /// The latest term in which votes were requested, and its first candidate.
    candidate: (u64, MemberId),
}

impl Episode {
    pub(super) fn is_faulty(&self, member: MemberId) -> bool {
        self.member == member
    }

    /// Whether requests can have failed long enough for leadership to move by itself.
    pub(super) fn justifies_move(&self, cx: &Context) -> bool {
        match self.failure {
            Failure::SlowLinks => false,
            Failure::Link(_) => cx.now_ns >= self.began_ns + cx.setup.request_timeout_ns() * 3 / 4,
            _ => true,
        }
    }

    /// Returns the time from which `member` must serve at its usual latency.
    fn serves_from_ns(&self, member: MemberId) -> u64 {
        match self.failure {
            Failure::Disk => self.elected_ns,
            Failure::Link(follower) if follower != member => self.elected_ns,
            _ if self.is_faulty(member) => NEVER_NS,
            _ => self.recovered_ns.max(self.elected_ns),
        }
    }

    pub(super) fn describe(&self) -> String {
        let (label, preposition) = label_and_preposition(self.fault.1);
        let (member, time) = (show::member(self.member), show::time(self.began_ns));
        format!("the only fault was the {label} {preposition} {member} at {time}")
    }
}

impl Majority {
    /// Returns the episode that starts with fault `number`, which has just been injected into
    /// `target` while every member followed `leader`.
    pub(super) fn new_episode(
        &self,
        cx: &Context,
        (number, action): (usize, &Action),
        target: MemberId,
        leader: MemberId,
    ) -> Option<Episode> {
        let members = cx.machines.members();
        let outlier_ns = OUTLIER_DELAYS * cx.setup.options.network.delay_ns;
        let is_cut = |it: &&MemberId| !cx.network.is_linked(leader, **it);
        let may_be_paused = cx.now_ns < self.moves.1;
        let (failure, member) = match action {
            Action::CutLink => (Failure::Link(*members.iter().find(is_cut)?), leader),
            Action::SlowDisk(_) | Action::StalledDisk => (Failure::Disk, target),
            Action::Crash if !may_be_paused => (Failure::Killed, target),
            Action::Crash | Action::Pause | Action::PowerLoss => (Failure::Frozen, target),
            // With longer outliers, each link acts as a separate partition that comes and goes.
            Action::SlowLinks(factor) if factor * outlier_ns <= cx.setup.election_ns() * 2 / 3 => {
                (Failure::SlowLinks, target)
            }
            Action::Partition(Shape::Isolate, Direction::Both) => (Failure::Isolated, target),
            _ => return None,
        };
        // A scenario can name a machine that has been retired, whose faults affect no member.
        if !members.contains(&member) {
            return None;
        }
        let awaits_leader = member == leader && failure != Failure::Disk;
        let failover_ns = FAILOVER_ELECTIONS * cx.setup.election_ns();
        let outage_ns = match failure {
            _ if !awaits_leader => 0,
            Failure::Killed => self.usual_latency_ns(),
            Failure::SlowLinks => NEVER_NS,
            Failure::Link(_) if may_be_paused => NEVER_NS,
            Failure::Link(_) => failover_ns + cx.setup.request_timeout_ns(),
            _ => failover_ns,
        };
        Some(Episode {
            fault: (number, action.spec().name),
            failure,
            member,
            voters: members.len(),
            began_ns: cx.now_ns,
            is_active: true,
            awaits_leader,
            recovered_ns: cx.now_ns + outage_ns,
            elected_ns: 0,
            candidate: (0, leader),
        })
    }

    fn usual_latency_ns(&self) -> u64 {
        DELAYS_PER_OPERATION * self.delay_ns + BATCHING_NS
    }

    pub(super) fn end_episode_fault(&mut self, number: usize) {
        let episode = &mut self.episode;
        if let Some(episode) = episode.as_mut().filter(|it| it.fault.0 == number) {
            episode.is_active = false;
        }
        // Without a leader change, nothing proves that a lost proposal is lost.
        episode.take_if(|it| !it.is_active && it.awaits_leader);
    }

    /// Allows for the leadership transfer that is starting.
    pub(super) fn on_episode_transfer(&mut self, cx: &Context) {
        let elected_ns = cx.now_ns + self.usual_latency_ns();
        if let Some(episode) = &mut self.episode {
            episode.elected_ns = elected_ns;
        }
    }

    /// Records that `member` requests votes. A split vote costs another timeout.
    pub(super) fn on_candidate(&mut self, cx: &mut Context, member: MemberId, term: u64) {
        let Some(episode) = &mut self.episode else {
            return;
        };
        // The two followers of a killed leader must agree on one candidate.
        let may_split = (episode.failure, episode.voters) != (Failure::Killed, 3);
        if term > episode.candidate.0 {
            episode.candidate = (term, member);
        } else if episode.candidate != (term, member) && episode.awaits_leader && may_split {
            episode.elected_ns = cx.now_ns + FAILOVER_ELECTIONS * cx.setup.election_ns();
            cx.checks.coverage.mark(exemptions::SLOW_FAILOVER);
        }
    }

    pub(crate) fn on_elected(&mut self, cx: &Context, leader: MemberId) {
        if let Some(episode) = &mut self.episode
            && !episode.is_faulty(leader)
            && std::mem::take(&mut episode.awaits_leader)
        {
            // A follower may receive the entries that it has missed one at a time.
            let last = |id| cx.checks.raft.shadow(id).memory.last();
            let shortest = cx.machines.members().into_iter().map(last).min();
            let missed = last(leader) - shortest.unwrap_or(0);
            let catch_up_ns = missed * OUTLIER_DELAYS * self.delay_ns;
            episode.recovered_ns = episode.recovered_ns.min(cx.now_ns) + catch_up_ns;
            episode.elected_ns = episode.elected_ns.min(cx.now_ns);
        }
    }

    /// Ends the episode if `follower` has missed entries because of the fault. It cannot tell whether
    /// the snapshot includes its pending writes, so it must let them time out.
    pub(crate) fn on_snapshot_needed(&mut self, cx: &mut Context, follower: MemberId) {
        let has_missed = |it: &mut Episode| {
            it.failure == Failure::Link(follower)
                || it.failure == Failure::SlowLinks && !it.is_faulty(follower)
        };
        if self.episode.take_if(has_missed).is_some() {
            cx.count(exemptions::SLOW_FAILOVER);
        }
    }

    /// Ends the episode if `leader` must read the entries from `first` on from its faulty disk,
    /// because they exceed its log cache. The quorum can need the follower that waits for them.
    pub(crate) fn on_wal_read(&mut self, cx: &mut Context, leader: MemberId, first: u64) {
        let needs_disk = |it: &mut Episode| {
            let log = &cx.checks.raft.shadow(leader).memory;
            let entries = (first..=log.last()).filter_map(|index| log.entry(index));
            let sizes = entries.map(|entry| entry.payload().len() + CACHED_ENTRY_BYTES);
            let cache_bytes = cx.machines[&leader]
                .settings
                .storage
                .log_bytes_in_memory_max;
            it.failure == Failure::Disk
                && it.is_faulty(leader)
                && sizes.sum::<usize>() > cache_bytes
        };
        if self.episode.take_if(needs_disk).is_some() {
            cx.count(exemptions::UNCACHED_ENTRIES);
        }
    }

    /// Checks the pending requests, and the condition that an isolated member reports.
    pub(super) fn check_episode(&mut self, cx: &mut Context) -> Checked {
        let Some(episode) = &self.episode else {
            return Ok(());
        };
        let due_ns = episode.began_ns + ISOLATION_ELECTIONS * cx.setup.election_ns();
        if episode.failure == Failure::Isolated && episode.is_active && cx.now_ns > due_ns {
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
            let pending = cx.machines.process(member).pending.values();
            let deadlines = pending.filter_map(|it| Some((self.deadline_ns(member, it)?, it)));
            if let Some((_, request)) = deadlines.min_by_key(|it| it.0) {
                self.check_availability(cx, member, &request.clone())?;
            }
        }
        Ok(())
    }

    fn deadline_ns(&self, member: MemberId, request: &PendingRequest) -> Option<u64> {
        let episode = self.episode.as_ref()?;
        let latency_ns = match episode.failure {
            Failure::Disk if episode.is_faulty(member) => self.usual_latency_ns() + BYPASS_NS,
            _ => self.usual_latency_ns(),
        };
        let from_ns = episode.serves_from_ns(member).max(request.arrived_ns);
        // An older request is the victim of an earlier fault.
        let is_recent = request.arrived_ns + self.usual_latency_ns() >= episode.began_ns;
        (request.has_timeout() && is_recent && from_ns < NEVER_NS).then_some(from_ns + latency_ns)
    }

    /// Checks that `request`, which has been pending until now, is not overdue.
    pub(crate) fn check_availability(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        request: &PendingRequest,
    ) -> Checked {
        let deadline_ns = self.deadline_ns(member, request);
        let (Some(deadline_ns), Some(episode)) = (deadline_ns, &self.episode) else {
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
