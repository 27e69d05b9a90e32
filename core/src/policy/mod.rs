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
const HANDOVER_ELECTIONS: u64 = 30;
/// So many election timeouts lie between two changes of the members.
const CHANGE_ELECTIONS: u64 = 2;
/// A member is not taken for gone before so many election timeouts: a leader that stood still makes up one of them.
const GONE_ELECTIONS_MIN: u64 = 3;
/// A successor's disk was at least so many times as fast.
const TIMES_FASTER: u64 = 2;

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
pub(crate) struct Shown {
    pub(crate) id: MemberId,
    pub(crate) is_voter: bool,
    /// Whether it has ever made itself known.
    pub(crate) is_started: bool,
    /// How much of the log it has on its disk.
    pub(crate) matched: Index,
}

/// What is known of a member, in ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Known {
    is_voter: bool,
    is_started: bool,
    /// Since it was heard of.
    silent: u64,
    /// How long the oldest entry that it has not stored has been waiting for it.
    behind: u64,
    /// How long it has been healthy without a break.
    healthy: u64,
    /// The longest `behind` in this stretch of time and in the one before.
    slowest: [u64; 2],
}

/// The policies in ticks.
#[derive(Clone, Copy, Debug)]
struct Limits {
    promote: Option<u64>,
    replace: Option<u64>,
    leave: Option<u64>,
    election: u64,
}

/// What a leader has seen since it leads.
#[derive(Debug)]
pub(crate) struct Watch {
    me: MemberId,
    tick: Duration,
    limits: Limits,
    members: BTreeMap<MemberId, Known>,
    /// The end of the log at past ticks, the newest last.
    log: VecDeque<Index>,
    /// Ticks since this leadership began, and since its last step.
    led: u64,
    rested: u64,
}

