//! A reference to a numeric field of any type. One table maps the setting names in scenario files
//! to such references into the run's options. The table is used both to parse and to write scenario
//! files.

use std::time::Duration;

/// A mutable reference to the numeric field that stores one setting from a scenario file. Durations
/// are read and written in nanoseconds.
pub(super) enum FieldRef<'a> {
    Flag(&'a mut bool),
    U32(&'a mut u32),
    U64(&'a mut u64),
    Usize(&'a mut usize),
    Time(&'a mut Duration),
    OptionalU64(&'a mut Option<u64>),
    OptionalTime(&'a mut Option<Duration>),
}

impl FieldRef<'_> {
    /// Returns the field's value, or `None` if an optional field is unset.
    pub(super) fn get(self) -> Option<u64> {
        match self {
            Self::Flag(field) => Some(u64::from(*field)),
            Self::U32(field) => Some(u64::from(*field)),
            Self::U64(field) => Some(*field),
            Self::Usize(field) => Some(*field as u64),
            Self::Time(field) => Some(field.as_nanos() as u64),
            Self::OptionalU64(field) => *field,
            Self::OptionalTime(field) => field.map(|it| it.as_nanos() as u64),
        }
    }

    /// Sets the field. The casts cannot truncate, because the parser has already checked `number`
    /// against the setting's valid range.
    pub(super) fn set(self, number: u64) {
        match self {
            Self::Flag(field) => *field = number == 1,
            Self::U32(field) => *field = number as u32,
            Self::U64(field) => *field = number,
            Self::Usize(field) => *field = number as usize,
            Self::Time(field) => *field = Duration::from_nanos(number),
            Self::OptionalU64(field) => *field = Some(number),
            Self::OptionalTime(field) => *field = Some(Duration::from_nanos(number)),
        }
    }
}
