//! The faults of a scenario's plan where they are begun and ended from outside: which is due, which member it hits,
//! when it ends.
//!
//! The world that carries them out says what it sees of its members; a condition on something that cannot be seen does
//! not hold.

use std::time::Duration;

pub use crate::compat::plan::*;
use quorate_sim::plan::{Fault, Field, Subject, Target, Term, Trigger};
use quorate_sim::random::Stream;

/// The plan of a run.
#[derive(Debug, Default)]
pub struct FaultSchedule {
    faults: Vec<Fault>,
    states: Vec<FaultState>,
}

/// How a fault stands.
#[derive(Clone, Copy, Debug, Default)]
struct FaultState {
    /// When it began, counted from the beginning of the run.
    started_at: Option<Duration>,
    has_ended: bool,
    /// The members that it hit.
    target: Option<usize>,
}

/// What is seen of the cluster. Members are numbered by their place, from 0.
pub trait ClusterView {
    /// A number that the cluster shows.
    fn of_cluster(&self, field: Field) -> Option<i64>;
    /// A number that a member shows.
    fn of_member(&self, member: usize, field: Field) -> Option<i64>;
    /// The leader.
    fn leader(&self) -> Option<usize>;
}

/// Nothing is seen.
#[derive(Debug)]
pub struct EmptyView;

impl ClusterView for EmptyView {
    fn of_cluster(&self, _: Field) -> Option<i64> {
        None
    }

    fn of_member(&self, _: usize, _: Field) -> Option<i64> {
        None
    }

    fn leader(&self) -> Option<usize> {
        None
    }
}

impl FaultSchedule {
    /// A plan of which nothing has begun.
    pub fn new(faults: Vec<Fault>) -> Self {
        let states = vec![FaultState::default(); faults.len()];
        Self { faults, states }
    }

    /// The fault with a number.
    pub fn fault(&self, number: usize) -> &Fault {
        &self.faults[number]
    }

    /// A fault that is due.
    pub fn next_to_start(&self, now: Duration, view: &dyn ClusterView) -> Option<usize> {
        (0..self.faults.len()).find(|number| {
            let from = &self.faults[*number].from;
            self.states[*number].started_at.is_none() && self.has_fired(from, now, now, view)
        })
    }

    /// A fault that has begun and must end now.
    pub fn next_to_end(&self, now: Duration, view: &dyn ClusterView) -> Option<usize> {
        (0..self.faults.len()).find(|number| {
            let state = &self.states[*number];
            let until = &self.faults[*number].until;
            state.started_at.is_some_and(|started| {
                !state.has_ended && self.has_fired(until, now.saturating_sub(started), now, view)
            })
        })
    }

    /// A fault has begun.
    pub fn begin(&mut self, number: usize, now: Duration, target: usize) {
        self.states[number] = FaultState {
            started_at: Some(now),
            has_ended: false,
            target: Some(target),
        };
    }

    /// Faults that have begun and are not over.
    pub fn active(&self) -> Vec<usize> {
        let is_active = |state: &FaultState| state.started_at.is_some() && !state.has_ended;
        let all = 0..self.states.len();
        all.filter(|number| is_active(&self.states[*number]))
            .collect()
    }

    /// A fault is over.
    pub fn end(&mut self, number: usize) {
        self.states[number].has_ended = true;
    }

    /// The members that a fault has hit.
    pub fn target_of(&self, number: usize) -> Option<usize> {
        self.states[number].target
    }

    /// The members that a fault hits if it begins now.
    pub fn choose_target(
        &self,
        number: usize,
        members: usize,
        leader: Option<usize>,
        rng: &mut Stream,
    ) -> usize {
        let mut other_than = |excluded: Option<usize>| {
            let others: Vec<_> = (0..members)
                .filter(|other| Some(*other) != excluded)
                .collect();
            match others.is_empty() {
                true => 0,
                false => *rng.pick(&others),
            }
        };
        let target_of = |fault: usize| self.target_of(fault);
        match self.faults[number].target {
            Target::Leader => leader.unwrap_or_else(|| other_than(None)),
            Target::Follower => other_than(leader),
            Target::Member(number) => (number as usize - 1).min(members - 1),
            Target::SameAs(fault) => target_of(fault).unwrap_or_else(|| other_than(None)),
            Target::NotSameAs(fault) => other_than(target_of(fault)),
            Target::Any => other_than(None),
        }
    }

