//! Derives a test case that repeats another one up to some point, and then takes a new course.

use std::fmt;
use std::str::FromStr;

use super::repair::DAMAGE;
use super::themes::{ENGINE_KINDS, ISOLATE, REACTIONS};
use super::{Case, Options, normalize, without_faults};
use crate::case::plan::{Action, FOREVER_NS, KINDS, Target, Trigger, VOTERS_MAX};
use crate::runtime::random::{Purpose, Stream};

/// The point at which a run leaves its parent. Its text form is `NANOSECONDS:MEMBER:SALT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Branch {
    /// The last instant that both runs share.
    pub(crate) at_ns: u64,
    /// The number of the member that the new faults are most likely to hit.
    pub(crate) member: u64,
    /// The seed of the new faults and random choices.
    pub(crate) salt: u64,
}

impl Case {
    /// Applies `branches` in order. The result is an ordinary case, whose plan holds the changes.
    #[must_use]
    pub fn with_branches(mut self, branches: &[Branch]) -> Self {
        for branch in branches {
            self.options.branch(*branch);
        }
        self
    }
}

impl Options {
    fn branch(&mut self, branch: Branch) {
        let (at_ns, member, salt) = (branch.at_ns, branch.member, branch.salt);
        let stream = &mut Stream::new(salt ^ at_ns << 16, Purpose::Plan, 40);
        let (election_ns, mut from_ns) = (self.election_ns(), at_ns.min(self.safety_ns) + 1);
        // The planned faults can help to reach the next state, or can hide its effects.
        if stream.chance(500_000) {
            let is_later =
                |it: usize| matches!(self.plan[it].from, Trigger::At(ns) if ns > from_ns);
            self.plan = without_faults(&self.plan, is_later);
        }
        let skip = stream.between(1, 1_000);
        self.add_fault(
            Action::Reseed { skip },
            Target::Any,
            Trigger::At(from_ns),
            0,
        );
        let mut end_ns = from_ns;
        for _ in 0..*stream.pick(&[1, 1, 2, 2, 3]) {
            // The longest faults outlast every timeout.
            let timeout_ns = self.request_timeout.as_nanos() as u64;
            let scale_ns =
                *stream.pick(&[election_ns / 20, election_ns, 3 * election_ns, timeout_ns]);
            let length_ns = stream.between(scale_ns, scale_ns * 3 / 2);
            let target = match stream.below(10) {
                0..6 => Target::Member(member),
                6..8 => Target::Leader,
                _ => Target::Follower,
            };
            let action = self.sample_any_fault(stream);
            end_ns = end_ns.max(from_ns + u64::from(!action.is_momentary()) * length_ns);
            self.add_fault(action, target, Trigger::At(from_ns), length_ns);
            from_ns += length_ns >> stream.pick(&[0, 0, 1, 3, 6, 10]);
        }
        // The checks of backups need the whole run.
        if !self.has_backups() {
            self.end_after(end_ns, stream);
        }
        normalize(self);
    }

    /// Ends the workload soon after `end_ns`, or after a stable period that starts just before it.
    fn end_after(&mut self, end_ns: u64, stream: &mut Stream) {
        if stream.chance(300_000) {
            self.safety_ns = end_ns.saturating_sub(1).max(self.last_start_ns(end_ns) + 1);
            normalize(self);
            self.add_stable_period(stream);
        } else {
            self.safety_ns = end_ns + stream.between(1, 3) * self.election_ns();
        }
        // A disk operation that a stall has delayed cannot be recalled, so end the stall in time.
        for fault in &mut self.plan {
            if let (Action::StalledDisk, Trigger::At(from_ns), Trigger::At(length_ns)) =
                (&fault.action, &fault.from, &mut fault.until)
            {
                *length_ns = (*length_ns).min(self.safety_ns.saturating_sub(*from_ns));
            }
        }
    }

    /// Returns the start of the last fault that starts by `end_ns`.
    fn last_start_ns(&self, end_ns: u64) -> u64 {
        let starts = self.plan.iter().map(|it| it.from.latest_ns());
        starts.filter(|it| *it <= end_ns).max().unwrap_or(0)
    }

    /// Samples among the faults that leave the run's settings, and so its earlier events, unchanged.
    fn sample_any_fault(&self, stream: &mut Stream) -> Action {
        let kinds = match stream.below(20) {
            0 | 1 if self.actions().any(|it| it == Action::AutoRejoin) => {
                return stream.pick(&DAMAGE).clone();
            }
            2 if self.has_resizes() => {
                let voters = stream.between(1, VOTERS_MAX);
                return Action::Resize { voters };
            }
            3 if self.can_raise_no_space() => {
                let level = stream.between(1, 3);
                return Action::LowMemory { level };
            }
            4..8 => return stream.pick(&[ISOLATE, Action::Crash]).clone(),
            8..12 => ENGINE_KINDS,
            12..17 => REACTIONS,
            _ => KINDS,
        };
        let name = *stream.pick(kinds);
        Action::sample(stream, name, self.members, self.election_ns())
    }
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.at_ns, self.member, self.salt)
    }
}

impl FromStr for Branch {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers: Result<Vec<u64>, _> = text.split(':').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[at_ns, member, salt]) if at_ns < FOREVER_NS && member > 0 => Ok(Self {
                at_ns,
                member,
                salt,
            }),
            _ => Err("expected three numbers from a failure report, such as 1500000000:2:77"),
        }
    }
}
