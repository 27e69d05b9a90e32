//! Parses the sizes and durations of Quorate's own flags. Both syntaxes extend Go's, which etcd's
//! flags keep.

use crate::go::duration::{parse_nanos, scaled};
use crate::go::number::parse_uint;

const SIZE_EXPECTED: &str = "expected a size such as 1048576, 500MB or 1GiB";
const DURATION_EXPECTED: &str =
    "expected a duration with a unit, such as 500ms, 30s, 10m (minutes), 12h, 7d or 2w";
const DAY_NANOS: i128 = 86_400_000_000_000;

/// Parses a number of bytes with an optional decimal (`GB`, `G`) or binary (`GiB`, `Gi`) unit, in
/// any case. A bare `G` is decimal, as in Kubernetes.
///
/// # Errors
/// Returns a description of the expected syntax or range.
pub fn parse_size(text: &str) -> Result<u64, &'static str> {
    if let Ok(bytes) = parse_uint(text, 0) {
        return Ok(bytes);
    }
    let number = text.trim_end_matches(|it: char| it.is_ascii_alphabetic());
    let unit = match text[number.len()..].to_ascii_lowercase().as_str() {
        "" | "b" if !number.contains('.') => 1,
        "k" | "kb" => 1_000,
        "m" | "mb" => 1_000_000,
        "g" | "gb" => 1_000_000_000,
        "t" | "tb" => 1_000_000_000_000,
        "ki" | "kib" => 1 << 10,
        "mi" | "mib" => 1 << 20,
        "gi" | "gib" => 1 << 30,
        "ti" | "tib" => 1 << 40,
        _ => return Err(SIZE_EXPECTED),
    };
    let number = number.trim_end_matches(' ');
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|it| it.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) {
        return Err(SIZE_EXPECTED);
    }
    u64::try_from(scaled(whole, fraction, unit)).map_err(|_| "expected a size below 16 EiB")
}

/// Parses a Go duration that may also use `d` (24 hours) and `w` (7 days), in nanoseconds.
///
/// # Errors
/// Returns a description of the expected syntax or range.
pub fn parse_duration(text: &str) -> Result<i64, &'static str> {
    let units = [("d", DAY_NANOS), ("w", 7 * DAY_NANOS)];
    let nanos = parse_nanos(text, &units).map_err(|_| DURATION_EXPECTED)?;
    i64::try_from(nanos).map_err(|_| "expected a duration of at most 292 years")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::go::duration;

    #[test]
    fn sizes_take_decimal_and_binary_units() {
        for (text, bytes) in [
            ("0x1B", 27),
            ("0B", 0),
            ("512M", 512_000_000),
            ("1GiB", 1 << 30),
            ("1.5Gi", 3 << 29),
            ("2.1 GB", 2_100_000_000),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "GiB", "1X", "-1MB", "1.5", "1.2.3MB", "1é", "1e3"] {
            assert_eq!(parse_size(text), Err(SIZE_EXPECTED), "{text}");
        }
        assert!(parse_size(&format!("{}TiB", "9".repeat(50))).is_err());
    }

    #[test]
    fn only_quorate_durations_take_days() {
        for (text, go) in [("1w7d", "336h"), ("1.5d30m", "36h30m"), ("0", "0")] {
            assert_eq!(parse_duration(text), Ok(duration::parse(go).unwrap()));
        }
        for text in ["", "7", "d", "1M", "999999d"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        assert!(duration::parse("7d").is_err());
    }
}
