//! The parameters of faults, and their conversion to and from the values in a scenario file.

use super::MILLISECOND;

/// The files that a bit rot fault may corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotTarget {
    /// Any file.
    Anywhere,
    /// The WAL segments.
    Log,
    /// The checkpoint file.
    Checkpoint,
}

/// The way in which the fault `altered-data` corrupts one live key.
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

/// A signed duration, which is in nanoseconds while it is an argument of a scenario.
pub(super) type Milliseconds = i64;

/// The values that a scenario gives a fault for one seed.
pub(crate) struct Arguments {
    /// The values of the numeric parameters, in declaration order.
    pub(crate) numbers: std::vec::IntoIter<i64>,
    /// The size of a split is among `numbers`, and ignored here.
    pub(crate) shape: Shape,
    pub(crate) direction: Direction,
    pub(crate) rot_target: RotTarget,
    pub(crate) alteration: Alteration,
}

impl Arguments {
    /// Returns the arguments of an action whose parameters are all numbers.
    pub(crate) fn numeric(numbers: Vec<i64>) -> Self {
        Self {
            numbers: numbers.into_iter(),
            shape: Shape::Isolate,
            direction: Direction::Both,
            rot_target: RotTarget::Log,
            alteration: Alteration::Value,
        }
    }
}

/// The type of an action's field.
pub(super) trait Argument: Sized {
    /// Takes the field's value from `arguments`. Returns `None` if a number is missing.
    fn read(arguments: &mut Arguments) -> Option<Self>;

    /// Returns the number that a scenario file has for this value, if any.
    fn number(&self) -> Option<i64> {
        None
    }
}

impl Argument for u64 {
    fn read(arguments: &mut Arguments) -> Option<Self> {
        Some(arguments.numbers.next()? as u64)
    }

    fn number(&self) -> Option<i64> {
        Some(*self as i64)
    }
}

impl Argument for u32 {
    fn read(arguments: &mut Arguments) -> Option<Self> {
        Some(arguments.numbers.next()? as u32)
    }

    fn number(&self) -> Option<i64> {
        Some(i64::from(*self))
    }
}

impl Argument for Milliseconds {
    fn read(arguments: &mut Arguments) -> Option<Self> {
        Some(arguments.numbers.next()? / MILLISECOND as i64)
    }

    fn number(&self) -> Option<i64> {
        Some(self * MILLISECOND as i64)
    }
}

impl Argument for Shape {
    fn read(arguments: &mut Arguments) -> Option<Self> {
        let size = u64::read(arguments)?;
        Some(match arguments.shape {
            Self::Split(_) => Self::Split(size),
            shape => shape,
        })
    }

    fn number(&self) -> Option<i64> {
        match self {
            Self::Split(size) => size.number(),
            _ => None,
        }
    }
}

impl Argument for Direction {
    fn read(arguments: &mut Arguments) -> Option<Self> {
        Some(arguments.direction)
    }
}

impl Argument for RotTarget {
    fn read(arguments: &mut Arguments) -> Option<Self> {
        Some(arguments.rot_target)
    }
}

impl Argument for Alteration {
    fn read(arguments: &mut Arguments) -> Option<Self> {
        Some(arguments.alteration)
    }
}
