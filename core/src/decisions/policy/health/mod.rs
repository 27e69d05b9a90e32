//! Health reports: every member compares its disk and links with those of its peers.
//!
//! Each member sends a [`Report`] to every peer, five times per election timeout. A report echoes
//! the timestamp of the last one that came the other way, which shows whether the link works in
//! both directions and gives its round-trip time. A member that stays clearly worse than a peer has
//! a *handicap*. A leader transfers leadership to that peer only if requests would otherwise keep
//! failing, and as often as the [`MoveLimit`] allows. Latency is no reason, because each transfer
//! restarts the TTL of every lease.
//!
//! Every comparison is relative, so a fault that all members share moves nothing. Periods are
//! counted in reporting rounds, so a member that was paused does not blame its peers.

mod report;

use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) use self::report::{Report, SpaceReport};
use super::move_limit::MoveLimit;
use crate::decisions::availability::Condition;
use crate::primitives::types::{Index, MemberId, Term, Time};
use crate::state::member::quorum;

/// A member without a leader stops serving after this many election timeouts.
const LEADERLESS_TIMEOUTS_MAX: u32 = 3;
/// A disk hangs once a write has taken this many election timeouts. With a lower limit, disks that
/// are all slow would make every member unready while the cluster still works.
const HUNG_TIMEOUTS: u32 = 3;
/// The time before a failed transfer is repeated, in election timeouts. A transfer blocks writes.
const RETRY_TIMEOUTS: u32 = 10;
/// The silence, in election timeouts, after which a member's shortage no longer concerns the
/// others.
const ABANDONED_TIMEOUTS: u32 = 5;
/// After a start, peers get this many election timeouts to connect.
const STARTUP_TIMEOUTS: u32 = 5;

/// A summary of the other members' reports about their disk space.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerSpace {
    /// Whether the other voters that are up and have no disk shortage form a quorum.
    pub(crate) has_quorum_with_room: bool,
    /// Whether the other voters that are up and can free space form a quorum.
    pub(crate) has_quorum_storing: bool,
    pub(crate) is_any_unable_to_free_space: bool,
    pub(crate) leader_data_bytes: Option<u64>,
}

/// The local member's state at one reporting round.
#[derive(Debug)]
pub(crate) struct LocalSample {
    pub(crate) now: Time,
    /// Every member, and whether it is a voter.
    pub(crate) members: BTreeMap<MemberId, bool>,
    pub(crate) leader: Option<MemberId>,
    pub(crate) is_transferring: bool,
    pub(crate) term: Term,
    pub(crate) last_index: Index,
    pub(crate) disk_latency: Duration,
    /// For how long the current fsync has run.
    pub(crate) disk_stall: Duration,
    pub(crate) is_disk_stalled: bool,
    /// Whether the stalled disk also keeps the member from applying committed entries.
    pub(crate) waits_for_disk: bool,
    pub(crate) space: SpaceReport,
    /// Whether the member stores no entries, because it is full and its peers are not.
    pub(crate) is_aside: bool,
    /// Whether the member's data is intact and up to date.
    pub(crate) is_ready: bool,
}

/// A peer that has sent a report.
#[derive(Debug, Default)]
struct Peer {
    report: Report,
    received_at: Time,
    /// The time since the last report.
    unreported: Duration,
    /// The time since a report last had a new echo.
    unanswered: Duration,
    /// Whether the connection has broken since the last report, as it does in a downgrade.
    has_disconnected: bool,
    round_trip: Option<u64>,
    handicap: Option<Handicap>,
}

/// The way in which the local member has been worse than a peer in every recent round.
#[derive(Clone, Copy, Debug)]
struct Handicap {
    condition: Condition,
    duration: Duration,
    /// The end of the local log when the handicap began.
    last_index: Index,
}

/// Derives a member's [`Condition`] from the reports of its peers.
#[derive(Debug)]
pub(crate) struct HealthMonitor {
    me: MemberId,
    interval: Duration,
    election: Duration,
    peers: BTreeMap<MemberId, Peer>,
    own: Report,
    uptime: Duration,
    leaderless: Duration,
    is_disk_stalled: bool,
    disk_stall: Duration,
    retry_at: Time,
    moves: MoveLimit,
}

