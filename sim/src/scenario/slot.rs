//! Uniform access to the numeric fields that scenario keys stand for, so that one mapping from keys
//! to fields serves both parsing and writing.

use std::time::Duration;

/// A numeric field. Durations are read and written in nanoseconds.
pub(super) enum Slot<'a> {
    U32(&'a mut u32),
    U64(&'a mut u64),
    Usize(&'a mut usize),
    Time(&'a mut Duration),
    OptionalU64(&'a mut Option<u64>),
    OptionalTime(&'a mut Option<Duration>),
}

impl Slot<'_> {
    /// Returns the field's value, or `None` if an optional field is unset.
    pub(super) fn get(self) -> Option<u64> {
        match self {
            Self::U32(field) => Some(u64::from(*field)),
            Self::U64(field) => Some(*field),
            Self::Usize(field) => Some(*field as u64),
            Self::Time(field) => Some(field.as_nanos() as u64),
            Self::OptionalU64(field) => *field,
            Self::OptionalTime(field) => field.map(|it| it.as_nanos() as u64),
        }
    }

    /// Sets the field. The key's unit has already checked that `number` fits.
    pub(super) fn set(self, number: u64) {
        match self {
            Self::U32(field) => *field = number as u32,
            Self::U64(field) => *field = number,
            Self::Usize(field) => *field = number as usize,
            Self::Time(field) => *field = Duration::from_nanos(number),
            Self::OptionalU64(field) => *field = Some(number),
            Self::OptionalTime(field) => *field = Some(Duration::from_nanos(number)),
        }
    }
}
