//! The plan of a run: what goes wrong, where, from when and until when.
//!
//! A plan is a list, drawn before the run begins, from the seed alone or from a scenario. Each of its faults has a
//! random stream of its own for what can only be chosen when it happens, so that taking one fault out of a plan changes
//! nothing about the others: a plan is what a shrinker would edit.

pub(crate) mod kinds;

use std::fmt;

pub use kinds::{ALTERED, KINDS, LOST_QUORUM, is_recovery_test};

pub use crate::compat::plan::*;
use crate::labels::fault_label;
use crate::random::Stream;
use kinds::{Frequency, SampleContext};

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;

/// One thing that goes wrong.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// Its name; other faults may refer to its target by it.
    pub name: String,
    /// What happens.
    pub kind: Kind,
    /// The members that it hits.
    pub target: Target,
    /// When it begins.
    pub from: Trigger,
    /// When it ends, counted from its beginning; nothing to what is over at once.
    pub until: Trigger,
}

/// When something happens.
#[derive(Clone, Debug, PartialEq)]
pub enum Trigger {
    /// At a time.
    At(u64),
    /// As soon as something holds, but not later than a time.
    When {
        /// What must hold.
        predicate: Predicate,
        /// The time at which it happens in any case.
        at_most_ns: u64,
    },
}

/// The members that a fault hits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// Any member.
    Any,
    /// The leader, or any member while there is none.
    Leader,
    /// Any member that does not lead.
    Follower,
    /// The member with this number, from 1.
    Member(u64),
    /// The members that an earlier fault of the plan hit.
    SameAs(usize),
    /// Any member but the one that an earlier fault of the plan hit.
    NotSameAs(usize),
}

/// What can go wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `kill -9`; the process is started again in the end.
    Crash,
    /// The machine loses its power.
    PowerLoss,
    /// All machines do.
    PowerLossAll,
    /// One member after the other is stopped and started, with a pause between them.
    RollingRestart,
    /// The power goes in the middle of the disk operation after so many more.
    Fuse(u64),
    /// The next sync fails.
    FailedSync,
    /// Only so many more bytes fit.
    FullDisk(u64),
    /// Disk operations take so many times as long.
    SlowDisk(u64),
    /// The disk answers nothing until the fault ends.
    StalledDisk,
    /// A sector changes where it lies.
    Rot(RotTarget),
    /// Something in the data of a member is not what it was, and nothing on its disk shows that.
    Alter(Alteration),
    /// A drill, on copies of the disks: fewer than a quorum of the members are left for ever.
    LoseQuorum,
    /// A sector of the next sync goes nowhere, and is missed when the power goes.
    LostWrite,
    /// A sector of the next sync goes to another place, and that shows when the power goes.
    MisdirectedWrite,
    /// The process stands still; its clock goes on.
    Pause,
    /// The machine is suspended: process and monotonic clock stand still.
    Suspend,
    /// Links are cut.
    Partition(Shape, Direction),
    /// Links are cut and healed in turn, each for so long.
    Flap(Shape, Direction, u64),
    /// The target's links take so many times as long.
    SlowLinks(u64),
    /// The target's links lose so many messages in a million.
    LossyLinks(u32),
    /// The target's links carry so many bytes in a second.
    NarrowLinks(u64),
    /// The target's connections break.
    Reset,
    /// The monotonic clock runs at this rate, in a million.
    ClockRate(u64),
    /// The wall clock is set forward or back by so many milliseconds.
    WallJump(i64),
    /// Leadership is handed over to another member.
    Transfer,
    /// The machine is gone, with its disk. An operator removes the member, and adds another one in its place.
    LostDisk,
    /// A member that works is removed, and another one is added in its place.
    ReplaceMember,
    /// The member is to be reached at other addresses from now on.
    UpdateUrls,
}

/// Which files rot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotTarget {
    /// Any of them.
    Anywhere,
    /// The log's.
    Log,
    /// The checkpoint's.
    Image,
}

/// What is altered in the data of a member: one key that is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alteration {
    /// Its value.
    Value,
    /// The revision of its last change.
    Revision,
    /// It is missing.
    Missing,
    /// There is another one beside it.
    Extra,
}

impl Alteration {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Value, Self::Revision, Self::Missing, Self::Extra];
}

