//! The fault plan: which faults a run injects, on which members, and when.
//!
//! The plan is a list of faults that is generated before the run, from the seed or from a scenario
//! file. Some random choices can be made only when a fault is injected, and each fault has its own
//! random number stream for those choices. Removing one fault therefore does not change the choices
//! of the others, so faults can be removed to minimize a failing run.

mod links;

use std::fmt;

use crate::case::deployment::Deployment;
use crate::case::points::{POINTS, Point};
pub(crate) use crate::runtime::action::VOTERS_MAX;
pub use crate::runtime::action::{Action, Alteration, Direction, RotTarget, Shape, engine_only};
use crate::runtime::action::{FaultDuration, Frequency, SPECS, Spec};
use crate::runtime::random::Stream;

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;

/// A deadline that is later than the end of any run, for a trigger without a time limit.
pub const FOREVER_NS: u64 = 30 * 24 * 3600 * SECOND;

/// The name of the silent data corruption fault. A run that injects this fault ends by checking
/// that the cluster detects the corruption.
pub const ALTERED: &str = "altered-data";

/// The name of the quorum loss fault, which tests disaster recovery on copies of the disks.
pub const LOST_QUORUM: &str = "lost-quorum";

/// Returns whether `name`, the name of a fault or a property, belongs to the test that recovers a
/// cluster after it has lost its quorum. Few random runs include that test.
pub fn is_recovery_test(name: &str) -> bool {
    name == LOST_QUORUM || name.starts_with("recover.")
}

/// The names of the fault kinds that can be chosen at random for a run. The names are spelled as in
/// scenario files.
pub const KINDS: &[&str] = {
    const FOUND: ([&str; SPECS.len()], usize) = {
        let (mut names, mut row, mut count) = ([""; SPECS.len()], 0, 0);
        while row < SPECS.len() {
            if !matches!(SPECS[row].frequency, Frequency::Never) {
                names[count] = SPECS[row].name;
                count += 1;
            }
            row += 1;
        }
        (names, count)
    };
    FOUND.0.split_at(FOUND.1).0
};

/// Returns the names of all faults, including those that only scenarios and themes inject.
pub fn fault_names() -> impl Iterator<Item = &'static str> {
    let faults = SPECS
        .iter()
        .filter(|it| it.duration != FaultDuration::Setting);
    let harmless = [Action::Stabilize, Action::Reseed { skip: 1 }].map(|it| it.name());
    faults
        .map(|it| it.name)
        .filter(move |it| !harmless.contains(it))
}

/// One planned fault.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// The ID by which a scenario file and a report refer to this fault.
    pub id: String,
    /// The type of fault, with its parameters.
    pub action: Action,
    /// The member to inject the fault into.
    pub target: Target,
    /// The members that the fault hits together with its target.
    pub extent: Extent,
    /// Whether a network fault also hits the connections of the open-loop clients.
    pub hits_clients: bool,
    /// The trigger that starts the fault.
    pub from: Trigger,
    /// The trigger that ends the fault. Its times are relative to the start of the fault.
    /// Instantaneous faults ignore this field.
    pub until: Trigger,
}

/// The members that a fault hits at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Only the target.
    Target,
    /// The members with these 1-based numbers, which include the target.
    Members(Vec<u64>),
    /// All members in the target's region.
    Region,
    /// The members of the two regions with these indexes, on the links between those regions.
    Link([usize; 2]),
}

/// The time, condition or event that starts or ends a fault.
#[derive(Clone, Debug, PartialEq)]
pub enum Trigger {
    /// Fires at this time, in nanoseconds.
    At(u64),
    /// Fires as soon as a condition holds, or at a deadline.
    When {
        /// The condition to wait for.
        predicate: Predicate,
        /// The time at which the trigger fires even if the condition does not hold.
        at_most_ns: u64,
    },
    /// Fires right after an event, such as a snapshot install, or at a deadline.
    Event {
        /// The event.
        point: &'static Point,
        /// The occurrence of the event to wait for, counting from 1.
        occurrence: u64,
        /// The time at which the trigger fires even if the event has not occurred.
        at_most_ns: u64,
    },
}

