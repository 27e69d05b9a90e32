//! Defines the *healthy period*, during which the cluster must be stable and prompt.
//!
//! The definition uses what happened in the run, not what was configured. A *disturbance* ends a
//! healthy period. These are the disturbances:
//!
//! - A fault starts or ends, or a process starts or exits.
//! - The network drops, rejects, holds back, duplicates or reorders a message.
//! - The leader or the membership changes, or such a change is requested.
//! - A follower needs a snapshot, or entries that the leader must read back from its WAL.
//!
//! A new period begins once the retries and elections that a disturbance can cause are over, and
//! all running members follow one leader and have applied its log. Members that stay down do not
//! prevent a healthy period, provided that the others form a quorum.
//!
//! Slow links and disks are not disturbances. Instead, every deadline scales with the longest delay
//! that the simulator imposed while the operation was in progress.

use std::time::Duration;

use quorate_core::primitives::types::MemberId;

use crate::engine::check::outcome::Checked;
use crate::engine::check::{Facts, show};

/// The maximum number of consecutive delays (messages, WAL operations and waits for a node step) in
/// one operation. The longest operation is the renewal of an expiring lease. It can wait for two
/// ReadIndex rounds and two commits, each of which takes up to 16 delays.
pub(crate) const DELAYS_PER_OPERATION: u64 = 64;
/// The least delay that is assumed. It covers the microsecond that the simulator takes to wake a
/// member.
pub(crate) const DELAY_NS_MIN: u64 = 2_000;
/// Leadership must be stable if no delay exceeds the election timeout divided by this number. The
/// gap between two heartbeat responses is then at most one tick plus half an election timeout.
const STABLE_DELAY_DIVISOR: u64 = 16;
/// With a shorter election timeout, in ticks, that gap could reach the timeout.
const STABLE_TICKS_MIN: u64 = 4;
/// The time after which a member retries a lost ReadIndex request.
const READ_RETRY: Duration = Duration::from_millis(500);
/// The time for which a leader may wait for new entries before it sends its commit index alone.
const COMMIT_NOTIFY_DELAY: Duration = Duration::from_micros(500);
/// The clock rates that a healthy period allows, in parts per million of true speed.
pub(crate) const CLOCK_RATES: std::ops::RangeInclusive<u64> = 900_000..=1_100_000;

/// Tracks whether the cluster is in a healthy period, and derives deadlines for that period.
#[derive(Debug)]
pub(crate) struct Health {
    tick_ns: u64,
    election_ns: u64,
    /// The start of the current healthy period.
    since_ns: Option<u64>,
    /// The earliest start of the next healthy period.
    calm_ns: u64,
    /// The time until which a campaign may still delay requests. A candidate drops ReadIndex
    /// responses, even if its campaign does not depose the leader.
    campaign_over_ns: u64,
    /// The `(end, length)` of each delay that is longer than all later ones, oldest first.
    delays: Vec<(u64, u64)>,
}

impl Health {
    pub(crate) fn new(tick: Duration, election: Duration) -> Self {
        Self {
            tick_ns: tick.as_nanos() as u64,
            election_ns: election.as_nanos() as u64,
            since_ns: None,
            calm_ns: 0,
            campaign_over_ns: 0,
            delays: Vec::new(),
        }
    }

    /// Returns the start of the current healthy period, if the cluster is in one.
    pub(crate) fn since_ns(&self) -> Option<u64> {
        self.since_ns
    }

    /// Returns whether the current healthy period began at or before `at_ns`.
    pub(crate) fn covers(&self, at_ns: u64) -> bool {
        self.since_ns.is_some_and(|since_ns| since_ns <= at_ns)
    }

    /// Returns how long a disturbance can have effects. A follower campaigns up to two election
    /// timeouts after its last heartbeat, and a leader takes as long to notice a lost quorum.
    pub(crate) fn recovery_ns(&self) -> u64 {
        let elections = Duration::from_nanos(2 * self.election_ns);
        slowest_ns(elections.max(READ_RETRY)) + self.tick_ns
    }

    pub(crate) fn on_disturbance(&mut self, now_ns: u64) {
        self.since_ns = None;
        self.calm_ns = now_ns + self.recovery_ns();
    }

    /// Begins a healthy period if the last disturbance is long enough ago and `is_settled` confirms
    /// that the members have caught up with one leader.
    pub(crate) fn begin_if(&mut self, now_ns: u64, is_settled: impl FnOnce() -> bool) {
        if self.since_ns.is_none() && now_ns >= self.calm_ns && is_settled() {
            self.since_ns = Some(now_ns);
        }
    }

    /// Records that the simulator holds up a message, a WAL operation or an input until `end_ns`.
    pub(crate) fn on_delay(&mut self, end_ns: u64, length_ns: u64) {
        let last_end_ns = self.delays.last().map_or(0, |(end_ns, _)| *end_ns);
        while self.delays.pop_if(|(_, it)| *it <= length_ns).is_some() {}
        self.delays.push((end_ns.max(last_end_ns), length_ns));
    }

    fn longest_delay_ns(&self, from_ns: u64) -> u64 {
        let first = self.delays.partition_point(|(end_ns, _)| *end_ns < from_ns);
        let longest = self
            .delays
            .get(first)
            .map_or(0, |(_, length_ns)| *length_ns);
        longest.max(DELAY_NS_MIN)
    }

