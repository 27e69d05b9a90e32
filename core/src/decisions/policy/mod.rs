//! Automatic cluster management by the leader: learner promotion, replacement of dead voters, and
//! leadership transfer when the leader's disk is slow.
//!
//! All of these actions are disabled unless an operator enables them in [`Policies`]. On each Raft
//! tick, `PolicyMonitor` determines each member's health from that member's messages and match
//! index. It then chooses at most one action.
//!
//! Time is measured in the leader's own Raft ticks, so a stalled leader does not conclude that its
//! peers are dead. All counters reset when leadership changes. The leader changes the membership
//! only if each voter is either healthy, or has been silent long enough to count as dead.

mod compaction;
pub(crate) mod health;
mod move_limit;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

pub use compaction::CompactionSchedule;

use crate::primitives::repair::is_rejoining_voter;
use crate::primitives::types::{Index, MemberId};
use crate::state::member::quorum;

/// The minimum time between automatic leadership transfers, in election timeouts. A new leader also
/// waits this long before its first transfer, while it measures its peers' lag.
const TRANSFER_COOLDOWN_TIMEOUTS: u64 = 30;
/// The minimum time between automatic membership changes, in election timeouts.
const CHANGE_COOLDOWN_TIMEOUTS: u64 = 2;
/// The minimum time without a message from a member before the leader considers that member dead,
/// in election timeouts. One timeout would be too short. After a stall, the leader can process a
/// whole election timeout's worth of Raft ticks before it reads any message.
const DEAD_TIMEOUTS_MIN: u64 = 3;
/// A leader with a slow disk transfers leadership only to a member that is this many times faster.
/// Speed is measured as lag, which is the age of the oldest entry that a member has not stored yet.
/// The leader's lag is compared with the other member's highest recent lag.
const SPEEDUP_MIN: u64 = 2;

/// The thresholds at which the leader automatically changes the membership or transfers leadership.
/// A threshold of zero disables the corresponding action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policies {
    /// The leader promotes a learner once the learner has kept up with the Raft log for this long.
    pub promote_learners_after: Duration,
    /// Once a voter has sent no message for this long, the leader replaces it. The replacement must
    /// be a learner that has caught up with the Raft log.
    pub replace_members_after: Duration,
    /// The leader transfers leadership once an entry has waited this long to be written to the
    /// leader's own disk.
    pub leave_slow_disk_after: Duration,
}

/// A membership or leadership change that the leader makes automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Promotes a learner to voter.
    Promote(MemberId),
    /// Removes a dead voter.
    Remove(MemberId),
    /// Transfers leadership to another voter.
    HandOver(MemberId),
}

/// A membership or leadership change that the leader has chosen automatically, and the reason for
/// it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The action.
    pub step: Step,
    /// A human-readable reason, for logging.
    pub reason: String,
}

/// The leader's view of a member at one Raft tick.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberSample {
    pub(crate) id: MemberId,
    pub(crate) is_voter: bool,
    /// Whether the member has ever started. A member publishes its name to the cluster when it
    /// starts, so this is true once the member has a name.
    pub(crate) is_started: bool,
    /// The member's match index: the last entry known to be on its disk.
    pub(crate) matched: Index,
}

/// A member's health statistics, measured in Raft ticks (heartbeat intervals).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct MemberHealth {
    is_voter: bool,
    is_started: bool,
    /// The number of Raft ticks since the last message from this member was received.
    silent_ticks: u64,
    /// The age, in Raft ticks, of the oldest log entry that this member has not stored yet.
    lag_ticks: u64,
    /// How long the member has been continuously healthy.
    healthy_ticks: u64,
    /// The member's highest `lag_ticks` in each of two periods: the current period and the previous
    /// one. A period lasts [`TRANSFER_COOLDOWN_TIMEOUTS`] election timeouts.
    peak_lag: [u64; 2],
}

/// The durations that trigger the leader's automatic actions ([`Policies`]), and the election
/// timeout. All values are in Raft ticks (heartbeat intervals).
#[derive(Clone, Copy, Debug)]
struct Limits {
    promote: Option<u64>,
    replace: Option<u64>,
    transfer: Option<u64>,
    election: u64,
}

/// Tracks the health of all members while this member is the leader. Decides when to promote a
/// learner, when to replace a dead voter, and when to transfer leadership because the leader's own
/// disk is slow.
#[derive(Debug)]
pub(crate) struct PolicyMonitor {
    me: MemberId,
    tick: Duration,
    limits: Limits,
    members: BTreeMap<MemberId, MemberHealth>,
    /// The leader's last log index at each recent Raft tick, oldest first. Looking up a member's
    /// match index in this history shows how many ticks the member lags behind.
    last_index_history: VecDeque<Index>,
    /// The number of Raft ticks since this member became leader.
    leader_ticks: u64,
    ticks_since_step: u64,
}

