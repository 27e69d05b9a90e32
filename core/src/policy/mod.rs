//! What a leader does for its cluster by itself: it promotes learners, replaces members that are gone, and leaves a slow
//! disk. Off unless an operator sets [`Policies`].
//!
//! ```text
//!   each tick: who was heard of, who has which entry ─► Watch ─► what is known of each member ─► decide ─► one step
//! ```
//!
//! Time is counted in the leader's own ticks, so that a leader which stood still does not take the others for dead. All
//! counts begin anew with each leadership. No step is taken while anything is in doubt: a member is healthy, or has been
//! silent for long enough, or nothing changes.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use crate::types::{Index, MemberId};

/// Leadership moves by itself at most once in so many election timeouts, and not before the others' disks have been
/// watched for as long.
const TRANSFER_COOLDOWN_TIMEOUTS: u64 = 30;
/// So many election timeouts lie between two changes of the members.
const CHANGE_COOLDOWN_TIMEOUTS: u64 = 2;
/// A member is not taken for gone before so many election timeouts: a leader that stood still makes up one of them.
const DEAD_TIMEOUTS_MIN: u64 = 3;
/// A successor's disk was at least so many times as fast.
const SPEEDUP_MIN: u64 = 2;

/// What a leader may do by itself, and after which time; zero is never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policies {
    /// Promote a learner that has kept up for this long.
    pub promote_learners_after: Duration,
    /// Have a learner that keeps up take the place of a voter that has been silent for this long.
    pub replace_members_after: Duration,
    /// Hand over leadership when an entry has waited for the leader's own disk for this long.
    pub leave_slow_disk_after: Duration,
}

/// One step of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A learner becomes a voter.
    Promote(MemberId),
    /// A voter that is gone is removed.
    Remove(MemberId),
    /// Another voter is to lead.
    HandOver(MemberId),
}

/// A step that was taken, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// What is done.
    pub step: Step,
    /// The reason, for the log.
    pub reason: String,
}

/// A member as the leader's log and links show it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberSample {
    pub(crate) id: MemberId,
    pub(crate) is_voter: bool,
    /// Whether it has ever made itself known.
    pub(crate) is_started: bool,
    /// How much of the log it has on its disk.
    pub(crate) matched: Index,
}

/// What is known of a member, in ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct MemberHealth {
    is_voter: bool,
    is_started: bool,
    /// Since it was heard of.
    silent_ticks: u64,
    /// How long the oldest entry that it has not stored has been waiting for it.
    lag_ticks: u64,
    /// How long it has been healthy without a break.
    healthy_ticks: u64,
    /// The longest `behind` in this stretch of time and in the one before.
    peak_lag: [u64; 2],
}

/// The policies in ticks.
#[derive(Clone, Copy, Debug)]
struct Limits {
    promote: Option<u64>,
    replace: Option<u64>,
    transfer: Option<u64>,
    election: u64,
}

/// What a leader has seen since it leads.
#[derive(Debug)]
pub(crate) struct PolicyMonitor {
    me: MemberId,
    tick: Duration,
    limits: Limits,
    members: BTreeMap<MemberId, MemberHealth>,
    /// The end of the log at past ticks, the newest last.
    last_index_history: VecDeque<Index>,
    /// Ticks since this leadership began, and since its last step.
    leader_ticks: u64,
    ticks_since_step: u64,
}

impl PolicyMonitor {
    /// `None` if nothing is to be done by itself.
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
        let is_on = limits
            .promote
            .or(limits.replace)
            .or(limits.transfer)
            .is_some();
        is_on.then(|| Self {
            me,
            tick,
            limits,
            members: BTreeMap::new(),
            last_index_history: VecDeque::new(),
            leader_ticks: 0,
            ticks_since_step: 0,
        })
    }

    /// This member does not lead: what it knew is void.
    pub(crate) fn reset(&mut self) {
        self.members.clear();
        self.last_index_history.clear();
        (self.leader_ticks, self.ticks_since_step) = (0, 0);
    }

    /// A message of another member came.
    pub(crate) fn on_message(&mut self, from: MemberId) {
        if let Some(health) = self.members.get_mut(&from) {
            health.silent_ticks = 0;
        }
    }

    /// Another tick as leader, whose log ends at `last`.
    pub(crate) fn on_tick(&mut self, last: Index, members: &[MemberSample]) {
        let Limits {
            election, transfer, ..
        } = self.limits;
        self.leader_ticks += 1;
        self.ticks_since_step += 1;
        self.last_index_history.push_back(last);
        // Nobody asks how much longer an entry has been waiting.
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
            // One that has not begun yet has kept up with nothing.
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

    /// What is to be done now, if anything.
    pub(crate) fn decide(&self) -> Option<Decision> {
        let step = self.successor().map(Step::HandOver);
        let step = step.or_else(|| self.membership_change())?;
        let reason = self.reason(step);
        Some(Decision { step, reason })
    }

    /// A step is taken: the next one comes when its effects can be seen.
    pub(crate) fn on_step(&mut self) {
        self.ticks_since_step = 0;
    }

    /// Who should lead instead, since an entry waits for this member's disk.
    fn successor(&self) -> Option<MemberId> {
        let (transfer, election) = (self.limits.transfer?, self.limits.election);
        let cooldown = TRANSFER_COOLDOWN_TIMEOUTS * election;
        let own = self.members.get(&self.me)?;
        if own.lag_ticks < transfer
            || self.leader_ticks < cooldown
            || self.ticks_since_step < cooldown
        {
            return None;
        }
        let others = self.members.iter().filter(|(id, _)| **id != self.me);
        let candidates = others.filter(|(_, health)| {
            health.is_voter
                && health.is_healthy(election)
                && health.peak_lag() * SPEEDUP_MIN <= own.lag_ticks
        });
        let best = candidates.min_by_key(|(id, health)| (health.peak_lag(), **id));
        best.map(|(id, _)| *id)
    }

    /// The next change of the members: a voter that is gone makes an even number odd when it leaves, and an odd one even
    /// when a learner comes first. So there are never fewer that work than before.
    fn membership_change(&self) -> Option<Step> {
        let election = self.limits.election;
        if self.ticks_since_step < CHANGE_COOLDOWN_TIMEOUTS * election {
            return None;
        }
        let voters = self.members.iter().filter(|(_, health)| health.is_voter);
        let (healthy, unhealthy): (Vec<_>, Vec<_>) =
            voters.partition(|(_, health)| health.is_healthy(election));
        let count = healthy.len() + unhealthy.len();
        let is_dead = |health: &MemberHealth| {
            self.limits
                .replace
                .is_some_and(|limit| health.silent_ticks >= limit)
        };
        if !unhealthy.iter().all(|(_, health)| is_dead(health)) {
            return None;
        }
        // Who has been away for the longest is the least likely to come back.
        let dead = unhealthy
            .iter()
            .max_by_key(|(id, health)| (health.silent_ticks, *id));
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
                let in_sync = format!(
                    "the learner has been in sync for {}",
                    time(health(id).healthy_ticks)
                );
                match dead >= self.limits.election {
                    true => format!(
                        "{in_sync}, and a voter has been unreachable for {}",
                        time(dead)
                    ),
                    false => in_sync,
                }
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

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

#[cfg(test)]
mod tests;