/// Selects the member that a fault is injected into.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A random member.
    Any,
    /// The current leader, or a random member if there is no leader.
    Leader,
    /// A random member other than the leader.
    Follower,
    /// The member with this 1-based number.
    Member(u64),
    /// The same member as the fault at this index in the run's list of faults.
    SameAs(usize),
    /// A random member, excluding the target of another fault. The field is that fault's index in
    /// the run's list of faults.
    NotSameAs(usize),
}

/// A condition on the cluster's state, which holds when all of its comparisons hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Predicate {
    /// The condition's source text, for display.
    pub text: String,
    /// The comparisons that must all hold.
    pub comparisons: Vec<Comparison>,
}

/// A comparison of two operands. It is false if either value is unavailable, for example because a
/// member is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The left operand.
    pub left: Term,
    /// The comparison operator.
    pub relation: Relation,
    /// The right operand.
    pub right: Term,
}

/// An operand of a comparison: a constant, or a state variable plus a constant. This is not a Raft
/// term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Term {
    /// The variable of the cluster's state to read, such as `m1.term`, or `None` if the operand is
    /// a constant.
    pub shown: Option<(Subject, Field)>,
    /// The constant that is added to the state variable. If there is no state variable, the
    /// constant is the operand's value.
    pub plus: i64,
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variant names are self-explanatory")]
pub enum Relation {
    Less,
    AtMost,
    Equal,
    NotEqual,
    AtLeast,
    More,
}

/// The cluster, member or fault whose state a condition reads. Conditions decide when a fault
/// starts or ends. Each operand ([`Term`]) of a condition can read the state of one subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The whole cluster. A condition on the cluster reads the state that results from the
    /// committed Raft log.
    Cluster,
    /// The current leader.
    Leader,
    /// The member with this 1-based number.
    Member(u64),
    /// Refers to a fault by its index in the run's list of faults. With `Field::Begun` or
    /// `Field::Over`, the subject is the fault itself. With any other [`Field`], the subject is the
    /// member that the fault was injected into.
    TargetOf(usize),
}

/// A part of the simulation's state, such as a member's term, that a condition can test. Conditions
/// determine when a fault starts or ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are standard Raft and MVCC terms")]
pub enum Field {
    Term,
    Committed,
    Applied,
    Last,
    Durable,
    Revision,
    Compacted,
    /// 1 if the member is the leader, otherwise 0.
    Leads,
    /// 1 if the member's process is running, otherwise 0.
    Runs,
    /// The number of checkpoints that the member has written.
    Checkpoints,
    /// The number of snapshots that the member has installed.
    Snapshots,
    /// The number of voters in the cluster.
    Voters,
    /// 1 if the fault has started, otherwise 0.
    Begun,
    /// 1 if the fault has ended or was skipped, otherwise 0.
    Over,
}

/// The mix of faults for one random run (swarm testing).
#[derive(Clone, Debug)]
pub struct Swarm {
    /// The mean time between faults.
    pub interval_ns: u64,
    /// The typical duration of a fault.
    pub length_ns: u64,
    /// The name and relative weight of each fault kind, in a fixed order. A weight of 0 disables
    /// the kind.
    pub weights: Vec<(&'static str, u64)>,
}

/// The probability that a random fault targets the leader instead of a random member, in parts per
/// million.
const LEADER_PPM: u32 = 350_000;

impl Swarm {
    /// Chooses a random mix of faults. Each fault kind has a 50% chance of being disabled.
    pub fn sample(stream: &mut Stream, election_ns: u64) -> Self {
        let weights = KINDS.iter().map(|kind| {
            let weight = match stream.chance(500_000) {
                true => 0,
                false => stream.between(1, 10),
            };
            let is_rare = Spec::named(kind).is_some_and(|it| it.frequency == Frequency::Rare);
            (*kind, if is_rare { weight.div_ceil(4) } else { weight })
        });
        let weights = weights.collect();
        let intervals = [200 * MILLISECOND, SECOND, 3 * SECOND, 2 * election_ns];
        let lengths = [50 * MILLISECOND, 500 * MILLISECOND, 2 * election_ns];
        Self {
            interval_ns: *stream.pick(&intervals),
            length_ns: *stream.pick(&lengths),
            weights,
        }
    }

