//! Parses, validates and formats the numeric values in scenario files: counts, durations, sizes and
//! fractions.

use quorate_etcd_cli::units::parse_duration;

const MICROSECOND: i64 = 1_000;
const MILLISECOND: i64 = 1_000_000;
const SECOND: i64 = 1_000_000_000;
/// The maximum duration in a scenario, in nanoseconds (7 days).
const DURATION_MAX: i64 = 7 * 24 * 3600 * SECOND;

/// The units in which a duration is written.
const DURATIONS: &[(&str, i64)] = &[("us", MICROSECOND), ("ms", MILLISECOND), ("s", SECOND)];
const SIZES: &[(&str, i64)] = &[
    ("B", 1),
    ("kB", 1000),
    ("KiB", 1 << 10),
    ("MB", 1_000_000),
    ("MiB", 1 << 20),
];

/// The unit and valid range of a numeric setting in a scenario file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// An integer in the inclusive range `(min, max)`.
    Count(i64, i64),
    /// A duration such as `"250ms"`, stored in nanoseconds. The field is the smallest allowed
    /// value.
    Duration(i64),
    /// A duration that may be negative, such as `"-1h"`, stored in nanoseconds.
    SignedDuration,
    /// A duration such as `"3s"`, stored in whole seconds, in the inclusive range `(min, max)`.
    Seconds(i64, i64),
    /// A size such as `"64KiB"` or `4096`, stored in bytes, in the inclusive range `(min, max)`.
    Bytes(i64, i64),
    /// A fraction from 0 to 1, stored in parts per million.
    Fraction,
    /// A clock's maximum drift as a fraction from 0 to 0.2, stored in parts per million.
    Drift,
    /// A speed factor from 0.5 to 2, stored in parts per million.
    Rate,
}

/// A numeric setting in a scenario file, which is either fixed or chosen at random for each seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Number {
    /// A constant.
    Fixed(i64),
    /// A random value in the inclusive range `(min, max)`.
    Between(i64, i64),
    /// A random choice from a list.
    OneOf(Vec<i64>),
}

impl Number {
    /// Returns the smallest possible value.
    pub(crate) fn min(&self) -> i64 {
        match self {
            Self::Fixed(number) => *number,
            Self::Between(first, _) => *first,
            Self::OneOf(numbers) => numbers.iter().copied().min().unwrap_or_default(),
        }
    }

    /// Returns the largest possible value.
    pub(crate) fn max(&self) -> i64 {
        match self {
            Self::Fixed(number) => *number,
            Self::Between(_, last) => *last,
            Self::OneOf(numbers) => numbers.iter().copied().max().unwrap_or_default(),
        }
    }
}

impl Unit {
    /// Describes the valid values, for use in an error message.
    pub(crate) fn expected(self) -> String {
        match self {
            Self::Count(first, last) => format!("a whole number from {first} to {last}"),
            Self::Duration(0) => "a duration such as \"250ms\" or \"5s\"".to_owned(),
            Self::Duration(1) => "a nonzero duration such as \"250ms\" or \"5s\"".to_owned(),
            Self::Duration(min) => format!("a duration of at least {}", self.format(min)),
            Self::SignedDuration => {
                "a positive or negative duration such as \"1h\" or \"-30s\"".to_owned()
            }
            Self::Seconds(first, last) => {
                format!("whole seconds from \"{first}s\" to \"{last}s\"")
            }
            Self::Bytes(first, last) => {
                format!("a size from {first} to {last} bytes such as 4096, \"16KiB\" or \"1MB\"")
            }
            Self::Fraction => "a fraction from 0 to 1 such as 0.05".to_owned(),
            Self::Drift => "a fraction from 0 to 0.2 such as 0.01".to_owned(),
            Self::Rate => "a rate from 0.5 to 2 such as 1.05".to_owned(),
        }
    }

    pub(crate) fn parse_integer(self, text: &str, radix: u32) -> Option<i64> {
        let number = i64::from_str_radix(&text.replace('_', ""), radix).ok()?;
        match self {
            Self::Count(first, last) | Self::Bytes(first, last) => {
                (first..=last).contains(&number).then_some(number)
            }
            Self::Fraction | Self::Drift | Self::Rate => {
                self.validate(number.checked_mul(1_000_000)?)
            }
            _ => None,
        }
    }

    pub(crate) fn parse_float(self, text: &str) -> Option<i64> {
        let number = text.replace('_', "").parse::<f64>().ok()?;
        match self {
            Self::Fraction | Self::Drift | Self::Rate
                if number.is_finite() && number.abs() < 1000.0 =>
            {
                self.validate((number * 1e6).round() as i64)
            }
            _ => None,
        }
    }

    pub(crate) fn parse_text(self, text: &str) -> Option<i64> {
        let text = without_spaces_at_units(text);
        let value = match self {
            Self::Duration(_) | Self::SignedDuration | Self::Seconds(..) => {
                // The flags accept a bare 0, which would hide a missing unit here.
                let has_unit = text.ends_with(char::is_alphabetic);
                parse_duration(&text).ok().filter(|_| has_unit)?
            }
            Self::Bytes(..) => parse_bytes(&text)?,
            _ => return None,
        };
        self.validate(value).filter(|_| value.abs() <= DURATION_MAX)
    }

