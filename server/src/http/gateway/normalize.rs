//! Normalizes unusual JSON strings that Go's protobuf JSON parser accepts: base64 with line breaks,
//! which many tools produce, and integers written as `"1.0"` or `"1e3"`.

/// The maximum number of decimal digits in a 64-bit integer.
const DIGITS_MAX: usize = 20;

/// Removes line breaks from base64 text. Returns `None` if the text has no line breaks, or if Go
/// would reject it.
///
/// Go counts the line breaks in the text's length. If that length is a multiple of 4, Go decodes
/// the text as padded base64. Otherwise, Go allows no padding.
pub(super) fn strip_line_breaks(text: &str) -> Option<String> {
    if !text.contains(['\r', '\n']) {
        return None;
    }
    let joined = text.replace(['\r', '\n'], "");
    let is_padded = text.len().is_multiple_of(4);
    let is_legal = if is_padded {
        joined.len().is_multiple_of(4)
    } else {
        !joined.contains('=')
    };
    is_legal.then_some(joined)
}

/// Rewrites a JSON number that is written with a decimal point or an exponent, such as `1e3`, as a
/// plain integer. Returns `None` if `text` is already a plain integer, or if its value is not an
/// integer.
pub(super) fn normalize_integer(text: &str) -> Option<String> {
    if !text.contains(['.', 'e', 'E']) || text.contains(char::is_whitespace) {
        return None;
    }
    serde_json::from_str::<serde_json::Number>(text).ok()?;
    let (sign, number) = match text.strip_prefix('-') {
        Some(number) => ("-", number),
        None => ("", text),
    };
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction.trim_end_matches('0')].concat();
    let digits = digits.trim_start_matches('0');
    if digits.is_empty() {
        return Some("0".to_owned());
    }
    // The number equals `digits * 10^shift`. `shift` is the exponent minus the number of digits
    // after the decimal point, not counting trailing zeros.
    let fraction = i64::try_from(fraction.trim_end_matches('0').len()).ok()?;
    let shift = exponent.parse::<i64>().ok()?.checked_sub(fraction)?;
    let digits = match usize::try_from(shift) {
        Ok(zeros) if zeros <= DIGITS_MAX => [digits, &"0".repeat(zeros)].concat(),
        Ok(_) => return None,
        Err(_) => {
            let dropped_digits = usize::try_from(shift.unsigned_abs()).ok()?;
            let (digits, rest) =
                digits.split_at_checked(digits.len().checked_sub(dropped_digits)?)?;
            if digits.is_empty() || rest.contains(|digit| digit != '0') {
                return None;
            }
            digits.to_owned()
        }
    };
    Some(format!("{sign}{digits}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_parsed_in_every_notation() {
        for (text, expected) in [
            ("1e3", Some("1000")),
            ("1.0", Some("1")),
            ("150e-1", Some("15")),
            ("-2.50e1", Some("-25")),
            ("0.0e5", Some("0")),
            ("1200e-2", Some("12")),
            ("9007199254740993.0", Some("9007199254740993")),
            ("1.5", None),
            ("15e-1", None),
            ("1e-1", None),
            ("1e99", None),
            ("1e99999999999999999999", None),
            (" 1e1", None),
            ("1.", None),
            ("0x1e", None),
            ("15", None),
        ] {
            assert_eq!(normalize_integer(text).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn base64_line_breaks_are_accepted_as_in_go() {
        for (text, expected) in [
            ("Zm9v\nYmFy", Some("Zm9vYmFy")),
            ("Zg==\r\n\r\n", Some("Zg==")),
            ("Zm9vYmE\n", None),
            ("Zg==\n", None),
            ("Zm9v", None),
        ] {
            assert_eq!(strip_line_breaks(text).as_deref(), expected, "{text:?}");
        }
    }
}
