//! The fault plan: which faults a run injects, on which members, and when.
//!
//! The plan is a list of faults that is generated before the run, from the seed or from a scenario
//! file. Some random choices can be made only when a fault is injected, and each fault has its own
//! random number stream for those choices. Removing one fault therefore does not change the choices
//! of the others, so faults can be removed to minimize a failing run.

pub(crate) mod action;
pub(crate) mod extensions;
pub(crate) mod kinds;

use std::fmt;

pub use kinds::{ALTERED, KINDS, LOST_QUORUM, is_recovery_test};

pub use crate::compat::plan::*;
use crate::runtime::labels::fault_label;
use crate::runtime::random::Stream;
use kinds::{Frequency, SampleContext};

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;

/// The largest cluster that a run starts with or grows to.
pub(crate) const VOTERS_MAX: u64 = 7;

/// One planned fault.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// The fault's [ID](Self::id), followed by its kind and parameters if [`Kind`] cannot hold them.
    pub name: String,
    /// The type of fault, with its parameters.
    pub kind: Kind,
    /// The member to inject the fault into.
    pub target: Target,
    /// The trigger that starts the fault.
    pub from: Trigger,
    /// The trigger that ends the fault. Its times are relative to the start of the fault.
    /// Instantaneous faults ignore this field.
    pub until: Trigger,
}

/// The time or condition that starts or ends a fault.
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

/// A type of fault, with its parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Kills the process, like `kill -9`. It restarts when the fault ends.
    Crash,
    /// Cuts power to the machine.
    PowerLoss,
    /// Cuts power to all machines.
    PowerLossAll,
    /// Restarts the members one at a time, with a pause between restarts.
    RollingRestart,
    /// Cuts power in the middle of a disk operation, after this many more operations have
    /// completed.
    Fuse(u64),
    /// Makes the next fsync fail.
    FailedSync,
    /// Limits the disk's free space to this many bytes.
    FullDisk(u64),
    /// Multiplies disk latency by this factor.
    SlowDisk(u64),
    /// Blocks all disk operations until the fault ends.
    StalledDisk,
    /// Flips bits in one durable sector (bit rot).
    Rot(RotTarget),
    /// Silently corrupts one key in the member's checkpoint (its `db` file). The file's checksums
    /// stay valid.
    Alter(Alteration),
    /// Tests disaster recovery after a permanent loss of quorum. The test uses copies of the
    /// members' disks, so the simulated cluster is unaffected.
    LoseQuorum,
    /// Makes the next sync silently drop one sector. The loss becomes visible after a power loss.
    LostWrite,
    /// Makes the next sync store one sector at the wrong offset. The damage becomes visible after a
    /// power loss.
    MisdirectedWrite,
    /// Pauses the process while its clock keeps running.
    Pause,
    /// Suspends the machine, which stops both the process and its monotonic clock.
    Suspend,
    /// Partitions the network.
    Partition(Shape, Direction),
    /// Alternates between partitioning and healing the network. The last field is the length of
    /// each phase, in nanoseconds.
    Flap(Shape, Direction, u64),
    /// Multiplies the latency of the target's links by this factor.
    SlowLinks(u64),
    /// Drops messages on the target's links with this probability, in parts per million.
    LossyLinks(u32),
    /// Limits the target's links to this many bytes per second.
    NarrowLinks(u64),
    /// Resets the target's peer connections.
    Reset,
    /// Sets the rate of the monotonic clock. A rate of 1,000,000 means no drift.
    ClockRate(u64),
    /// Moves the wall clock by this many milliseconds, forward or backward.
    WallJump(i64),
    /// Transfers leadership to another member.
    Transfer,
    /// Destroys the machine and its disk. A simulated operator then replaces the member.
    LostDisk,
    /// Removes a healthy member and adds a new member to replace it.
    ReplaceMember,
    /// Changes the member's peer URLs.
    UpdateUrls,
}

/// The files that a bit rot fault may corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotTarget {
    /// Any file.
    Anywhere,
    /// The WAL segments.
    Log,
    /// The checkpoint file.
    Image,
}

/// The way in which [`Kind::Alter`] corrupts one live key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alteration {
    /// Changes the key's value.
    Value,
    /// Changes the key's mod revision.
    Revision,
    /// Removes the key's latest version from the stored history.
    Missing,
    /// Inserts a spurious key next to the chosen key.
    Extra,
}

impl Alteration {
    /// All alterations.
    pub const ALL: [Self; 4] = [Self::Value, Self::Revision, Self::Missing, Self::Extra];
}

/// The topology of a network partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Isolates the fault's target member from all other members.
    Isolate,
    /// Splits off a group of this many members from the rest. The group includes the fault's target
    /// member.
    Split(u64),
    /// Splits the members into two random groups.
    Halves,
    /// Splits the members into two groups that cannot reach each other. The fault's target member
    /// belongs to neither group, and both groups can still reach it.
    Bridge,
    /// Isolates every member from all others.
    Shatter,
}

