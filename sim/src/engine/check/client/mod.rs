//! The client contract of both simulator tiers: every failure that a client sees needs a cause.
//!
//! A tier reports each [`Condition`] as an interval, and asks for the cause of each [`Failure`].
//! A condition explains a failure if it held at that time on the client or on its member. A
//! condition elsewhere explains only an *outage* of that member, which `outages` defines, and
//! NOSPACE, which applies to the whole cluster. Times are nanoseconds since the start of the run.

mod conditions;
mod outages;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub use conditions::{Condition, Failure, Scope};
pub use outages::{Overdue, Topology};

/// The conditions of one run, and the outages that follow from them.
#[derive(Debug, Default)]
pub struct Contract {
    election_ns: u64,
    settling_ns: u64,
    /// The disjoint intervals of each condition, oldest first.
    held: BTreeMap<(Scope, Condition), Vec<(u64, u64)>>,
    /// Each member's outages, oldest first.
    outages: BTreeMap<u64, Vec<outages::Outage>>,
    /// The leader that can reach a quorum, and its term.
    leader: Option<(u64, u64)>,
    leader_changed_ns: u64,
    observed_ns: u64,
}

impl Contract {
    /// Creates a contract in which the effects of a condition, such as retries and reconnects, last
    /// for `settling_ns` after its end.
    pub fn new(election_ns: u64, settling_ns: u64) -> Self {
        Self {
            election_ns,
            settling_ns,
            ..Self::default()
        }
    }

    /// Records that `condition` holds `during` an interval, whose end can lie in the future.
    pub fn hold(&mut self, condition: Condition, scope: Scope, during: RangeInclusive<u64>) {
        let (from, until) = during.into_inner();
        let scope = match scope {
            Scope::Link(one, other) => link(one, other),
            _ => scope,
        };
        let intervals = self.held.entry((scope, condition)).or_default();
        match intervals.last_mut() {
            Some(last) if from.saturating_sub(self.settling_ns) <= last.1 => {
                *last = (last.0.min(from), last.1.max(until));
            }
            _ => intervals.push((from, until)),
        }
    }

    /// Returns whether `condition` held on exactly this `scope`, or had just ended, at some time
    /// `during` the interval.
    pub fn held(&self, condition: Condition, scope: Scope, during: RangeInclusive<u64>) -> bool {
        let from = during.start().saturating_sub(self.settling_ns);
        let found = self.find(from..=*during.end(), |on, it| {
            (on, it) == (scope, condition)
        });
        found.is_some()
    }

    /// Returns whether a condition has held on `member` or on one of its links since the latest
    /// observation.
    pub(crate) fn is_impaired(&self, member: u64) -> bool {
        let involves = |on: Scope| match on {
            Scope::Link(one, other) => one == member || other == member,
            _ => on == Scope::Member(member),
        };
        self.find(self.observed_ns..=u64::MAX, |on, _| involves(on))
            .is_some()
    }

    /// Returns the cause of a `failure` that `client` saw on `member`, or `None` if the failure
    /// breaks the contract. [`Self::observe`] must have seen the end of the interval.
    pub fn explain(
        &self,
        failure: Failure,
        client: Option<u64>,
        member: u64,
        during: RangeInclusive<u64>,
    ) -> Option<Condition> {
        let is_relevant = |scope: Scope| match scope {
            Scope::Cluster => true,
            Scope::Member(id) => id == member || failure == Failure::NoSpace,
            Scope::Link(..) => false,
            Scope::Client(id) => Some(id) == client,
        };
        let recently = during.start().saturating_sub(self.settling_ns)..=*during.end();
        self.find(recently, |on, it| is_relevant(on) && it.explains(failure))
            .or_else(|| self.outage(failure, member, during))
    }

    /// Returns a condition that `is_wanted` accepts, and that held at some time `during` the interval.
    fn find(
        &self,
        during: RangeInclusive<u64>,
        is_wanted: impl Fn(Scope, Condition) -> bool,
    ) -> Option<Condition> {
        let overlaps = |intervals: &[(u64, u64)]| {
            let latest = intervals.iter().rfind(|it| it.0 <= *during.end());
            latest.is_some_and(|it| it.1 >= *during.start())
        };
        let mut held = self.held.iter();
        let found = held.find(|((on, it), times)| is_wanted(*on, *it) && overlaps(times));
        found.map(|((_, condition), _)| *condition)
    }
}

fn link(one: u64, other: u64) -> Scope {
    Scope::Link(one.min(other), one.max(other))
}
