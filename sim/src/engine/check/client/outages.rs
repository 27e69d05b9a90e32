//! Derives from the conditions when a member may be unavailable.
//!
//! A member's outage starts when a condition holds on the member, on the leader or on the link
//! between them, or leaves them without a healthy quorum. A leader change during any other
//! condition starts a *failover*, which must not cost a lease. An outage ends once its cause has
//! ended and the member has caught up with a leader, and that recovery has a deadline. The members'
//! own state can therefore only shorten an outage.

use std::ops::RangeInclusive;

use super::{Condition, Contract, Failure, Scope, link};

/// This many split votes in a row do not happen by chance.
const ELECTIONS_MAX: u64 = 20;
/// The additional time in which a member must catch up with the leader.
const CATCH_UP_NS: u64 = 10_000_000_000;

/// The roles of the members at one moment.
#[derive(Debug)]
pub struct Topology<'a> {
    /// The voters and the learners.
    pub members: &'a [u64],
    /// The voters of the committed membership.
    pub voters: &'a [u64],
    /// The running leader with the highest term, and that term.
    pub leader: Option<(u64, u64)>,
    /// Whether that leader's pauses are so short that it still sends its heartbeats.
    pub is_leader_throttled: bool,
    /// The members that follow that leader and have caught up with it, including the leader.
    pub caught_up: &'a [u64],
}

/// An outage that has outlasted its cause, which breaks the contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overdue {
    /// The member that cannot serve.
    pub member: u64,
    /// Since when the member has been part of a healthy majority.
    pub healthy_ns: u64,
    /// Whether that majority has a leader.
    pub has_leader: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    cause: Cause,
    from_ns: u64,
    until_ns: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Cause {
    condition: Condition,
    ended_ns: u64,
    is_failover: bool,
}

impl Contract {
    /// Starts and ends outages. Call this at least once per election timeout, after reporting the
    /// conditions up to `now_ns`.
    pub fn observe(&mut self, now_ns: u64, topology: &Topology<'_>) -> Result<(), Overdue> {
        let from_ns = std::mem::replace(&mut self.observed_ns, now_ns);
        let current = self.held.iter().filter(|((_, condition), times)| {
            condition.explains(Failure::Unavailable)
                && times.last().is_some_and(|it| it.1 >= from_ns)
        });
        let current: Vec<(Scope, Condition)> = current.map(|(key, _)| *key).collect();
        // The others must replace a silent leader, so it explains no more than a failover.
        let leader = topology.leader.filter(|&(leader, _)| {
            let reaches =
                |it: &&u64| !current.contains(&(link(leader, **it), Condition::Partition));
            2 * topology.voters.iter().filter(reaches).count() > topology.voters.len()
                && (topology.is_leader_throttled
                    || !current.contains(&(Scope::Member(leader), Condition::Paused)))
        });
        let mut failover = None;
        if std::mem::replace(&mut self.leader, leader) != leader {
            self.leader_changed_ns = now_ns;
            failover = self.cause_of_failover();
        }
        let mut result = Ok(());
        for &member in topology.members {
            let cause = self.obstacle(member, topology, &current);
            if let Some(cause) = cause.or(failover.filter(|_| self.ongoing(member).is_none())) {
                self.extend_outage(member, from_ns, cause);
            }
            let can_serve = cause.is_none() && topology.caught_up.contains(&member);
            result = result.and(self.recover(member, can_serve));
        }
        result
    }

    /// Returns the cause of an outage of `member` that explains `failure`.
    pub(crate) fn outage(
        &self,
        failure: Failure,
        member: u64,
        during: RangeInclusive<u64>,
    ) -> Option<Condition> {
        let outages = self.outages.get(&member)?.iter().rev();
        let recent = outages.take_while(|it| it.until_ns.is_none_or(|it| it >= *during.start()));
        let causes = recent
            .filter(|it| it.from_ns <= *during.end())
            .map(|it| it.cause);
        let explains = |it: &Cause| match failure {
            // Requests pile up during an outage.
            Failure::Unavailable | Failure::Throttled => true,
            Failure::LostLease => !it.is_failover && it.condition.explains(failure),
            Failure::NoSpace | Failure::EndedWatch | Failure::RejectedToken => false,
        };
        causes.filter(explains).map(|it| it.condition).next()
    }

