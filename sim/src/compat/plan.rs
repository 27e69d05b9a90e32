//! The fault plan: which faults a run injects, on which members, and when.
//!
//! [`Kind`] and [`Trigger`] cannot gain variants. A [`Fault`] of any other kind carries that kind
//! as text after its ID, as in `grow@resize 5`. A trigger that waits for an event appears as a
//! condition on the cluster's snapshot count. Both forms are lossless, so code that only copies,
//! reorders or removes faults works for every plan.

use std::fmt;

#[doc(hidden)]
pub use self::{
    Direction as Way, RotTarget as RotPlace, is_recovery_test as is_drill, sample_kind as draw_kind,
};
use super::{copy, each};
use crate::case::plan::{self as internal, Action};
pub use crate::case::plan::{
    ALTERED, Alteration, Comparison, Direction, Field, KINDS, LOST_QUORUM, Predicate, Relation,
    RotTarget, Shape, Subject, Swarm, Target, Term, is_recovery_test,
};
use crate::case::points::POINTS;
use crate::runtime::action::{Arguments, Spec};
use crate::runtime::random::Stream;

/// The cluster as a whole has no snapshot count, so no real condition can use this variable.
const OCCURRENCES: (Subject, Field) = (Subject::Cluster, Field::Snapshots);

/// One planned fault.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// The fault's [ID](Self::id), followed by its kind and parameters if [`Kind`] cannot hold
    /// them.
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

macro_rules! kinds {
    ($($kind:ident $(($($field:ident: $type:ty),+))?,)+) => {
        /// A type of fault, with its parameters. `scenarios/README.md` describes each.
        /// Probabilities and clock rates are in parts per million, the period of a flap is in
        /// nanoseconds, and a jump of the wall clock is in milliseconds.
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the scenario reference describes each kind")]
        pub enum Kind {
            $($kind $(($($type),+))?,)+
        }

        impl Kind {
            fn of(action: &Action) -> Option<Self> {
                match *action {
                    $(Action::$kind $(($($field),+))? => Some(Self::$kind $(($($field),+))?),)+
                    _ => None,
                }
            }

            fn action(&self) -> Action {
                match *self {
                    $(Self::$kind $(($($field),+))? => Action::$kind $(($($field),+))?,)+
                }
            }
        }
    };
}

kinds! {
    Crash, PowerLoss, PowerLossAll, RollingRestart, Fuse(operations: u64), FailedSync,
    FullDisk(room: u64), SlowDisk(times: u64), StalledDisk, Rot(place: RotTarget),
    Alter(change: Alteration), LoseQuorum, LostWrite, MisdirectedWrite, Pause, Suspend,
    Partition(size: Shape, way: Direction), Flap(size: Shape, way: Direction, period: u64),
    SlowLinks(times: u64), LossyLinks(loss: u32), NarrowLinks(bytes_per_second: u64), Reset,
    ClockRate(rate: u64), WallJump(by: i64), Transfer, LostDisk, ReplaceMember, UpdateUrls,
}

impl From<internal::Fault> for Fault {
    fn from(fault: internal::Fault) -> Self {
        let (mut name, kind) = (fault.id, Kind::of(&fault.action));
        if kind.is_none() {
            name += &format!("@{}", fault.action.name());
            let numbers = fault.action.numbers().into_iter().filter_map(|it| it.1);
            name.extend(numbers.map(|it| format!(" {}", it as u64)));
        }
        Self {
            name,
            kind: kind.unwrap_or(Kind::ReplaceMember),
            target: fault.target,
            from: fault.from.into(),
            until: fault.until.into(),
        }
    }
}

impl From<Fault> for internal::Fault {
    fn from(fault: Fault) -> Self {
        Self {
            id: fault.id().to_owned(),
            action: fault.action(),
            extent: internal::Extent::Target,
            target: fault.target,
            from: fault.from.into(),
            until: fault.until.into(),
        }
    }
}

impl From<internal::Trigger> for Trigger {
    fn from(trigger: internal::Trigger) -> Self {
        let (text, at_most_ns) = (trigger.condition().unwrap_or_default(), trigger.latest_ns());
        let comparisons = match trigger {
            internal::Trigger::At(at_ns) => return Self::At(at_ns),
            internal::Trigger::When { predicate, .. } => predicate.comparisons,
            internal::Trigger::Event { occurrence, .. } => vec![Comparison {
                left: Term::variable(OCCURRENCES, 0),
                relation: Relation::AtLeast,
                right: Term::constant(occurrence as i64),
            }],
        };
        let predicate = Predicate { text, comparisons };
        Self::When {
            predicate,
            at_most_ns,
        }
    }
}