    /// Formats `value` in scenario syntax. Parsing the result yields the same value.
    pub(crate) fn format(self, value: i64) -> String {
        let scaled = |units: &[(&str, i64)]| {
            let dividing_units = units.iter().rev().filter(|(_, scale)| value % scale == 0);
            // Use the largest unit that divides the value evenly.
            let mut largest_first =
                dividing_units.filter(|(_, scale)| value / scale != 0 || value == 0);
            largest_first
                .next()
                .map(|(unit, scale)| format!("\"{}{unit}\"", value / scale))
        };
        let fraction = || {
            let text = format!("{:.6}", value as f64 / 1e6);
            let text = text.trim_end_matches('0');
            text.strip_suffix('.').unwrap_or(text).to_owned()
        };
        match self {
            Self::Count(..) => value.to_string(),
            Self::Seconds(..) => format!("\"{value}s\""),
            Self::Duration(_) | Self::SignedDuration => scaled(DURATIONS)
                .unwrap_or_else(|| format!("\"{}us\"", value as f64 / MICROSECOND as f64)),
            Self::Bytes(..) if value < 10_000 => value.to_string(),
            Self::Bytes(..) => scaled(SIZES).unwrap_or_else(|| value.to_string()),
            Self::Fraction | Self::Drift | Self::Rate => fraction(),
        }
    }

    fn validate(self, value: i64) -> Option<i64> {
        match self {
            Self::Count(..) => None,
            Self::Duration(min) => (value >= min).then_some(value),
            Self::SignedDuration => Some(value),
            Self::Seconds(first, last) => {
                let is_whole = value % SECOND == 0;
                let seconds = value / SECOND;
                (is_whole && (first..=last).contains(&seconds)).then_some(seconds)
            }
            Self::Bytes(first, last) => (first..=last).contains(&value).then_some(value),
            Self::Fraction => (0..=1_000_000).contains(&value).then_some(value),
            Self::Drift => (0..=200_000).contains(&value).then_some(value),
            Self::Rate => (500_000..=2_000_000).contains(&value).then_some(value),
        }
    }
}

/// Removes the spaces before and after units, as in `1 m 30 s`, but none between two digits.
fn without_spaces_at_units(text: &str) -> String {
    let mut joined = String::new();
    for word in text.split_whitespace() {
        let follows_number = joined.ends_with(|it: char| !it.is_alphabetic());
        if follows_number && !word.starts_with(char::is_alphabetic) {
            joined.push(' ');
        }
        joined += word;
    }
    joined
}

fn parse_bytes(text: &str) -> Option<i64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let (_, scale) = SIZES.iter().find(|(name, _)| *name == unit)?;
    let bytes = number.parse::<f64>().ok()? * *scale as f64;
    (bytes.abs() <= DURATION_MAX as f64).then(|| bytes.round() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_require_a_unit() {
        let read = |text: &str| Unit::Duration(0).parse_text(text);
        assert_eq!(read("250ms"), Some(250 * MILLISECOND));
        assert_eq!(read("1.5s"), Some(1500 * MILLISECOND));
        assert_eq!(read("2m"), Some(120 * SECOND));
        assert_eq!(read("20us"), Some(20 * MICROSECOND));
        assert_eq!(read("60 ms"), Some(60 * MILLISECOND));
        assert_eq!(read("1m30s"), Some(90 * SECOND));
        assert_eq!(read("1 m 30 s"), Some(90 * SECOND));
        assert_eq!(read("1.5d"), Some(36 * 3600 * SECOND));
        for invalid in ["5", "0", "1 5s", "s", "-5s", "5sec", "1e3s", "99d", ""] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
        assert_eq!(Unit::SignedDuration.parse_text("-1h"), Some(-3600 * SECOND));
        assert_eq!(Unit::Seconds(1, 9).parse_text("3s"), Some(3));
        assert_eq!(Unit::Seconds(1, 9).parse_text("3500ms"), None);
        assert_eq!(Unit::Duration(1).parse_text("0s"), None);
    }

    #[test]
    fn formatted_values_round_trip() {
        let duration = Unit::Duration(0);
        for (value, text) in [
            (1_500 * MILLISECOND, "\"1500ms\""),
            (90 * SECOND, "\"90s\""),
            (1_234_567, "\"1234.567us\""),
            (0, "\"0s\""),
        ] {
            assert_eq!(duration.format(value), text);
            assert_eq!(duration.parse_text(text.trim_matches('"')), Some(value));
        }
        assert_eq!(Unit::SignedDuration.format(-SECOND), "\"-1s\"");
        let size = Unit::Bytes(0, 1 << 40);
        for (value, text) in [
            (1 << 30, "\"1024MiB\""),
            (65_536, "\"64KiB\""),
            (300, "300"),
        ] {
            assert_eq!(size.format(value), text);
        }
        for (value, text) in [(50_000, "0.05"), (1, "0.000001"), (0, "0")] {
            assert_eq!(Unit::Fraction.format(value), text);
        }
        assert_eq!(Unit::Rate.format(1_000_000), "1");
    }

    #[test]
    fn out_of_range_values_are_rejected() {
        let size = Unit::Bytes(10, 1 << 20);
        assert_eq!(size.parse_text("16KiB"), Some(16384));
        assert_eq!(size.parse_text("1MiB"), Some(1 << 20));
        assert_eq!(size.parse_text("2MiB"), None);
        assert_eq!(size.parse_integer("4096", 10), Some(4096));
        assert_eq!(size.parse_integer("9", 10), None);
        assert_eq!(Unit::Fraction.parse_float("0.25"), Some(250_000));
        assert_eq!(Unit::Fraction.parse_integer("1", 10), Some(1_000_000));
        assert_eq!(Unit::Fraction.parse_float("1.01"), None);
        assert_eq!(Unit::Fraction.parse_float("nan"), None);
        assert_eq!(Unit::Rate.parse_float("1.05"), Some(1_050_000));
        assert_eq!(Unit::Rate.parse_float("0.1"), None);
        assert_eq!(Unit::Count(1, 5).parse_integer("6", 10), None);
    }
}