impl HealthMonitor {
    /// Creates a monitor that runs one round per `interval`.
    pub(crate) fn new(me: MemberId, interval: Duration, election: Duration) -> Self {
        Self {
            me,
            interval,
            election,
            peers: BTreeMap::new(),
            own: Report::default(),
            uptime: Duration::ZERO,
            leaderless: Duration::ZERO,
            is_disk_stalled: false,
            disk_stall: Duration::ZERO,
            retry_at: Time(0),
            moves: MoveLimit::new(election),
        }
    }

    pub(crate) fn on_report(&mut self, now: Time, from: MemberId, report: Report) {
        if let Some(latest) = report.latest_move {
            self.moves.merge(now, latest);
        }
        let peer = self.peers.entry(from).or_default();
        if let Some(echo) = report.echo.filter(|_| report.echo != peer.report.echo) {
            peer.round_trip = Some(now.0.saturating_sub(echo).saturating_sub(report.echo_age));
            peer.unanswered = Duration::ZERO;
        }
        peer.report = report;
        peer.received_at = now;
        peer.unreported = Duration::ZERO;
        peer.has_disconnected = false;
    }

    pub(crate) fn on_disconnected(&mut self, member: MemberId) {
        if let Some(peer) = self.peers.get_mut(&member) {
            peer.has_disconnected = true;
        }
    }

    /// Whether `leader` may have restarted as another version before it won `term`.
    pub(crate) fn may_be_downgraded(&self, leader: MemberId, term: Term) -> bool {
        let peer = self.peers.get(&leader);
        peer.is_some_and(|it| it.has_disconnected && it.report.led_term != Some(term.0))
    }

    /// Forgets a peer that sends Raft messages but no longer reports, as after a downgrade. A peer
    /// that is still in the `term` that it led cannot have been downgraded.
    pub(crate) fn on_raft_message(&mut self, from: MemberId, term: Term) {
        let peer = self
            .peers
            .get(&from)
            .filter(|it| it.report.led_term != Some(term.0));
        if peer.is_some_and(|it| it.unreported > it.timeout(self.election)) {
            self.peers.remove(&from);
        }
    }

    /// Whether `member` seems to have adaptive availability. A wrong result only loses messages.
    pub(crate) fn is_adaptive(&self, member: MemberId) -> bool {
        member == self.me || self.peers.contains_key(&member)
    }

    /// Whether a majority of the voters has been silent for so long that the others may soon elect
    /// a leader without this member.
    pub(crate) fn is_cut_off(&self, sample: &LocalSample) -> bool {
        !self.has_majority(sample, |it| it.is_prompt(self.election))
    }

    /// Whether a majority of the voters passes `test`. This member is presumed to pass, and so is
    /// a peer that never reports, such as etcd.
    fn has_majority(&self, sample: &LocalSample, test: impl Fn(&Peer) -> bool) -> bool {
        let passes = |id: &MemberId| self.peers.get(id).is_none_or(&test);
        2 * sample.voters().filter(passes).count() > sample.voters().count()
    }

    /// Runs one round, and returns the local member's condition.
    pub(crate) fn on_round(&mut self, sample: &LocalSample) -> Condition {
        self.uptime += self.interval;
        self.peers.retain(|id, _| sample.members.contains_key(id));
        for peer in self.peers.values_mut() {
            peer.unreported += self.interval;
            peer.unanswered += self.interval;
        }
        if sample.leader != Some(self.me) {
            // A new leader first waits for reports of the move that may have elected it.
            self.retry_at = sample.now.after(self.election);
        }
        let is_settled = sample.leader.is_some() && !sample.is_transferring;
        self.settle_move(sample.now, sample.term, is_settled);
        self.own = self.measure(sample);
        self.is_disk_stalled = sample.is_disk_stalled;
        self.disk_stall = sample.disk_stall;
        for peer in self.peers.values_mut() {
            let condition = self.own.handicap(&peer.report);
            let condition = condition.filter(|_| !peer.is_down(self.election));
            let previous = peer.handicap.filter(|it| Some(it.condition) == condition);
            peer.handicap = condition.map(|condition| Handicap {
                condition,
                duration: previous.map_or(Duration::ZERO, |it| it.duration) + self.interval,
                last_index: previous.map_or(sample.last_index, |it| it.last_index),
            });
        }
        self.diagnose(sample)
    }

