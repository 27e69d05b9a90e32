//! Parsers for command-line values.

use std::ops::Range;
use std::time::Duration;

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

/// Parses a duration such as `90s`, `10m` or `2h`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let invalid = || "expected a whole number followed by s, m or h, such as 90s or 10m".to_owned();
    let (number, unit) = text
        .split_at_checked(text.len().saturating_sub(1))
        .ok_or_else(invalid)?;
    let scale = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3600,
        _ => return Err(invalid()),
    };
    let number = number.parse::<u32>().map_err(|_| invalid())?;
    Ok(Duration::from_secs(u64::from(number) * scale))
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
        for invalid in ["90", "s", "", "1.5m", "-3s", "3é"] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
    }
}