/// Which links a partition cuts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Those of the target.
    Isolate,
    /// Those between the target with some others, so many in all, and the rest.
    Split(u64),
    /// Those between two halves, drawn by lot.
    Halves,
    /// Those between two halves, the target being on both sides.
    Bridge,
    /// All.
    Shatter,
}

/// In which direction links are cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Both.
    Both,
    /// From the target's side to the others.
    Out,
    /// From the others to the target's side.
    In,
}

/// A condition on the state of the cluster: all of its comparisons hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Predicate {
    /// As it was written.
    pub text: String,
    /// What must hold.
    pub comparisons: Vec<Comparison>,
}

/// A comparison of two numbers. One that is not known fails it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// What stands on the left.
    pub left: Term,
    /// The relation.
    pub relation: Relation,
    /// What stands on the right.
    pub right: Term,
}

/// A number: a constant, or what a subject shows plus a constant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Term {
    /// What shows it, if anything.
    pub shown: Option<(Subject, Field)>,
    /// Added to it.
    pub plus: i64,
}

/// How two numbers are related.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Relation {
    Less,
    AtMost,
    Equal,
    NotEqual,
    AtLeast,
    More,
}

/// The members whose number counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The cluster as a whole: the committed log.
    Cluster,
    /// The member that leads.
    Leader,
    /// The member with this number.
    Member(u64),
    /// The members that this fault of the plan hit.
    TargetOf(usize),
}

/// What is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of Raft and of the store")]
pub enum Field {
    Term,
    Committed,
    Applied,
    Last,
    Durable,
    Revision,
    Compacted,
    /// 1 while it leads.
    Leads,
    /// 1 while it has a process.
    Runs,
    /// Checkpoints that it has written.
    Checkpoints,
    /// Snapshots that it has installed.
    Snapshots,
    /// Voters of the cluster.
    Voters,
    /// Of a fault: 1 once it has begun.
    Begun,
    /// Of a fault: 1 once it is over, or will never be.
    Over,
}

/// How often which kinds happen in a random run. Weights are relative to each other; 0 is never.
#[derive(Clone, Debug)]
pub struct Swarm {
    /// The mean time between two faults.
    pub interval_ns: u64,
    /// How long a fault lasts, about.
    pub length_ns: u64,
    /// The kinds with their weights, in a fixed order.
    pub weights: Vec<(&'static str, u64)>,
}

/// The leader is hit more often than chance would have it, in a million.
const LEADER_PPM: u32 = 350_000;

impl Swarm {
    /// The mixture of a run, in which each kind is absent half of the time.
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

    /// The faults of a run that is to be hit until `end_ns`.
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

/// A fault of this name, with its numbers drawn.
pub fn sample_kind(stream: &mut Stream, name: &str, members: u64, length_ns: u64) -> Kind {
    (kinds::spec_by_name(name).sample)(&mut SampleContext {
        stream,
        members,
        length_ns,
    })
}

impl Trigger {
    /// The time at which it comes at the latest.
    pub fn latest_ns(&self) -> u64 {
        match self {
            Self::At(at_ns) => *at_ns,
            Self::When { at_most_ns, .. } => *at_most_ns,
        }
    }
}

impl Predicate {
    /// Whether all comparisons hold, by what each of their terms comes to.
    pub fn holds(&self, value: impl Fn(Term) -> Option<i64>) -> bool {
        self.comparisons.iter().all(|it| {
            let both = value(it.left).zip(value(it.right));
            both.is_some_and(|(left, right)| it.relation.holds(left, right))
        })
    }
}

impl Relation {
    /// Whether two numbers are related so.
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
        let Self {
            name,
            kind,
            target,
            from,
            until,
        } = self;
        write!(f, "{name:<20} {}", fault_label(kind.name()))?;
        if let Some(parameters) = parameters(kind) {
            write!(f, " ({parameters})")?;
        }
        match target {
            _ if kind.spec().targets_all => Ok(()),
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
            _ if kind.is_momentary() => Ok(()),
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
            let period_ms = period_ns / MILLISECOND;
            format!(
                "{}, toggles every {period_ms} ms",
                partition(*shape, *direction)
            )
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
    use crate::random::Purpose;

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
        assert!(
            text.starts_with("cut ") && text.ends_with(expected),
            "{text}"
        );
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
        assert!(
            plan.iter()
                .all(|fault| fault.from.latest_ns() < 60 * SECOND)
        );
    }
}