    fn measure(&self, sample: &LocalSample) -> Report {
        let disk_latency = nanos(sample.disk_latency);
        // The round-trip time and disk latency of each reachable voter.
        let mut links: Vec<_> = sample
            .voters()
            .filter_map(|id| match self.peers.get(&id) {
                _ if id == self.me => Some((0, disk_latency)),
                Some(peer) if !peer.is_down(self.election) => {
                    Some((peer.round_trip?, peer.report.disk_latency))
                }
                _ => None,
            })
            .collect();
        links.sort_unstable();
        let voters = sample.voters().count();
        // An election waits for the candidate's disk, and then for those of a majority.
        let can_vote = |latency: u64| latency < nanos(self.election / 2);
        let electors = links.iter().filter(|(_, disk)| can_vote(*disk)).count();
        let is_solid = |id: &MemberId| {
            *id == self.me
                || self
                    .peers
                    .get(id)
                    .is_some_and(|it| it.is_solid(self.election))
        };
        let is_hung = |latency: u64| is_hung(Duration::from_nanos(latency), self.election);
        let hung = links.iter().filter(|(_, disk)| is_hung(*disk)).count();
        let led_term = (sample.leader == Some(self.me)).then_some(sample.term.0);
        Report {
            is_quorum_hung: led_term.is_some()
                && hung > 0
                && sample.voters().filter(|id| self.is_up(*id)).count() < quorum(voters) + hung,
            solid: sample.voters().filter(is_solid).count() as u64,
            led_term,
            last_led_term: led_term.or(self.own.last_led_term),
            latest_move: self.moves.latest(sample.now),
            sent_at: sample.now.0,
            interval: nanos(self.interval),
            voters: voters as u64,
            reachable: links.len() as u64,
            quorum_round_trip: links.get(quorum(voters) - 1).map_or(0, |link| link.0),
            disk_latency,
            can_lead: sample.is_ready
                && sample.voters().any(|id| id == self.me)
                && can_vote(disk_latency)
                && electors >= quorum(voters),
            is_unheard: sample
                .leader
                .and_then(|id| self.peers.get(&id))
                .is_some_and(|it| it.is_deaf(self.election)),
            is_held_down: self.moves.is_paused(sample.now),
            space: Some(sample.space).filter(|it| *it != SpaceReport::default()),
            ..Report::default()
        }
    }

    /// A peer that never reports, such as etcd, is presumed to be reachable.
    fn is_up(&self, id: MemberId) -> bool {
        let peer = self.peers.get(&id);
        peer.is_none_or(|it| !it.is_down(self.election))
    }

    fn diagnose(&mut self, sample: &LocalSample) -> Condition {
        let leader = sample.leader.filter(|id| self.is_up(*id));
        let is_minority = !self.has_majority(sample, |it| !it.is_down(self.election));
        self.leaderless = match leader {
            Some(_) => Duration::ZERO,
            None => self.leaderless + self.interval,
        };
        let leading_peer = leader.and_then(|id| self.peers.get(&id));
        if sample.is_disk_stalled {
            Condition::DiskStalled
        } else if sample.is_aside {
            Condition::DiskFull
        } else if is_minority && !self.peers.is_empty() && leader.is_none_or(|it| it == self.me) {
            Condition::Isolated
        } else if self.leaderless > self.election * LEADERLESS_TIMEOUTS_MAX {
            Condition::NoLeader
        } else if is_hung(sample.disk_latency, self.election) {
            Condition::DiskHung
        } else if leading_peer.map_or(self.own, |it| it.report).is_quorum_hung {
            Condition::QuorumHung
        } else {
            let handicap = self.better_peers().next();
            handicap.map_or(Condition::Healthy, |(.., it)| it.condition)
        }
    }

    /// Returns the peers that have been better than this member for long enough.
    fn better_peers(&self) -> impl Iterator<Item = (MemberId, &Report, Handicap)> {
        self.peers.iter().filter_map(|(id, peer)| {
            let handicap = peer.handicap?;
            // The more a fault hurts clients, the shorter the wait.
            let wait = match handicap.condition {
                Condition::DiskLow => self.interval,
                Condition::PartialPartition => self.election,
                _ if self.is_disk_stalled || self.is_disk_overdue() => self.election,
                _ => self.election * 3,
            };
            (handicap.duration >= wait).then_some((*id, &peer.report, handicap))
        })
    }

    /// Returns the report of the latest round for the peer `to`.
    pub(crate) fn report_for(&self, to: MemberId) -> Report {
        let peer = self.peers.get(&to);
        Report {
            echo: peer.map(|it| it.report.sent_at),
            echo_age: peer.map_or(0, |it| self.own.sent_at.saturating_sub(it.received_at.0)),
            ..self.own
        }
    }

