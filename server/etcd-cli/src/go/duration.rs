//! Parses and formats durations in the syntax of Go's `time.Duration`: `1h2m3.5s`, `12.5ms`.

use std::time::Duration;

use super::GoParseError;

const UNITS: [(&str, i128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Parses a duration like Go's `time.ParseDuration`, and returns it in nanoseconds.
///
/// # Errors
/// Fails if the text is not a duration, or if it exceeds Go's limit of about 292 years.
pub fn parse(text: &str) -> Result<i64, GoParseError> {
    i64::try_from(parse_nanos(text, &[])?).map_err(|_| parse_error("invalid duration", text))
}

/// Parses a timeout or interval like [`parse`], but clamps the result: a negative duration becomes
/// zero, and a very large one saturates instead of failing.
///
/// # Errors
/// Fails if the text is not a duration.
pub fn parse_saturating(text: &str) -> Result<Duration, GoParseError> {
    let nanoseconds = parse_nanos(text, &[])?.max(0);
    Ok(Duration::from_nanos(
        u64::try_from(nanoseconds).unwrap_or(u64::MAX),
    ))
}

/// Parses a duration into nanoseconds, without Go's 64-bit range check.
pub(crate) fn parse_nanos(text: &str, more_units: &[(&str, i128)]) -> Result<i128, GoParseError> {
    let invalid = || parse_error("invalid duration", text);
    let (is_negative, mut rest) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let mut sum = 0_i128;
    while !rest.is_empty() {
        let (whole, after) = rest.split_at(leading_digits(rest));
        let (fraction, after) = match after.strip_prefix('.') {
            Some(after) => after.split_at(leading_digits(after)),
            None => ("", after),
        };
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        let end = after.find(|c: char| c.is_ascii_digit() || c == '.');
        let (unit, after) = after.split_at(end.unwrap_or(after.len()));
        if unit.is_empty() {
            return Err(parse_error("missing unit in duration", text));
        }
        let known = UNITS
            .iter()
            .chain(more_units)
            .find(|(name, _)| *name == unit);
        let (_, unit) = known.ok_or_else(|| {
            parse_error(&format!("unknown unit {} in duration", quote(unit)), text)
        })?;
        sum = sum.saturating_add(scaled(whole, fraction, *unit));
        rest = after;
    }
    Ok(if is_negative { -sum } else { sum })
}

fn parse_error(problem: &str, text: &str) -> GoParseError {
    GoParseError {
        message: format!("time: {problem} {}", quote(text)),
        is_out_of_range: false,
    }
}

/// Returns the number of ASCII digits at the start of `text`.
fn leading_digits(text: &str) -> usize {
    text.find(|c: char| !c.is_ascii_digit())
        .unwrap_or(text.len())
}

/// Returns `whole.fraction` multiplied by `unit`, truncated to an integer.
pub(crate) fn scaled(whole: &str, fraction: &str, unit: i128) -> i128 {
    // The strings contain only digits, so parsing can fail only by overflow. In that case, use the
    // maximum value. Only the first 18 digits of the fraction are used, which is enough for
    // nanosecond precision even in the largest unit.
    let number = |digits: &str| match digits {
        "" => 0,
        digits => digits.parse().unwrap_or(i128::MAX),
    };
    let fraction = &fraction[..fraction.len().min(18)];
    let decimals = u32::try_from(fraction.len()).expect("the fraction has at most 18 digits");
    let part = number(fraction) * unit / 10_i128.pow(decimals);
    number(whole).saturating_mul(unit).saturating_add(part)
}

/// Quotes `text` like Go's `time` package, which, unlike `strconv.Quote`, escapes every non-ASCII
/// byte as `\xNN`.
fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for byte in text.bytes() {
        match byte {
            b'"' | b'\\' => quoted.extend(['\\', char::from(byte)]),
            b' '..0x80 => quoted.push(char::from(byte)),
            byte => quoted.push_str(&format!("\\x{byte:02x}")),
        }
    }
    quoted.push('"');
    quoted
}

/// Formats nanoseconds like Go's `Duration.String`: `1h15m0s`, `1.5s`, `300ms`, `0s`.
pub fn format_nanos(nanoseconds: i64) -> String {
    let sign = if nanoseconds < 0 { "-" } else { "" };
    let magnitude = nanoseconds.unsigned_abs();
    match magnitude {
        0 => "0s".to_owned(),
        1..1_000 => format!("{sign}{magnitude}ns"),
        1_000..1_000_000 => format!("{sign}{}µs", decimal(magnitude, 1_000)),
        1_000_000..1_000_000_000 => format!("{sign}{}ms", decimal(magnitude, 1_000_000)),
        _ => {
            let minutes = magnitude / 60_000_000_000;
            let seconds = decimal(magnitude % 60_000_000_000, 1_000_000_000);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{sign}{seconds}s"),
                (0, minutes) => format!("{sign}{minutes}m{seconds}s"),
                (hours, minutes) => format!("{sign}{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

/// Formats a duration like Go's `Duration.String`, saturating at Go's maximum.
pub fn format(duration: Duration) -> String {
    format_nanos(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
}

/// Formats `value / unit` as a decimal without trailing zeros. `unit` must be a power of ten.
fn decimal(value: u64, unit: u64) -> String {
    let (whole, fraction) = (value / unit, value % unit);
    if fraction == 0 {
        return whole.to_string();
    }
    let decimals = unit.ilog10() as usize;
    let fraction = format!("{fraction:0decimals$}");
    format!("{whole}.{}", fraction.trim_end_matches('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_and_written_as_go_does() {
        for (text, nanoseconds, written) in [
            ("1h15m30.918s", 4_530_918_000_000, "1h15m30.918s"),
            ("100ms", 100_000_000, "100ms"),
            ("1.5h", 5_400_000_000_000, "1h30m0s"),
            ("0", 0, "0s"),
            ("-0", 0, "0s"),
            ("-1.5s", -1_500_000_000, "-1.5s"),
            ("+.5s", 500_000_000, "500ms"),
            ("1.s", 1_000_000_000, "1s"),
            ("3us", 3_000, "3µs"),
            ("1500ns", 1_500, "1.5µs"),
            ("0.9ns", 0, "0s"),
            ("1m0.000000001s", 60_000_000_001, "1m0.000000001s"),
            (
                "-9223372036854775808ns",
                i64::MIN,
                "-2562047h47m16.854775808s",
            ),
        ] {
            assert_eq!(parse(text), Ok(nanoseconds), "{text}");
            assert_eq!(format_nanos(nanoseconds), written);
        }
        assert_eq!(parse_saturating("-2s"), Ok(Duration::ZERO));
        assert_eq!(parse_saturating("200ms"), Ok(Duration::from_millis(200)));
        assert_eq!(
            parse_saturating("9999999h"),
            Ok(Duration::from_nanos(u64::MAX))
        );
        assert_eq!(format(Duration::MAX), format_nanos(i64::MAX));
    }

    #[test]
    fn invalid_durations_are_rejected_with_go_messages() {
        for (text, message) in [
            ("", r#"invalid duration """#),
            ("-", r#"invalid duration "-""#),
            ("foo", r#"invalid duration "foo""#),
            (".s", r#"invalid duration ".s""#),
            ("5\"", r#"unknown unit "\"" in duration "5\"""#),
            ("5é", r#"unknown unit "\xc3\xa9" in duration "5\xc3\xa9""#),
            ("5", r#"missing unit in duration "5""#),
            ("1..5s", r#"missing unit in duration "1..5s""#),
            ("1 s", r#"unknown unit " s" in duration "1 s""#),
            ("5x", r#"unknown unit "x" in duration "5x""#),
            ("9999999h", r#"invalid duration "9999999h""#),
            (
                "9223372036854775808ns",
                r#"invalid duration "9223372036854775808ns""#,
            ),
        ] {
            let error = parse(text).expect_err(text);
            assert_eq!(error.to_string(), format!("time: {message}"));
            assert_eq!(error.short_reason(), "parse error");
        }
    }
}