    /// Generates a random schedule of faults, all of which start before `end_ns`.
    pub fn sample_faults(&self, stream: &mut Stream, members: u64, end_ns: u64) -> Vec<Fault> {
        let mut faults = Vec::new();
        let mut at_ns = stream.with_tail(self.interval_ns);
        while at_ns < end_ns {
            if let Some(name) = self.sample_kind(stream) {
                let action = Action::sample(stream, name, members, self.length_ns);
                faults.push(Fault {
                    id: format!("{name}-{}", faults.len()),
                    action,
                    target: match stream.chance(LEADER_PPM) {
                        true => Target::Leader,
                        false => Target::Any,
                    },
                    extent: Extent::Target,
                    hits_clients: false,
                    from: Trigger::At(at_ns),
                    until: Trigger::At(stream.with_tail(self.length_ns)),
                });
            }
            at_ns += stream.with_tail(self.interval_ns);
        }
        faults
    }

    fn sample_kind(&self, stream: &mut Stream) -> Option<&'static str> {
        let total = self.weights.iter().map(|(_, weight)| weight).sum::<u64>();
        let mut remaining = (total > 0).then(|| stream.below(total))?;
        for &(kind, weight) in &self.weights {
            match remaining.checked_sub(weight) {
                None => return Some(kind),
                Some(rest) => remaining = rest,
            }
        }
        None
    }
}

impl Fault {
    /// Returns the numbers of the `members` that this fault hits if its target is `target`.
    pub fn group(&self, target: u64, members: &[u64], deployment: &Deployment) -> Vec<u64> {
        let is_hit = |member: &u64| match &self.extent {
            Extent::Target => *member == target,
            Extent::Members(numbers) => numbers.contains(member),
            Extent::Region => deployment.region_of(*member) == deployment.region_of(target),
            Extent::Link(regions) => regions.contains(&deployment.region_of(*member)),
        };
        members.iter().copied().filter(is_hit).collect()
    }

    /// Returns a copy of this fault for `member` of its group, to start at once.
    #[must_use]
    pub fn copy_for(&self, member: u64) -> Self {
        Self {
            target: Target::Member(member),
            from: Trigger::At(0),
            ..self.clone()
        }
    }

    /// Returns the number of voters that this fault resizes the cluster to, if it is a resize.
    pub fn resizes_to(&self) -> Option<u64> {
        match self.action {
            Action::Resize { voters } => Some(voters),
            _ => None,
        }
    }
}

impl Trigger {
    /// Creates a trigger for the coverage point `name`. Panics if there is no such point.
    pub(crate) fn after(name: &str, occurrence: u64, at_most_ns: u64) -> Self {
        let point = POINTS.iter().find(|point| point.name == name);
        let point = point.unwrap_or_else(|| panic!("unknown coverage point {name}"));
        Self::Event {
            point,
            occurrence,
            at_most_ns,
        }
    }

    /// Describes what the trigger waits for. Returns `None` for a fixed time.
    pub fn condition(&self) -> Option<String> {
        match self {
            Self::At(_) => None,
            Self::When { predicate, .. } => Some(predicate.text.clone()),
            Self::Event {
                point, occurrence, ..
            } => Some(match occurrence {
                1 => format!("{} occurs", point.name),
                times => format!("{} has occurred {times} times", point.name),
            }),
        }
    }

    /// Returns the time by which the trigger is certain to have fired. A trigger with a condition
    /// can fire earlier.
    pub fn latest_ns(&self) -> u64 {
        match self {
            Self::At(at_ns) => *at_ns,
            Self::When { at_most_ns, .. } | Self::Event { at_most_ns, .. } => *at_most_ns,
        }
    }
}

impl Predicate {
    /// Returns whether all comparisons hold, using `value` to evaluate their operands.
    pub fn holds(&self, value: impl Fn(Term) -> Option<i64>) -> bool {
        self.comparisons.iter().all(|it| {
            let both = value(it.left).zip(value(it.right));
            both.is_some_and(|(left, right)| it.relation.holds(left, right))
        })
    }
}