    /// Returns how long an operation that started at `from_ns` may take without waiting for a timer.
    pub(crate) fn latency_ns(&self, from_ns: u64) -> u64 {
        DELAYS_PER_OPERATION * self.longest_delay_ns(from_ns)
    }

    /// Returns whether the cluster is healthy, and its recent delays are too short to be mistaken
    /// for a failure.
    pub(crate) fn is_fast(&self, now_ns: u64) -> bool {
        let longest_ns = || self.longest_delay_ns(now_ns.saturating_sub(self.recovery_ns()));
        self.since_ns.is_some()
            && self.election_ns >= STABLE_TICKS_MIN * self.tick_ns
            && longest_ns() * STABLE_DELAY_DIVISOR <= self.election_ns
    }

    /// Returns whether the cluster is fast, and every recent delay was shorter than `limit_ns`.
    pub(crate) fn is_faster_than(&self, now_ns: u64, limit_ns: u64) -> bool {
        self.is_fast(now_ns)
            && self.longest_delay_ns(now_ns.saturating_sub(self.recovery_ns())) < limit_ns
    }

    /// Checks that a healthy, fast cluster keeps its leader. `change` describes what `member` did to
    /// challenge or give up the leadership, if anything.
    pub(crate) fn check_leadership(
        &mut self,
        facts: &mut Facts,
        now_ns: u64,
        member: MemberId,
        change: Option<&str>,
    ) -> Checked {
        if self.is_fast(now_ns) {
            facts.check("timely.leader", change.is_none(), || {
                format!(
                    "{} {} although the cluster had been healthy since {}",
                    show::member(member),
                    change.unwrap_or_default(),
                    show::time(self.since_ns.unwrap_or_default())
                )
            })?;
        }
        if change.is_some() {
            self.since_ns = None;
            self.campaign_over_ns = now_ns + self.recovery_ns();
        }
        Ok(())
    }

    /// Checks that a request did not wait for a heartbeat, a retry or another request. It arrived at
    /// `arrived_ns`, and the node took `took` to respond.
    pub(crate) fn check_request(
        &self,
        facts: &mut Facts,
        member: MemberId,
        request: &dyn std::fmt::Display,
        arrived_ns: u64,
        took: Duration,
    ) -> Checked {
        if !self.covers(arrived_ns) || arrived_ns < self.campaign_over_ns {
            return Ok(());
        }
        let limit = Duration::from_nanos(self.latency_ns(arrived_ns));
        facts.check("timely.request", took <= limit, || {
            format!(
                "{} responded late in a healthy cluster: a request ({request}) took {took:?}, but \
                 the network and the disks account for at most {limit:?}",
                show::member(member)
            )
        })
    }

    /// Checks the wait of the entry at `index`, which was committed at `committed_ns` and which
    /// `member` had not applied before `now_ns`.
    pub(crate) fn check_apply(
        &self,
        facts: &mut Facts,
        now_ns: u64,
        member: MemberId,
        (index, committed_ns): (u64, u64),
    ) -> Checked {
        if !self.covers(committed_ns) {
            return Ok(());
        }
        let waited = Duration::from_nanos(now_ns - committed_ns);
        let limit_ns = slowest_ns(COMMIT_NOTIFY_DELAY) + self.latency_ns(committed_ns);
        let limit = Duration::from_nanos(limit_ns);
        facts.check("timely.apply", waited <= limit, || {
            format!(
                "{} lagged in a healthy cluster: entry {index} was still unapplied {waited:?} \
                 after its commit, but the network and the disks account for at most {limit:?}",
                show::member(member)
            )
        })
    }
}

/// Measures how long an action has been pending during the current healthy period.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pending(Option<u64>);

impl Pending {
    /// Returns whether the action is late. `wait` is the time that the member may take for it on its
    /// own clock, or `None` if the action is not pending. Timers get two extra ticks, because a node
    /// notices most of them only at its next tick.
    pub(crate) fn is_late(&mut self, health: &Health, now_ns: u64, wait: Option<Duration>) -> bool {
        let (Some(wait), Some(healthy_ns)) = (wait, health.since_ns) else {
            self.0 = None;
            return false;
        };
        let since_ns = healthy_ns.max(*self.0.get_or_insert(now_ns));
        let due_ns = since_ns + slowest_ns(wait + Duration::from_nanos(2 * health.tick_ns));
        now_ns > due_ns && now_ns > due_ns + health.latency_ns(since_ns)
    }
}

/// Returns the simulation time that `duration` takes on the slowest clock of a healthy period.
fn slowest_ns(duration: Duration) -> u64 {
    true_ns(duration, *CLOCK_RATES.start())
}

/// Returns the simulation time that `duration` takes on a clock whose rate is `rate` parts per
/// million. The result saturates far enough below `u64::MAX` to be added to a time.
pub(super) fn true_ns(duration: Duration, rate: u64) -> u64 {
    let exact = duration.as_nanos() * 1_000_000 / u128::from(rate);
    exact.min(u128::from(u64::MAX / 4)) as u64
}