    /// Returns the member that should lead instead of this leader, and the reason. `is_eligible`
    /// gets each candidate, the reason, and the index that the candidate must have stored.
    pub(crate) fn successor(
        &self,
        now: Time,
        request_timeout: Duration,
        is_eligible: impl Fn(MemberId, Condition, Index) -> bool,
    ) -> Option<(MemberId, Condition)> {
        if now < self.retry_at || !self.may_transfer(now) {
            return None;
        }
        let fails_requests = |it: &Handicap| match it.condition {
            _ if self.has_disk_fault() => true,
            // After a short outage, TCP restores a member's links at different times. Until their
            // timeout, the requests on the last link can still succeed, but not in a new term.
            Condition::PartialPartition => it.duration >= request_timeout,
            _ => false,
        };
        let candidates = self
            .better_peers()
            .filter(|(.., it)| fails_requests(it))
            .filter(|(id, _, it)| is_eligible(*id, it.condition, it.last_index));
        let best = candidates.min_by_key(|(_, it, _)| {
            let latency = it.quorum_round_trip.saturating_add(it.disk_latency);
            (std::cmp::Reverse(it.reachable), latency)
        });
        best.map(|(id, _, handicap)| (id, handicap.condition))
    }

    /// Whether this member's disk is stalled or full, and another voter seems able to serve in its
    /// place.
    pub(crate) fn is_left_behind(&self, sample: &LocalSample) -> bool {
        let has_working_disk = |it: &Peer| it.report.disk_latency < nanos(self.election);
        let mut others = sample
            .voters()
            .filter(|id| *id != self.me && self.is_up(*id));
        sample.is_aside
            || sample.waits_for_disk
                && others.any(|id| self.peers.get(&id).is_none_or(has_working_disk))
    }

    /// Summarizes the peers' disk space. A peer that never reports is presumed to have room.
    pub(crate) fn peer_space(
        &self,
        voters: &[MemberId],
        leader: Option<MemberId>,
        is_connected: impl Fn(MemberId) -> bool,
    ) -> PeerSpace {
        // A peer that has never reported runs etcd, has adaptive availability off, or has been down
        // since this member started.
        let is_starting = self.uptime < self.election * STARTUP_TIMEOUTS;
        let is_known =
            |id: MemberId| is_starting || self.peers.contains_key(&id) || is_connected(id);
        let space_of = |id: &MemberId| self.peers.get(id).map(|it| it.report.space());
        let others = || {
            let up = voters
                .iter()
                .filter(|id| **id != self.me && is_known(**id) && self.is_up(**id));
            up.map(|id| space_of(id).unwrap_or_default())
        };
        // A learner that stores no entries never sees the entry that promotes it.
        let leading = leader.and_then(|id| self.peers.get(&id));
        let may_be_promoted = !voters.contains(&self.me)
            && leading.is_some_and(|it| it.report.voters > voters.len() as u64);
        let quorum = quorum(voters.len() + usize::from(may_be_promoted));
        PeerSpace {
            has_quorum_with_room: others().filter(|it| !it.has_disk_shortage).count() >= quorum,
            has_quorum_storing: others().filter(|it| !it.cannot_free_space).count() >= quorum,
            is_any_unable_to_free_space: others().any(|it| it.cannot_free_space),
            leader_data_bytes: leader.and_then(|id| space_of(&id)?.data_bytes),
        }
    }

    pub(crate) fn wants_snapshot(&self, member: MemberId) -> bool {
        let peer = self.peers.get(&member);
        peer.is_some_and(|it| it.report.space().wants_snapshot)
    }

    /// Whether `member` had raised NOSPACE for a shortage, and has been silent for a while.
    pub(crate) fn has_abandoned_alarm(&self, member: MemberId) -> bool {
        self.peers.get(&member).is_some_and(|it| {
            it.report.space().owns_alarm
                && it.unreported > it.timeout(self.election) * ABANDONED_TIMEOUTS
        })
    }

    /// Returns for how long this member has been without a reachable leader.
    pub(crate) fn leaderless(&self) -> Duration {
        self.leaderless
    }

    /// Whether the rate limit currently stops automatic leadership moves.
    pub(crate) fn are_moves_paused(&self, now: Time) -> bool {
        self.moves.is_paused(now)
    }

