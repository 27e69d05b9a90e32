//! Parsers for command-line values.

use std::ops::Range;
use std::time::Duration;

use quorate_etcd_cli::units;

/// Parses a nonempty range of seeds, such as `0..1000`.
pub fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let bounds = text.split_once("..");
    let (first, end) = bounds.ok_or("expected A..B, such as 0..1000")?;
    let parse = |part: &str| part.parse().map_err(|error| format!("{part}: {error}"));
    let seeds = parse(first)?..parse(end)?;
    if seeds.is_empty() {
        return Err("the range is empty: B must be greater than A".to_owned());
    }
    Ok(seeds)
}

/// Parses a duration such as `90s`, `10m` or `2h`, with the syntax of Quorate's own flags.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let nanoseconds = u64::try_from(units::parse_duration(text)?);
    let nanoseconds = nanoseconds.map_err(|_| "the duration must not be negative")?;
    Ok(Duration::from_nanos(nanoseconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_ranges_are_parsed_and_validated() {
        assert_eq!(parse_seeds("3..9"), Ok(3..9));
        for invalid in ["3", "9..3", "3..3", "a..b", "-1..4"] {
            assert!(parse_seeds(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn durations_require_a_unit() {
        assert_eq!(parse_duration("90s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("2h"), Ok(Duration::from_secs(7200)));
        for invalid in ["90", "s", "", "-3s", "3é"] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
    }
}