/// The direction in which a partition blocks messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Blocks both directions.
    Both,
    /// Blocks only outbound messages: those sent across the partition from the side that contains
    /// the fault's target member.
    Out,
    /// Blocks only inbound messages: those sent across the partition to the side that contains the
    /// fault's target member.
    In,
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
            let is_rare = kinds::spec_by_name(kind).frequency == Frequency::Rare;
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
    pub fn plan(&self, stream: &mut Stream, members: u64, end_ns: u64) -> Vec<Fault> {
        let mut faults = Vec::new();
        let mut at_ns = stream.with_tail(self.interval_ns);
        while at_ns < end_ns {
            if let Some(name) = self.sample_kind(stream) {
                let kind = sample_kind(stream, name, members, self.length_ns);
                faults.push(Fault {
                    name: format!("{name}-{}", faults.len()),
                    kind,
                    target: match stream.chance(LEADER_PPM) {
                        true => Target::Leader,
                        false => Target::Any,
                    },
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

/// Returns a fault of the kind `name`, with random parameters.
pub fn sample_kind(stream: &mut Stream, name: &str, members: u64, length_ns: u64) -> Kind {
    (kinds::spec_by_name(name).sample)(&mut SampleContext {
        stream,
        members,
        length_ns,
    })
}

impl Trigger {
    /// Returns the time by which the trigger is certain to have fired. A trigger with a condition
    /// can fire earlier.
    pub fn latest_ns(&self) -> u64 {
        match self {
            Self::At(at_ns) => *at_ns,
            Self::When { at_most_ns, .. } => *at_most_ns,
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
        match self {
            Self::At(at_ns) => write!(f, "{:.3} s", *at_ns as f64 / 1e9),
            Self::When {
                predicate,
                at_most_ns,
            } => {
                let at_most = *at_most_ns as f64 / 1e9;
                write!(f, "when {} (within {at_most:.3} s)", predicate.text)
            }
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, until) = (&self.from, &self.until);
        write!(f, "{:<20} {}", self.id(), fault_label(self.kind_name()))?;
        if let Some(parameters) = self.details() {
            write!(f, " ({parameters})")?;
        }
        match self.target {
            _ if self.is_setting() => return Ok(()),
            _ if self.spec().targets_all => Ok(()),
            Target::Any => f.write_str(" on a random member"),
            Target::Leader => f.write_str(" on the leader"),
            Target::Follower => f.write_str(" on a follower"),
            Target::Member(number) => write!(f, " on m{number}"),
            Target::SameAs(other) => write!(f, " on the target of fault {other}"),
            Target::NotSameAs(other) => write!(f, " on any member but the target of fault {other}"),
        }?;
        match from {
            Trigger::At(_) => write!(f, ", starts at {from}"),
            Trigger::When { .. } => write!(f, ", starts {from}"),
        }?;
        match until {
            _ if self.is_momentary() => Ok(()),
            Trigger::At(_) => write!(f, ", lasts {until}"),
            Trigger::When { .. } => write!(f, ", ends {until}"),
        }
    }
}

/// Describes the parameters of a fault, if its kind has any.
fn parameters(kind: &Kind) -> Option<String> {
    Some(match kind {
        Kind::Fuse(operations) => format!("after {operations} more disk operations"),
        Kind::FullDisk(bytes) => format!("{bytes} bytes free"),
        Kind::SlowDisk(factor) | Kind::SlowLinks(factor) => format!("{factor} times slower"),
        Kind::Rot(RotTarget::Anywhere) => "any file".to_owned(),
        Kind::Rot(RotTarget::Log) => "WAL".to_owned(),
        Kind::Rot(RotTarget::Image) => "checkpoint".to_owned(),
        Kind::Alter(Alteration::Value) => "wrong value".to_owned(),
        Kind::Alter(Alteration::Revision) => "wrong revision".to_owned(),
        Kind::Alter(Alteration::Missing) => "missing key".to_owned(),
        Kind::Alter(Alteration::Extra) => "extra key".to_owned(),
        Kind::Partition(shape, direction) => partition(*shape, *direction),
        Kind::Flap(shape, direction, period_ns) => {
            let (partition, period_ms) = (partition(*shape, *direction), period_ns / MILLISECOND);
            format!("{partition}, toggles every {period_ms} ms")
        }
        Kind::LossyLinks(ppm) => format!("{:.1}%", f64::from(*ppm) / 1e4),
        Kind::NarrowLinks(bytes) => format!("{bytes} bytes/s"),
        Kind::ClockRate(ppm) => format!("rate {}", *ppm as f64 / 1e6),
        Kind::WallJump(ms) => format!("{ms:+} ms"),
        _ => return None,
    })
}

fn partition(shape: Shape, direction: Direction) -> String {
    let shape = match shape {
        Shape::Isolate => "one member isolated".to_owned(),
        Shape::Split(size) => format!("a group of {size} isolated"),
        Shape::Halves => "two halves".to_owned(),
        Shape::Bridge => "two halves with a bridge member".to_owned(),
        Shape::Shatter => "all members isolated".to_owned(),
    };
    match direction {
        Direction::Both => shape,
        Direction::Out => format!("{shape}, outbound only"),
        Direction::In => format!("{shape}, inbound only"),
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
            assert_eq!(sample_kind(stream, name, 3, SECOND).name(), *name);
        }
    }

    #[test]
    fn display_shows_parameters_target_and_times() {
        let fault = Fault {
            name: "cut".to_owned(),
            kind: Kind::Partition(Shape::Isolate, Direction::Out),
            target: Target::Leader,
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
        let plan = swarm.plan(stream, 3, 60 * SECOND);
        assert!(plan.len() > 100);
        let is_wanted = |fault: &Fault| matches!(fault.kind, Kind::Pause | Kind::Reset);
        assert!(plan.iter().all(is_wanted));
        assert!(plan.iter().all(|it| it.from.latest_ns() < 60 * SECOND));
    }
}