    /// Whether this leader may transfer leadership by itself. The rate limit does not hold back a
    /// leader whose disk hangs or is full, because etcd replaces such a leader too.
    pub(crate) fn may_transfer(&self, now: Time) -> bool {
        !self.moves.is_paused(now) || self.has_disk_fault()
    }

    fn has_disk_fault(&self) -> bool {
        self.is_disk_stalled || self.own.space().has_disk_shortage || self.is_disk_overdue()
    }

    /// Whether one fsync has run for so long that etcd's followers would most likely have campaigned.
    /// A move restarts every lease, so an earlier or a later one keeps leases alive for longer than
    /// on etcd.
    fn is_disk_overdue(&self) -> bool {
        self.disk_stall >= self.election * 3 / 2
    }

    /// Records that this member has started a transfer or an early election to replace `leader`.
    pub(crate) fn on_move_started(&mut self, now: Time, leader: MemberId, term: Term) {
        if leader == self.me {
            self.retry_at = now.after(self.election * RETRY_TIMEOUTS);
        }
        // The previous attempt may have succeeded since the last round.
        self.settle_move(now, term, false);
        self.moves.on_attempt(now, leader, term);
    }

    fn settle_move(&mut self, now: Time, term: Term, is_settled: bool) {
        self.moves.settle(now, term, is_settled, |attempt| {
            let peer = self.peers.get(&attempt.leader);
            let report = peer
                .filter(|it| it.received_at >= attempt.at)
                .map(|it| it.report);
            let has_stepped_down =
                |it: Report| it.last_led_term == Some(attempt.term.0) && it.led_term.is_none();
            attempt.leader == self.me || report.is_some_and(has_stepped_down)
        });
    }
}

impl LocalSample {
    fn voters(&self) -> impl Iterator<Item = MemberId> {
        let members = self.members.iter();
        members.filter_map(|(id, is_voter)| is_voter.then_some(*id))
    }
}

impl Peer {
    /// Allows for a peer whose flags make it report less often.
    fn timeout(&self, election: Duration) -> Duration {
        election.max(Duration::from_nanos(self.report.interval) * 3)
    }

    /// The gap between solid and down keeps an erratic link from moving leadership back and forth.
    ///
    /// A cut link stops TCP in both directions. If a peer is merely unheard, its stream has stalled,
    /// as behind a proposal when large packets are lost. If its host is at fault, that recurs with
    /// any leader.
    fn is_solid(&self, election: Duration) -> bool {
        self.is_prompt(election)
            && self.round_trip.is_some_and(|it| it < nanos(election / 2))
            && !self.report.is_unheard
    }

    /// Whether this peer keeps reporting, but no longer receives this member's reports.
    fn is_deaf(&self, election: Duration) -> bool {
        self.is_down(election) && self.unreported <= self.timeout(election) * 2 / 3
    }

    fn is_prompt(&self, election: Duration) -> bool {
        self.unanswered <= self.timeout(election) * 2 / 3
    }

    fn is_down(&self, election: Duration) -> bool {
        self.unanswered > self.timeout(election)
    }
}

pub(crate) fn is_hung(disk_latency: Duration, election: Duration) -> bool {
    disk_latency >= election * HUNG_TIMEOUTS
}

fn nanos(duration: Duration) -> u64 {
    Time(0).after(duration).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_counts_even_if_an_early_election_follows_in_the_same_round() {
        let second = Duration::from_secs(1);
        let mut monitor = HealthMonitor::new(MemberId(1), second / 10, second);
        monitor.on_move_started(Time(0), MemberId(1), Term(4));
        assert!(!monitor.are_moves_paused(Time(0)));
        monitor.on_move_started(Time(1), MemberId(2), Term(5));
        assert!(monitor.are_moves_paused(Time(1)));
    }

    #[test]
    fn an_early_election_counts_only_if_the_old_leader_reports_after_it() {
        let second = Duration::from_secs(1);
        let mut monitor = HealthMonitor::new(MemberId(1), second / 10, second);
        let stepped_down = Report {
            last_led_term: Some(4),
            ..Report::default()
        };
        monitor.on_report(Time(0), MemberId(2), stepped_down);
        monitor.on_move_started(Time(1), MemberId(2), Term(4));
        monitor.settle_move(Time(2), Term(5), true);
        assert!(!monitor.are_moves_paused(Time(2)));
        monitor.on_report(Time(3), MemberId(2), stepped_down);
        monitor.settle_move(Time(3), Term(5), true);
        assert!(monitor.are_moves_paused(Time(3)));
    }
}
