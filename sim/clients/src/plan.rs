//! Schedules the faults of a test scenario, for harnesses that inject faults from outside the
//! server. This module decides when each fault starts and ends, and which member it targets.
//!
//! A fault starts or ends at a fixed time, or when a condition such as `leader.committed > 20`
//! holds. Conditions read the cluster state from the caller's [`ClusterView`]. If the caller cannot
//! observe a value that a condition needs, the condition is false.

use std::time::Duration;

use quorate_sim::case::plan::{Fault, Field, Subject, Target, Term, Trigger};
use quorate_sim::runtime::random::Stream;

/// The faults of one run, and whether each has started or ended.
#[derive(Debug, Default)]
pub struct FaultSchedule {
    faults: Vec<Fault>,
    states: Vec<FaultState>,
}

/// Tracks whether one fault has started or ended.
#[derive(Clone, Copy, Debug, Default)]
struct FaultState {
    /// The time at which the fault started, measured from the start of the run.
    started_at: Option<Duration>,
    has_ended: bool,
    /// The index of the member that the fault targeted.
    target: Option<usize>,
}

/// The cluster state that a fault's start and end conditions can read. Members are identified by a
/// zero-based index.
pub trait ClusterView {
    /// Returns the cluster-wide value of `field`, or `None` if it cannot be observed.
    fn of_cluster(&self, field: Field) -> Option<i64>;
    /// Returns one member's value of `field`, or `None` if it cannot be observed.
    fn of_member(&self, member: usize, field: Field) -> Option<i64>;
    /// Returns the index of the leader, if one is known.
    fn leader(&self) -> Option<usize>;
}

/// A [`ClusterView`] that knows nothing about the cluster, and returns `None` for every query.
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
    /// Creates a schedule in which no fault has started.
    pub fn new(faults: Vec<Fault>) -> Self {
        let states = vec![FaultState::default(); faults.len()];
        Self { faults, states }
    }

    /// Adds a fault that was not planned.
    pub fn add(&mut self, fault: Fault) {
        self.faults.push(fault);
        self.states.push(FaultState::default());
    }

    /// Returns the fault at index `number` in the scenario's list of faults.
    pub fn planned(&self, number: usize) -> &Fault {
        &self.faults[number]
    }

    /// Returns the index of a fault that should start now, if any.
    pub fn next_to_start(&self, now: Duration, view: &dyn ClusterView) -> Option<usize> {
        (0..self.faults.len()).find(|number| {
            let from = &self.faults[*number].from;
            self.states[*number].started_at.is_none() && self.has_fired(from, now, now, view)
        })
    }

    /// Returns the index of an active fault that should end now, if any.
    pub fn next_to_end(&self, now: Duration, view: &dyn ClusterView) -> Option<usize> {
        (0..self.faults.len()).find(|number| {
            let state = &self.states[*number];
            let until = &self.faults[*number].until;
            state.started_at.is_some_and(|started| {
                !state.has_ended && self.has_fired(until, now.saturating_sub(started), now, view)
            })
        })
    }

    /// Records that fault `number` started at `now` on member `target`.
    pub fn begin(&mut self, number: usize, now: Duration, target: usize) {
        self.states[number] = FaultState {
            started_at: Some(now),
            has_ended: false,
            target: Some(target),
        };
    }

    /// Returns the indexes of the faults that have started but not ended.
    pub fn active(&self) -> Vec<usize> {
        let is_active = |state: &FaultState| state.started_at.is_some() && !state.has_ended;
        let all = 0..self.states.len();
        all.filter(|number| is_active(&self.states[*number]))
            .collect()
    }

    /// Records that fault `number` has ended.
    pub fn end(&mut self, number: usize) {
        self.states[number].has_ended = true;
    }

    /// Returns the index of the member that a fault targeted, or `None` if the fault has not
    /// started.
    pub fn target_of(&self, number: usize) -> Option<usize> {
        self.states[number].target
    }

    /// Chooses the target member for the fault with index `number`, assuming that the fault starts
    /// now.
    pub fn choose_target(
        &self,
        number: usize,
        members: usize,
        leader: Option<usize>,
        rng: &mut Stream,
    ) -> usize {
        self.choose_target_among(number, &Vec::from_iter(0..members), leader, rng)
    }

    /// Like [`Self::choose_target`], for a cluster whose members have the indexes `members`.
    pub fn choose_target_among(
        &self,
        number: usize,
        members: &[usize],
        leader: Option<usize>,
        rng: &mut Stream,
    ) -> usize {
        let mut other_than = |excluded: Option<usize>| {
            let others: Vec<_> = members
                .iter()
                .copied()
                .filter(|other| Some(*other) != excluded)
                .collect();
            match others.is_empty() {
                true => members.first().copied().unwrap_or(0),
                false => *rng.pick(&others),
            }
        };
        let target_of = |fault: usize| self.target_of(fault);
        match self.faults[number].target {
            Target::Leader => leader.unwrap_or_else(|| other_than(None)),
            Target::Follower => other_than(leader),
            Target::Member(number) => members[(number as usize).min(members.len()) - 1],
            Target::SameAs(fault) => target_of(fault).unwrap_or_else(|| other_than(None)),
            Target::NotSameAs(fault) => other_than(target_of(fault)),
            Target::Any => other_than(None),
        }
    }

    /// Returns whether `trigger` has fired, which means that its deadline has passed or its
    /// condition holds. Only the caller can observe events.
    ///
    /// For a trigger that starts a fault, `elapsed` is the time since the run started. For a
    /// trigger that ends a fault, `elapsed` is the time since that fault started.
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
            Trigger::When { .. } | Trigger::Event { .. } => false,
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
        let mut plan = FaultSchedule::new(scenario.sample(1).options.plan);
        let second = Duration::from_secs;
        assert_eq!(
            plan.next_to_start(Duration::from_millis(999), &EmptyView),
            None
        );
        assert_eq!(plan.next_to_start(second(1), &EmptyView), Some(0));
        let rng = &mut Stream::new(1, quorate_sim::runtime::random::Purpose::Faults, 0);
        assert_eq!(plan.choose_target(0, 3, Some(2), rng), 2);
        plan.begin(0, second(1), 2);
        assert_eq!(plan.next_to_start(second(3), &LeaderView(20)), None);
        assert_eq!(plan.next_to_end(second(3), &LeaderView(20)), None);
        assert_eq!(plan.next_to_end(second(3), &LeaderView(21)), Some(0));
        assert_eq!(
            plan.next_to_end(second(6), &EmptyView),
            Some(0),
            "the fault ends at its `at_most` deadline"
        );
        plan.end(0);
        assert_eq!(plan.next_to_start(second(3), &EmptyView), Some(1));
        assert_eq!(plan.choose_target(1, 3, None, rng), 2);
    }
}