    fn ongoing(&self, member: u64) -> Option<Cause> {
        let last = self.outages.get(&member)?.last()?;
        last.until_ns.is_none().then_some(last.cause)
    }

    /// Returns a recent condition on any member or link. Each of them can move the leadership.
    fn cause_of_failover(&self) -> Option<Cause> {
        let recently = self.observed_ns.saturating_sub(self.settling_ns)..=self.observed_ns;
        let condition = self.find(recently, |on, it| {
            !matches!(on, Scope::Client(_)) && it.explains(Failure::Unavailable)
        });
        Some(Cause {
            condition: condition?,
            ended_ns: self.observed_ns,
            is_failover: true,
        })
    }

    /// Returns the cause that keeps `member` out of a healthy majority.
    fn obstacle(
        &self,
        member: u64,
        topology: &Topology<'_>,
        current: &[(Scope, Condition)],
    ) -> Option<Cause> {
        let Topology {
            voters, caught_up, ..
        } = *topology;
        let between = |one: u64, other: u64| {
            let scopes = [
                Scope::Member(one),
                Scope::Member(other),
                link(one, other),
                Scope::Cluster,
            ];
            let held = current
                .iter()
                .filter(|it| scopes.contains(&it.0))
                .map(|it| it.1);
            Some(Cause {
                condition: held.min_by_key(|it| !it.explains(Failure::LostLease))?,
                ended_ns: self.observed_ns,
                is_failover: false,
            })
        };
        let quorum = voters.len() / 2 + 1;
        if let Some((leader, _)) = self.leader {
            // A voter that is still recovering cannot replace one that fails now.
            let recovering = |id: u64| {
                self.ongoing(id).filter(|it| {
                    !caught_up.contains(&id) || self.observed_ns < it.ended_ns + self.settling_ns
                })
            };
            let obstacle = |id: &u64| between(*id, leader).or_else(|| recovering(*id));
            let mut causes: Vec<Option<Cause>> = voters.iter().map(obstacle).collect();
            causes.sort_by_key(|it| it.map(|it| (it.ended_ns, !it.is_failover)));
            return between(member, leader).or(*causes.get(quorum - 1)?);
        }
        let mut cause = None;
        for set in (0_u32..1 << voters.len()).filter(|it| it.count_ones() as usize == quorum) {
            let chosen = (0..voters.len()).filter(|it| set >> it & 1 == 1);
            let group = chosen.map(|it| voters[it]).chain([member]);
            let within = |one: u64| group.clone().find_map(|other| between(one, other));
            cause = Some(group.clone().find_map(within)?);
        }
        cause
    }

    fn extend_outage(&mut self, member: u64, from_ns: u64, mut cause: Cause) {
        let outages = self.outages.entry(member).or_default();
        if let Some(last) = outages.last_mut().filter(|it| it.until_ns.is_none()) {
            cause.ended_ns = cause.ended_ns.max(last.cause.ended_ns);
            if (last.cause.condition, last.cause.is_failover)
                == (cause.condition, cause.is_failover)
            {
                last.cause = cause;
                return;
            }
            last.until_ns = Some(self.observed_ns);
        }
        outages.push(Outage {
            cause,
            from_ns,
            until_ns: None,
        });
    }

    /// Ends the outage of `member` if it has recovered, and fails if it should have.
    fn recover(&mut self, member: u64, can_serve: bool) -> Result<(), Overdue> {
        let (now_ns, has_leader) = (self.observed_ns, self.leader.is_some());
        let last = self.outages.get_mut(&member).and_then(|it| it.last_mut());
        let Some(outage) = last.filter(|it| it.until_ns.is_none()) else {
            return Ok(());
        };
        let healthy_ns = outage.cause.ended_ns;
        let is_settled = now_ns >= healthy_ns.max(self.leader_changed_ns) + self.settling_ns;
        if can_serve && has_leader && is_settled {
            outage.until_ns = Some(now_ns);
            return Ok(());
        }
        let catch_up_ns = if has_leader { CATCH_UP_NS } else { 0 };
        match now_ns - healthy_ns
            > ELECTIONS_MAX * self.election_ns + self.settling_ns + catch_up_ns
        {
            true => Err(Overdue {
                member,
                healthy_ns,
                has_leader,
            }),
            false => Ok(()),
        }
    }
}