impl Watch {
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
        let gone = ticks(policies.replace_members_after);
        let limits = Limits {
            promote: ticks(policies.promote_learners_after),
            replace: gone.map(|gone| gone.max(GONE_ELECTIONS_MIN * election)),
            leave: ticks(policies.leave_slow_disk_after),
            election,
        };
        let is_on = limits.promote.or(limits.replace).or(limits.leave).is_some();
        is_on.then(|| Self {
            me,
            tick,
            limits,
            members: BTreeMap::new(),
            log: VecDeque::new(),
            led: 0,
            rested: 0,
        })
    }

    /// This member does not lead: what it knew is void.
    pub(crate) fn forget(&mut self) {
        self.members.clear();
        self.log.clear();
        (self.led, self.rested) = (0, 0);
    }

    /// A message of another member came.
    pub(crate) fn on_message(&mut self, from: MemberId) {
        if let Some(known) = self.members.get_mut(&from) {
            known.silent = 0;
        }
    }

    /// Another tick as leader, whose log ends at `last`.
    pub(crate) fn on_tick(&mut self, last: Index, members: &[Shown]) {
        let Limits {
            election, leave, ..
        } = self.limits;
        self.led += 1;
        self.rested += 1;
        self.log.push_back(last);
        // Nobody asks how much longer an entry has been waiting.
        let window = (2 * election).max(leave.unwrap_or(0).saturating_mul(TIMES_FASTER));
        while self.log.len() as u64 > window.saturating_add(2) {
            self.log.pop_front();
        }
        self.members
            .retain(|id, _| members.iter().any(|shown| shown.id == *id));
        let is_new_stretch = self.led.is_multiple_of(HANDOVER_ELECTIONS * election);
        for shown in members {
            let stored = self.log.partition_point(|end| *end <= shown.matched);
            let behind = (self.log.len() - stored).saturating_sub(1) as u64;
            let known = self.members.entry(shown.id).or_default();
            known.is_voter = shown.is_voter;
            known.is_started = shown.is_started;
            known.silent += u64::from(shown.id != self.me);
            known.behind = behind;
            // One that has not begun yet has kept up with nothing.
            known.healthy = if known.is_started && known.is_healthy(election) {
                known.healthy + 1
            } else {
                0
            };
            if is_new_stretch {
                known.slowest = [0, known.slowest[0]];
            }
            known.slowest[0] = known.slowest[0].max(behind);
        }
    }

    /// What is to be done now, if anything.
    pub(crate) fn decide(&self) -> Option<Decision> {
        let step = self.successor().map(Step::HandOver);
        let step = step.or_else(|| self.change())?;
        let reason = self.reason(step);
        Some(Decision { step, reason })
    }

    /// A step is taken: the next one comes when its effects can be seen.
    pub(crate) fn on_step(&mut self) {
        self.rested = 0;
    }

    /// Who should lead instead, since an entry waits for this member's disk.
    fn successor(&self) -> Option<MemberId> {
        let (leave, election) = (self.limits.leave?, self.limits.election);
        let rest = HANDOVER_ELECTIONS * election;
        let own = self.members.get(&self.me)?;
        if own.behind < leave || self.led < rest || self.rested < rest {
            return None;
        }
        let others = self.members.iter().filter(|(id, _)| **id != self.me);
        let fit = others.filter(|(_, known)| {
            known.is_voter
                && known.is_healthy(election)
                && known.slowest() * TIMES_FASTER <= own.behind
        });
        let best = fit.min_by_key(|(id, known)| (known.slowest(), **id));
        best.map(|(id, _)| *id)
    }

    /// The next change of the members: a voter that is gone makes an even number odd when it leaves, and an odd one even
    /// when a learner comes first. So there are never fewer that work than before.
    fn change(&self) -> Option<Step> {
        let election = self.limits.election;
        if self.rested < CHANGE_ELECTIONS * election {
            return None;
        }
        let voters = self.members.iter().filter(|(_, known)| known.is_voter);
        let (healthy, others): (Vec<_>, Vec<_>) =
            voters.partition(|(_, known)| known.is_healthy(election));
        let count = healthy.len() + others.len();
        let is_gone = |known: &Known| {
            self.limits
                .replace
                .is_some_and(|limit| known.silent >= limit)
        };
        if !others.iter().all(|(_, known)| is_gone(known)) {
            return None;
        }
        // Who has been away for the longest is the least likely to come back.
        let gone = others.iter().max_by_key(|(id, known)| (known.silent, *id));
        if count.is_multiple_of(2)
            && let Some((gone, _)) = gone
        {
            let has_margin = healthy.len() > quorum(count - 1);
            return has_margin.then_some(Step::Remove(**gone));
        }
        let wait = if others.is_empty() {
            self.limits.promote?
        } else {
            CHANGE_ELECTIONS * election
        };
        let learners = self.members.iter().filter(|(_, known)| !known.is_voter);
        let mut ready = learners.filter(|(_, known)| known.is_started && known.healthy >= wait);
        let (learner, _) = ready.next()?;
        (healthy.len() + 1 >= quorum(count + 1)).then_some(Step::Promote(*learner))
    }

    fn reason(&self, step: Step) -> String {
        let time = |ticks: u64| {
            let time = self.tick * u32::try_from(ticks).unwrap_or(u32::MAX);
            format!("{:.1} s", time.as_secs_f64())
        };
        let known = |id: MemberId| self.members.get(&id).copied().unwrap_or_default();
        match step {
            Step::Promote(id) => {
                let voters = self.members.values().filter(|known| known.is_voter);
                let gone = voters.map(|known| known.silent).max().unwrap_or(0);
                let kept_up = format!(
                    "the learner has been in sync for {}",
                    time(known(id).healthy)
                );
                match gone >= self.limits.election {
                    true => format!(
                        "{kept_up}, and a voter has been unreachable for {}",
                        time(gone)
                    ),
                    false => kept_up,
                }
            }
            Step::Remove(id) => format!(
                "the member has been unreachable for {}, and removing it lowers the quorum size",
                time(known(id).silent)
            ),
            Step::HandOver(id) => format!(
                "an entry has waited {} for this leader's disk; the chosen follower recently \
                 lagged by at most {}",
                time(known(self.me).behind),
                time(known(id).slowest())
            ),
        }
    }
}

impl Known {
    fn is_healthy(&self, election: u64) -> bool {
        self.silent < election && self.behind < election
    }

    fn slowest(&self) -> u64 {
        self.slowest[0].max(self.slowest[1])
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