    /// Whether a moment has come, `passed` being counted as the trigger counts.
    fn has_fired(
        &self,
        trigger: &Trigger,
        elapsed: Duration,
        now: Duration,
        view: &dyn ClusterView,
    ) -> bool {
        let is_past_deadline = elapsed >= Duration::from_nanos(trigger.latest_ns());
        let Trigger::When { predicate, .. } = trigger else {
            return is_past_deadline;
        };
        is_past_deadline || predicate.holds(|term| self.value(term, now, view))
    }

    fn value(&self, term: Term, now: Duration, view: &dyn ClusterView) -> Option<i64> {
        let Some((subject, field)) = term.shown else {
            return Some(term.plus);
        };
        let observed = match (subject, field) {
            (Subject::TargetOf(fault), Field::Begun) => {
                i64::from(self.states[fault].started_at.is_some())
            }
            (Subject::TargetOf(fault), Field::Over) => i64::from(self.has_ended(fault, now)),
            (Subject::TargetOf(fault), _) => view.of_member(self.states[fault].target?, field)?,
            (Subject::Member(number), _) => view.of_member(number as usize - 1, field)?,
            (Subject::Leader, _) => view.of_member(view.leader()?, field)?,
            (Subject::Cluster, _) => view.of_cluster(field)?,
        };
        Some(observed + term.plus)
    }

    fn has_ended(&self, fault: usize, now: Duration) -> bool {
        let state = &self.states[fault];
        let has_elapsed = |started: Duration| match self.faults[fault].until {
            Trigger::At(length_ns) => now >= started + Duration::from_nanos(length_ns),
            Trigger::When { .. } => false,
        };
        state.has_ended || state.started_at.is_some_and(has_elapsed)
    }
}

#[cfg(test)]
mod tests {
    use quorate_sim::scenario::Scenario;

    use super::*;

    struct LeaderView(i64);

    impl ClusterView for LeaderView {
        fn of_cluster(&self, _: Field) -> Option<i64> {
            None
        }

        fn of_member(&self, member: usize, field: Field) -> Option<i64> {
            (member == 2 && field == Field::Committed).then_some(self.0)
        }

        fn leader(&self) -> Option<usize> {
            Some(2)
        }
    }

    #[test]
    fn faults_start_and_end_on_time_or_on_condition() {
        let text = "format = 1\nname = \"p\"\n[[load]]\nkind = \"put\"\n\
            [[fault]]\nid = \"cut\"\ndo = \"partition\"\nnode = \"leader\"\nfrom = \"1s\"\n\
            until = { when = \"leader.committed > 20\", at_most = \"5s\" }\n\
            [[fault]]\ndo = \"crash\"\nnode = \"cut.target\"\nfrom = { when = \"cut.over\" }\nfor = \"1s\"\n";
        let scenario = Scenario::parse("p.toml", text).unwrap();
        let mut plan = FaultSchedule::new(scenario.options(1).plan);
        let second = Duration::from_secs;
        assert_eq!(
            plan.next_to_start(Duration::from_millis(999), &EmptyView),
            None
        );
        assert_eq!(plan.next_to_start(second(1), &EmptyView), Some(0));
        let rng = &mut Stream::new(1, quorate_sim::random::Purpose::Faults, 0);
        assert_eq!(plan.choose_target(0, 3, Some(2), rng), 2);
        plan.begin(0, second(1), 2);
        assert_eq!(plan.next_to_start(second(3), &LeaderView(20)), None);
        assert_eq!(plan.next_to_end(second(3), &LeaderView(20)), None);
        assert_eq!(plan.next_to_end(second(3), &LeaderView(21)), Some(0));
        assert_eq!(plan.next_to_end(second(6), &EmptyView), Some(0), "at most");
        plan.end(0);
        assert_eq!(plan.next_to_start(second(3), &EmptyView), Some(1));
        assert_eq!(plan.choose_target(1, 3, None, rng), 2);
    }
}