impl From<Trigger> for internal::Trigger {
    fn from(trigger: Trigger) -> Self {
        match (trigger.event(), trigger) {
            (Some((name, occurrence)), it) => Self::after(name, occurrence, it.latest_ns()),
            (_, Trigger::At(at_ns)) => Self::At(at_ns),
            (
                _,
                Trigger::When {
                    predicate,
                    at_most_ns,
                },
            ) => Self::When {
                predicate,
                at_most_ns,
            },
        }
    }
}

impl Fault {
    fn decode(&self) -> Option<(&str, Action)> {
        let name = (self.kind == Kind::ReplaceMember).then_some(&self.name)?;
        let (id, text) = name.split_once('@')?;
        let mut words = text.split(' ');
        let spec = Spec::named(words.next()?)?;
        let numbers = words.map_while(|word| Some(word.parse::<u64>().ok()? as i64));
        let action = (spec.build)(&mut Arguments::numeric(numbers.collect()))?;
        Kind::of(&action).is_none().then_some((id, action))
    }

    fn action(&self) -> Action {
        self.decode().map_or_else(|| self.kind.action(), |it| it.1)
    }

    /// Returns the ID by which a scenario file and a report refer to this fault.
    pub fn id(&self) -> &str {
        self.decode().map_or(&self.name, |(id, _)| id)
    }

    /// Returns the name of the fault's kind in scenario files, even if [`Kind`] cannot hold it.
    pub fn kind_name(&self) -> &'static str {
        self.action().name()
    }

    /// Returns the number of voters that this fault resizes the cluster to, if it is a resize.
    pub fn resizes_to(&self) -> Option<u64> {
        internal::Fault::resizes_to(&copy(self))
    }

    /// Returns whether neither [`kind`](Self::kind) nor [`Self::resizes_to`] describes this fault.
    pub fn needs_engine(&self) -> bool {
        self.decode().is_some() && self.resizes_to().is_none()
    }

    /// Returns whether this entry of the plan configures the whole run, and has no start or target.
    pub fn is_setting(&self) -> bool {
        self.action().is_setting()
    }

    /// Returns whether the fault has no end.
    pub fn is_momentary(&self) -> bool {
        self.action().is_momentary()
    }

    /// Describes the fault's parameters, if it has any.
    pub fn details(&self) -> Option<String> {
        self.action().details()
    }
}

impl Kind {
    /// Returns the kind's name in scenario files and run statistics.
    pub fn name(&self) -> &'static str {
        self.action().name()
    }

    /// Returns whether the fault is instantaneous. Such a fault needs no condition that ends it.
    pub fn is_momentary(&self) -> bool {
        self.action().is_momentary()
    }
}

impl Trigger {
    /// Returns the time by which the trigger is certain to have fired.
    pub fn latest_ns(&self) -> u64 {
        let (Self::At(at_ns)
        | Self::When {
            at_most_ns: at_ns, ..
        }) = self;
        *at_ns
    }

    /// Returns the event that this trigger waits for, and which occurrence of it.
    #[doc(hidden)]
    pub fn event(&self) -> Option<(&'static str, u64)> {
        let Self::When { predicate, .. } = self else {
            return None;
        };
        let [Comparison { left, right, .. }] = predicate.comparisons[..] else {
            return None;
        };
        let name = predicate.text.split(' ').next()?;
        let point = POINTS.iter().find(|point| point.name == name)?;
        let occurrence = u64::try_from(right.plus).ok()?;
        (left.shown == Some(OCCURRENCES)).then_some((point.name, occurrence))
    }
}

impl Swarm {
    /// Generates a random schedule of faults, all of which start before `end_ns`.
    pub fn plan(&self, stream: &mut Stream, members: u64, end_ns: u64) -> Vec<Fault> {
        each(self.sample_faults(stream, members, end_ns))
    }
}

/// Returns a fault of the kind `name`, with random parameters.
pub fn sample_kind(stream: &mut Stream, name: &str, members: u64, length_ns: u64) -> Kind {
    let kind = Kind::of(&Action::sample(stream, name, members, length_ns));
    kind.unwrap_or_else(|| panic!("unknown fault kind {name}"))
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        internal::Fault::from(self.clone()).fmt(f)
    }
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        internal::Trigger::from(self.clone()).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::action::SPECS;

    #[test]
    fn every_action_and_trigger_survives_conversion() {
        for spec in SPECS {
            let fault = internal::Fault {
                id: "x".to_owned(),
                action: (spec.build)(&mut Arguments::numeric(vec![2, 3])).unwrap(),
                target: Target::Any,
                extent: internal::Extent::Target,
                from: internal::Trigger::after("lease.expired", 2, 7),
                until: internal::Trigger::At(1),
            };
            let released = Fault::from(fault.clone());
            assert!(spec.name != "resize" || released.name == "x@resize 2");
            assert_eq!(internal::Fault::from(released), fault);
        }
    }
}