impl Term {
    pub(crate) fn constant(plus: i64) -> Self {
        Self { shown: None, plus }
    }

    pub(crate) fn variable(variable: (Subject, Field), plus: i64) -> Self {
        let shown = Some(variable);
        Self { shown, plus }
    }
}

impl Relation {
    /// Applies this operator to `left` and `right`.
    pub fn holds(self, left: i64, right: i64) -> bool {
        match self {
            Self::Less => left < right,
            Self::AtMost => left <= right,
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::AtLeast => left >= right,
            Self::More => left > right,
        }
    }
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let latest = self.latest_ns() as f64 / 1e9;
        match self.condition() {
            None => write!(f, "{latest:.3} s"),
            Some(condition) => write!(f, "when {condition} (within {latest:.3} s)"),
        }
    }
}

/// Continues a sentence that has named the target.
impl fmt::Display for Extent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Target => Ok(()),
            Self::Members(numbers) => numbers[1..]
                .iter()
                .try_for_each(|it| write!(f, " and m{it}")),
            Self::Region => f.write_str(" and its region"),
            Self::Link(_) => f.write_str(" and the link of its region"),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, until) = (&self.from, &self.until);
        write!(f, "{:<20} {}", self.id, self.action.spec().label.0)?;
        if let Some(parameters) = self.action.details() {
            write!(f, " ({parameters})")?;
        }
        match self.target {
            _ if self.action.is_setting() => return Ok(()),
            _ if self.action.spec().targets_all => Ok(()),
            Target::Any => f.write_str(" on a random member"),
            Target::Leader => f.write_str(" on the leader"),
            Target::Follower => f.write_str(" on a follower"),
            Target::Member(number) => write!(f, " on m{number}"),
            Target::SameAs(other) => write!(f, " on the target of fault {other}"),
            Target::NotSameAs(other) => write!(f, " on any member but the target of fault {other}"),
        }?;
        write!(f, "{}", self.extent)?;
        match from {
            Trigger::At(_) => write!(f, ", starts at {from}"),
            _ => write!(f, ", starts {from}"),
        }?;
        match until {
            _ if self.action.is_momentary() => Ok(()),
            Trigger::At(FOREVER_NS) => f.write_str(", lasts forever"),
            Trigger::At(_) => write!(f, ", lasts {until}"),
            _ => write!(f, ", ends {until}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::random::Purpose;

    #[test]
    fn sampled_kind_matches_its_name() {
        let stream = &mut Stream::new(1, Purpose::Options, 0);
        for name in KINDS {
            assert_eq!(Action::sample(stream, name, 3, SECOND).name(), *name);
        }
    }

    #[test]
    fn display_shows_parameters_target_and_times() {
        let fault = Fault {
            id: "cut".to_owned(),
            action: Action::Partition(Shape::Isolate, Direction::Out),
            target: Target::Leader,
            extent: Extent::Target,
            hits_clients: false,
            from: Trigger::At(2 * SECOND),
            until: Trigger::At(SECOND / 2),
        };
        let text = fault.to_string();
        let expected =
            "(one member isolated, outbound only) on the leader, starts at 2.000 s, lasts 0.500 s";
        assert!(text.starts_with("cut "), "{text}");
        assert!(text.ends_with(expected), "{text}");
    }

    #[test]
    fn plan_respects_end_time_and_weights() {
        let stream = &mut Stream::new(1, Purpose::Options, 0);
        let mut swarm = Swarm::sample(stream, SECOND);
        swarm.interval_ns = 100 * MILLISECOND;
        for (kind, weight) in &mut swarm.weights {
            *weight = u64::from(*kind == "pause" || *kind == "reset");
        }
        let plan = swarm.sample_faults(stream, 3, 60 * SECOND);
        assert!(plan.len() > 100);
        let is_wanted = |fault: &Fault| matches!(fault.action, Action::Pause | Action::Reset);
        assert!(plan.iter().all(is_wanted));
        assert!(plan.iter().all(|it| it.from.latest_ns() < 60 * SECOND));
    }
}
