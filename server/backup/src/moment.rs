//! Wall-clock timestamps, formatted for object names and as RFC 3339.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// The timestamp format in object names. It has no colons, which some file systems reject.
const NAME_FORMAT: &str = "%Y%m%dT%H%M%S%.3fZ";

/// A wall-clock time in milliseconds since the Unix epoch, according to the machine that recorded
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub i64);

impl Moment {
    /// Returns the current system time.
    pub fn now() -> Self {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let ms = since.unwrap_or_default().as_millis();
        Self(i64::try_from(ms).unwrap_or(i64::MAX))
    }

    /// Subtracts `duration` from this time, saturating on overflow.
    pub fn before(self, duration: Duration) -> Self {
        let ms = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        Self(self.0.saturating_sub(ms))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    pub fn since(self, earlier: Self) -> Duration {
        let ms = u64::try_from(self.0.saturating_sub(earlier.0));
        Duration::from_millis(ms.unwrap_or_default())
    }

    pub(crate) fn to_name(self) -> String {
        self.timestamp().strftime(NAME_FORMAT).to_string()
    }

    pub(crate) fn from_name(text: &str) -> Option<Self> {
        let moment = DateTime::strptime(NAME_FORMAT, text).ok()?;
        let moment = TimeZone::UTC.to_timestamp(moment).ok()?;
        Some(Self(moment.as_millisecond()))
    }

    fn timestamp(self) -> Timestamp {
        Timestamp::from_millisecond(self.0).unwrap_or(Timestamp::MAX)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.timestamp().strftime("%Y-%m-%dT%H:%M:%S%.3fZ"))
    }
}

impl FromStr for Moment {
    type Err = String;

    /// Parses an RFC 3339 timestamp with any UTC offset.
    fn from_str(text: &str) -> Result<Self, String> {
        let moment: Timestamp = text.parse().map_err(|_| {
            format!(
                "{text:?} is not a valid timestamp; use RFC 3339, such as 2026-01-31T13:45:00Z or \
                 2026-01-31T14:45:00+01:00"
            )
        })?;
        Ok(Self(moment.as_millisecond()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip_through_names_and_rfc_3339() {
        let moment = Moment(1_798_723_844_123);
        assert_eq!(moment.to_name(), "20261231T133044.123Z");
        assert_eq!(Moment::from_name("20261231T133044.123Z"), Some(moment));
        assert_eq!(moment.to_string(), "2026-12-31T13:30:44.123Z");
        assert_eq!("2026-12-31T14:30:44.123+01:00".parse(), Ok(moment));
        for text in ["", "yesterday", "2026-12-31", "2026-12-31T14:10"] {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
    }
}
