//! Parses integers and booleans like Go's `strconv` package.

use super::GoParseError;
use super::quote::quote;

/// The kind of parse failure, corresponding to Go's `ErrSyntax` and `ErrRange`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Syntax,
    Range,
}

/// Parses like Go's `strconv.ParseInt(text, base, 64)`. Base 0 accepts the prefixes `0x`, `0o`,
/// `0b` and `0`, and underscores between digits.
///
/// # Errors
/// Fails if the text is not a number or overflows `i64`.
pub fn parse_int(text: impl AsRef<[u8]>, base: u32) -> Result<i64, GoParseError> {
    let text = text.as_ref();
    let to_error = |reason| parse_error("ParseInt", text, reason);
    let (is_negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    let magnitude = i128::from(magnitude(digits, base).map_err(to_error)?);
    let value = if is_negative { -magnitude } else { magnitude };
    i64::try_from(value).map_err(|_| to_error(Reason::Range))
}

/// Parses like Go's `strconv.ParseUint(text, base, 64)`.
///
/// # Errors
/// Fails if the text is not a number, has a sign, or overflows `u64`.
pub fn parse_uint(text: impl AsRef<[u8]>, base: u32) -> Result<u64, GoParseError> {
    let text = text.as_ref();
    magnitude(text, base).map_err(|reason| parse_error("ParseUint", text, reason))
}

/// Parses like Go's `strconv.ParseUint(text, 0, 32)`.
///
/// # Errors
/// Fails if the text is not a number, has a sign, or overflows `u32`.
pub(crate) fn parse_uint32(text: &str) -> Result<u32, GoParseError> {
    let number = parse_uint(text, 0)?;
    u32::try_from(number).map_err(|_| parse_error("ParseUint", text.as_bytes(), Reason::Range))
}

/// Parses like Go's `strconv.ParseBool`.
///
/// # Errors
/// Fails if the text is not one of the twelve spellings that Go accepts.
pub fn parse_bool(text: &str) -> Result<bool, GoParseError> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(parse_error("ParseBool", text.as_bytes(), Reason::Syntax)),
    }
}

fn parse_error(function: &str, text: &[u8], reason: Reason) -> GoParseError {
    let message = match reason {
        Reason::Syntax => "invalid syntax",
        Reason::Range => "value out of range",
    };
    GoParseError {
        message: format!("strconv.{function}: parsing {}: {message}", quote(text)),
        is_out_of_range: reason == Reason::Range,
    }
}

fn magnitude(text: &[u8], base: u32) -> Result<u64, Reason> {
    let (radix, digits) = match (base, text) {
        (0, [b'0', b'x' | b'X', digits @ ..]) => (16, digits),
        (0, [b'0', b'o' | b'O', digits @ ..]) => (8, digits),
        (0, [b'0', b'b' | b'B', digits @ ..]) => (2, digits),
        (0, [b'0', digits @ ..]) if !digits.is_empty() => (8, digits),
        (0, digits) => (10, digits),
        (base, digits) => (base, digits),
    };
    let has_prefix = digits.len() < text.len();
    let has_valid_underscores = base == 0
        && !digits.ends_with(b"_")
        && !digits.windows(2).any(|pair| pair == b"__")
        && (has_prefix || !digits.starts_with(b"_"));
    let mut value = None;
    for &digit in digits {
        if digit == b'_' && has_valid_underscores {
            continue;
        }
        let digit = char::from(digit).to_digit(radix).ok_or(Reason::Syntax)?;
        let grown = value.unwrap_or(0_u64).checked_mul(u64::from(radix));
        let grown = grown.and_then(|grown| grown.checked_add(u64::from(digit)));
        value = Some(grown.ok_or(Reason::Range)?);
    }
    value.ok_or(Reason::Syntax)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_read_as_go_reads_them() {
        for (text, number) in [
            ("10", 10),
            ("+3", 3),
            ("0x1F", 31),
            ("0b101", 5),
            ("0o17", 15),
            ("017", 15),
            ("1_000", 1000),
            ("0x_1_0", 16),
            ("0_7", 7),
            ("0", 0),
            ("-9223372036854775808", i64::MIN),
        ] {
            assert_eq!(parse_int(text, 0), Ok(number), "{text}");
        }
        assert_eq!(parse_int("ff", 16), Ok(255));
        assert_eq!(parse_int("010", 10), Ok(10));
        assert_eq!(parse_uint("ffffffffffffffff", 16), Ok(u64::MAX));
        assert_eq!(parse_uint32("4294967295"), Ok(u32::MAX));
    }

    #[test]
    fn invalid_numbers_are_rejected_with_go_messages() {
        for text in [
            "", "-", "--1", "1__0", "_1", "1_", "0x", "08", "1.5", " 1", "a",
        ] {
            let error = parse_int(text, 0).expect_err(text);
            let message = format!("strconv.ParseInt: parsing {text:?}: invalid syntax");
            assert_eq!(
                (error.to_string(), error.short_reason()),
                (message, "parse error")
            );
        }
        assert!(parse_int("1_0", 10).is_err(), "underscores need base 0");
        assert!(parse_uint("-1", 0).is_err() && parse_uint("+1", 0).is_err());
        let large = parse_uint("18446744073709551616", 0).unwrap_err();
        assert_eq!(
            (large.to_string().as_str(), large.short_reason()),
            (
                r#"strconv.ParseUint: parsing "18446744073709551616": value out of range"#,
                "value out of range"
            )
        );
        assert_eq!(
            parse_int("9223372036854775808", 0).map_err(|e| e.short_reason()),
            Err("value out of range")
        );
        assert_eq!(
            parse_uint32("4294967296").map_err(|e| e.short_reason()),
            Err("value out of range")
        );
    }

    #[test]
    fn booleans_have_twelve_spellings() {
        assert_eq!((parse_bool("T"), parse_bool("0")), (Ok(true), Ok(false)));
        for text in ["yes", "tRUE", ""] {
            assert!(parse_bool(text).is_err(), "{text}");
        }
    }
}