impl PolicyMonitor {
    /// Creates a monitor, or returns `None` if all policies are disabled.
    pub(crate) fn new(
        policies: Policies,
        me: MemberId,
        tick: Duration,
        election_ticks: u32,
    ) -> Option<Self> {
        let ticks = |time: Duration| {
            let ticks = time.as_nanos().div_ceil(tick.as_nanos().max(1));
            (!time.is_zero()).then(|| u64::try_from(ticks).unwrap_or(u64::MAX))
        };
        let election = u64::from(election_ticks);
        let dead = ticks(policies.replace_members_after);
        let limits = Limits {
            promote: ticks(policies.promote_learners_after),
            replace: dead.map(|dead| dead.max(DEAD_TIMEOUTS_MIN * election)),
            transfer: ticks(policies.leave_slow_disk_after),
            election,
        };
        (policies != Policies::default()).then(|| Self {
            me,
            tick,
            limits,
            members: BTreeMap::new(),
            last_index_history: VecDeque::new(),
            leader_ticks: 0,
            ticks_since_step: 0,
        })
    }

    /// Whether the operator has set a threshold for a slow disk. It replaces the one in [`health`].
    pub(crate) fn has_disk_threshold(&self) -> bool {
        self.limits.transfer.is_some()
    }

    /// Discards all statistics. Called while this member is not the leader.
    pub(crate) fn reset(&mut self) {
        self.members.clear();
        self.last_index_history.clear();
        self.leader_ticks = 0;
        self.ticks_since_step = 0;
    }

    /// Records that a message arrived from a peer.
    pub(crate) fn on_message(&mut self, from: MemberId) {
        if let Some(health) = self.members.get_mut(&from) {
            health.silent_ticks = 0;
        }
    }

    /// Updates the tracked health of every member. The leader calls this once per Raft tick. `last`
    /// is the leader's last log index.
    pub(crate) fn on_tick(&mut self, last: Index, members: &[MemberSample]) {
        let (election, transfer) = (self.limits.election, self.limits.transfer);
        self.leader_ticks += 1;
        self.ticks_since_step += 1;
        self.last_index_history.push_back(last);
        // `last_index_history` holds the leader's last index at each recent tick, and is used to
        // measure by how many ticks a member lags. Keep only as many ticks as the largest lag
        // threshold needs.
        let window = (2 * election).max(transfer.unwrap_or(0).saturating_mul(SPEEDUP_MIN));
        while self.last_index_history.len() as u64 > window.saturating_add(2) {
            self.last_index_history.pop_front();
        }
        self.members
            .retain(|id, _| members.iter().any(|sample| sample.id == *id));
        let is_new_period = self
            .leader_ticks
            .is_multiple_of(TRANSFER_COOLDOWN_TIMEOUTS * election);
        for sample in members {
            let stored = self
                .last_index_history
                .partition_point(|end| *end <= sample.matched);
            let lag_ticks = (self.last_index_history.len() - stored).saturating_sub(1) as u64;
            let health = self.members.entry(sample.id).or_default();
            health.is_voter = sample.is_voter;
            health.is_started = sample.is_started;
            health.silent_ticks += u64::from(sample.id != self.me);
            health.lag_ticks = lag_ticks;
            // A member that has never started does not count as healthy.
            health.healthy_ticks = if health.is_started && health.is_healthy(election) {
                health.healthy_ticks + 1
            } else {
                0
            };
            if is_new_period {
                health.peak_lag = [0, health.peak_lag[0]];
            }
            health.peak_lag[0] = health.peak_lag[0].max(lag_ticks);
        }
    }

    /// Returns the action to take now, if any.
    pub(crate) fn decide(&self, may_transfer: bool) -> Option<Decision> {
        let step = self
            .successor()
            .filter(|_| may_transfer)
            .map(Step::HandOver);
        let step = step.or_else(|| self.membership_change())?;
        let reason = self.reason(step);
        Some(Decision { step, reason })
    }

    /// Starts the cooldown that follows a leadership transfer or membership change. The cooldown
    /// lets that action take effect before the next decision is made.
    pub(crate) fn on_step(&mut self) {
        self.ticks_since_step = 0;
    }

