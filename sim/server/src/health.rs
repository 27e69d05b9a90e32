//! Decides when the cluster owes its clients service, even though faults are active.
//!
//! The cluster is *available* while a majority of the voters run undisturbed and reach each other,
//! and every other member is down, paused or cut off from all of them. It is *stable* once that
//! majority has agreed on a leader for a moment. All times count from the start of the run.

use std::time::Duration;

use quorate_core::types::{MemberId, Term};

/// The time for reconnecting after a disturbance has ended.
const RECOVERY: Duration = Duration::from_secs(2);
/// The time in which clients must notice that a member has failed or the leader has changed.
const FAILOVER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Health {
    available_from: Duration,
    majority: Vec<usize>,
    leader: Option<(MemberId, Term)>,
    /// The latest change of `majority` or `leader`.
    changed_at: Duration,
    /// The commit index at the latest disturbance, which the majority must reach to recover.
    backlog: u64,
}

impl Health {
    /// Records a disturbance whose effects can last until `end`.
    pub(crate) fn degrade(&mut self, end: Duration, committed: u64) {
        self.available_from = self.available_from.max(end + RECOVERY);
        self.backlog = committed;
    }

    /// Records the healthy majority, the leader that it agrees on, and its lowest applied index.
    pub(crate) fn observe(
        &mut self,
        now: Duration,
        majority: Vec<usize>,
        leader: Option<(MemberId, Term)>,
        applied: u64,
    ) {
        if applied < self.backlog && now < self.available_from {
            self.available_from = self.available_from.max(now + FAILOVER);
        }
        if (&majority, leader) != (&self.majority, self.leader) {
            (self.majority, self.leader, self.changed_at) = (majority, leader, now);
        }
    }

    /// Returns since when the cluster has been available through `member`, or through some member.
    /// The time can lie in the future.
    pub(crate) fn available_since(&self, member: Option<usize>) -> Option<Duration> {
        let serves = |it: &usize| member.is_none_or(|member| member == *it);
        self.majority
            .iter()
            .any(serves)
            .then_some(self.available_from)
    }

    /// Like [`Self::available_since`], for a stable cluster.
    pub(crate) fn stable_since(&self, member: Option<usize>) -> Option<Duration> {
        let available = self.leader.and(self.available_since(member))?;
        Some(available.max(self.changed_at + FAILOVER))
    }

    pub(crate) fn leaderless_since(&self) -> Option<Duration> {
        let available = self
            .available_since(None)
            .filter(|_| self.leader.is_none())?;
        Some(available.max(self.changed_at))
    }

    pub(crate) fn describe_majority(&self) -> String {
        let names: Vec<_> = self.majority.iter().map(|it| format!("m{it}")).collect();
        names.join(", ")
    }
}

/// Returns the groups of `running` machines that reach each other and no other running machine.
pub(crate) fn islands(running: &[usize], is_cut: impl Fn(usize, usize) -> bool) -> Vec<Vec<usize>> {
    let around = |center: &usize| {
        let group: Vec<_> = running
            .iter()
            .copied()
            .filter(|it| !is_cut(*center, *it))
            .collect();
        let is_clean = |inner: usize, other: usize| {
            [is_cut(inner, other), is_cut(other, inner)] == [!group.contains(&other); 2]
        };
        let is_island = group.first() == Some(center)
            && group
                .iter()
                .all(|inner| running.iter().all(|other| is_clean(*inner, *other)));
        is_island.then_some(group)
    };
    running.iter().filter_map(around).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_partition_forms_islands() {
        assert_eq!(
            islands(&[0, 1, 2], |from, to| (from == 0) != (to == 0)),
            [vec![0], vec![1, 2]]
        );
        assert!(islands(&[0, 1, 2], |from, to| from == 0 && to != 0).is_empty());
    }

    #[test]
    fn failover_interrupts_stability_but_not_availability() {
        let (mut health, seconds) = (Health::default(), Duration::from_secs);
        health.observe(seconds(1), vec![0, 1, 2], Some((MemberId(1), Term(2))), 0);
        health.observe(seconds(5), vec![1, 2], None, 0);
        assert_eq!(health.stable_since(None), None);
        health.observe(seconds(6), vec![1, 2], Some((MemberId(2), Term(3))), 0);
        assert_eq!(health.stable_since(Some(1)), Some(seconds(6) + FAILOVER));
        assert_eq!(health.available_since(Some(1)), Some(Duration::ZERO));
        assert_eq!(health.available_since(Some(0)), None);
    }
}