    /// Returns the voter that should become the next leader because this leader's disk is slow.
    /// Returns `None` if no transfer is due, or if no other voter has a sufficiently faster disk.
    fn successor(&self) -> Option<MemberId> {
        let (transfer, election) = (self.limits.transfer?, self.limits.election);
        let cooldown = TRANSFER_COOLDOWN_TIMEOUTS * election;
        let leader = self.members.get(&self.me)?;
        if leader.lag_ticks < transfer
            || self.leader_ticks < cooldown
            || self.ticks_since_step < cooldown
        {
            return None;
        }
        let others = self.members.iter().filter(|(id, _)| **id != self.me);
        let candidates = others.filter(|(_, health)| {
            health.is_voter
                && health.is_healthy(election)
                && health.peak_lag() * SPEEDUP_MIN <= leader.lag_ticks
        });
        let best = candidates.min_by_key(|(id, health)| (health.peak_lag(), **id));
        best.map(|(id, _)| *id)
    }

    /// Returns the next automatic membership change, if any. A voter counts as *dead* once it has
    /// been silent for the configured time.
    ///
    /// If the number of voters is even, removing a dead voter takes precedence over promoting a
    /// learner. If the number is odd, a learner must be promoted before a dead voter is removed.
    /// Neither a removal nor a promotion reduces the number of healthy voters.
    fn membership_change(&self) -> Option<Step> {
        let election = self.limits.election;
        if self.ticks_since_step < CHANGE_COOLDOWN_TIMEOUTS * election {
            return None;
        }
        let voters = self.members.iter().filter(|(_, health)| health.is_voter);
        let (healthy, unhealthy): (Vec<_>, Vec<_>) =
            voters.partition(|(_, health)| health.is_healthy(election));
        let count = healthy.len() + unhealthy.len();
        let is_dead = |silent_ticks| self.limits.replace.is_some_and(|it| silent_ticks >= it);
        if !unhealthy.iter().all(|(_, it)| is_dead(it.silent_ticks)) {
            return None;
        }
        // A rejoining voter is a learner for a while, so the count of voters is too low.
        let mut learners = self.members.iter().filter(|(_, health)| !health.is_voter);
        if learners.any(|(id, it)| is_rejoining_voter(*id) && !is_dead(it.silent_ticks)) {
            return None;
        }
        // The voter that has been silent the longest is the least likely to return.
        let dead = unhealthy
            .iter()
            .max_by_key(|(id, it)| (it.silent_ticks, *id));
        if count.is_multiple_of(2)
            && let Some((dead, _)) = dead
        {
            let has_margin = healthy.len() > quorum(count - 1);
            return has_margin.then_some(Step::Remove(**dead));
        }
        let wait = if unhealthy.is_empty() {
            self.limits.promote?
        } else {
            CHANGE_COOLDOWN_TIMEOUTS * election
        };
        let learners = self.members.iter().filter(|(_, health)| !health.is_voter);
        let mut ready =
            learners.filter(|(_, health)| health.is_started && health.healthy_ticks >= wait);
        let (learner, _) = ready.next()?;
        (healthy.len() + 1 >= quorum(count + 1)).then_some(Step::Promote(*learner))
    }

    fn reason(&self, step: Step) -> String {
        let time = |ticks: u64| {
            let time = self.tick * u32::try_from(ticks).unwrap_or(u32::MAX);
            format!("{:.1} s", time.as_secs_f64())
        };
        let health = |id: MemberId| self.members.get(&id).copied().unwrap_or_default();
        match step {
            Step::Promote(id) => {
                let voters = self.members.values().filter(|health| health.is_voter);
                let dead = voters.map(|health| health.silent_ticks).max().unwrap_or(0);
                let in_sync = time(health(id).healthy_ticks);
                let mut reason = format!("the learner has been in sync for {in_sync}");
                if dead >= self.limits.election {
                    reason += &format!(", and a voter has been unreachable for {}", time(dead));
                }
                reason
            }
            Step::Remove(id) => format!(
                "the member has been unreachable for {}, and removing it lowers the quorum size",
                time(health(id).silent_ticks)
            ),
            Step::HandOver(id) => format!(
                "an entry has waited {} for this leader's disk; the chosen follower recently \
                 lagged by at most {}",
                time(health(self.me).lag_ticks),
                time(health(id).peak_lag())
            ),
        }
    }
}

impl MemberHealth {
    fn is_healthy(&self, election: u64) -> bool {
        self.silent_ticks < election && self.lag_ticks < election
    }

    fn peak_lag(&self) -> u64 {
        self.peak_lag[0].max(self.peak_lag[1])
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Promote(id) => write!(f, "promote learner {:x}", id.0),
            Self::Remove(id) => write!(f, "remove member {:x}", id.0),
            Self::HandOver(id) => write!(f, "transfer leadership to {:x}", id.0),
        }
    }
}

#[cfg(test)]
mod tests;
