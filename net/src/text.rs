//! Decodes text files in UTF-8 or UTF-16, with or without a byte-order mark.
//!
//! All text files are read through this module: configuration, PEM certificates and keys, and
//! passwords. Invalid input causes an error that includes the line number. The decoder never
//! guesses at another encoding.

use std::borrow::Cow;

/// Error for input that is neither valid UTF-8 nor valid UTF-16.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}; save the file as UTF-8 (or as UTF-16 with a byte-order mark)")]
pub struct EncodingError {
    /// Line number of the invalid input, starting at 1.
    line: usize,
    /// Description of the invalid input.
    reason: String,
}

/// Decodes the contents of a text file and strips the byte-order mark.
///
/// # Errors
/// If `bytes` is neither UTF-8 nor UTF-16.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, EncodingError> {
    let big = |pair: [u8; 2]| u16::from_be_bytes(pair);
    let little = |pair: [u8; 2]| u16::from_le_bytes(pair);
    match bytes {
        [0xfe, 0xff, rest @ ..] => from_utf16(rest, big),
        [0xff, 0xfe, rest @ ..] => from_utf16(rest, little),
        // A zero among the first two bytes indicates UTF-16 without a byte-order mark.
        [0, 1..=255, ..] => from_utf16(bytes, big),
        [1..=255, 0, ..] => from_utf16(bytes, little),
        [0xef, 0xbb, 0xbf, rest @ ..] => from_utf8(rest),
        _ => from_utf8(bytes),
    }
}

/// Converts a file's contents to UTF-8 for a PEM parser. Input that is neither UTF-8 nor UTF-16 is
/// returned unchanged, because it can still be valid: it may be DER, or PEM surrounded by comments
/// in another encoding.
pub fn for_pem(bytes: &[u8]) -> Cow<'_, [u8]> {
    match decode(bytes) {
        Ok(Cow::Borrowed(text)) => Cow::Borrowed(text.as_bytes()),
        Ok(Cow::Owned(text)) => Cow::Owned(text.into_bytes()),
        Err(_) => Cow::Borrowed(bytes),
    }
}

fn from_utf8(bytes: &[u8]) -> Result<Cow<'_, str>, EncodingError> {
    let text = std::str::from_utf8(bytes);
    let text = text.map_err(|error| {
        let before = &bytes[..error.valid_up_to()];
        EncodingError {
            line: 1 + before.iter().filter(|byte| **byte == b'\n').count(),
            reason: format!(
                "byte {:#04x} is not valid UTF-8",
                bytes[error.valid_up_to()]
            ),
        }
    })?;
    Ok(text.into())
}

fn from_utf16(bytes: &[u8], unit: impl Fn([u8; 2]) -> u16) -> Result<Cow<'_, str>, EncodingError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(pairs.len());
    let invalid = |text: &str| EncodingError {
        line: 1 + text.matches('\n').count(),
        reason: "incomplete UTF-16 character".to_owned(),
    };
    for character in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        text.push(character.map_err(|_| invalid(&text))?);
    }
    if !rest.is_empty() {
        return Err(invalid(&text));
    }
    Ok(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Contains a non-ASCII character and a character that needs a UTF-16 surrogate pair.
    const TEXT: &str = "name: é\r\nx: 𝄞\n";

    #[test]
    fn utf8_and_utf16_decode_with_and_without_bom() {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(bytes).collect()
        };
        let with_bom = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.as_bytes().to_vec(),
            with_bom.as_bytes().to_vec(),
            utf16(&with_bom, u16::to_le_bytes),
            utf16(&with_bom, u16::to_be_bytes),
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).unwrap(), TEXT, "{bytes:x?}");
            assert_eq!(*for_pem(&bytes), *TEXT.as_bytes());
        }
        assert_eq!(decode(b"").unwrap(), "");
        assert_eq!(decode(b"a").unwrap(), "a");
    }

    #[test]
    fn invalid_encoding_is_rejected_with_line_number() {
        assert_eq!(
            decode(b"a\nb\nname: \xe9\n").unwrap_err().to_string(),
            "line 3: byte 0xe9 is not valid UTF-8; save the file as UTF-8 (or as UTF-16 with a \
             byte-order mark)"
        );
        for truncated in [&b"\xff\xfea\0\n\0b"[..], &b"\xff\xfea\0\n\0\x34\xd8"[..]] {
            let error = decode(truncated).unwrap_err().to_string();
            assert!(error.starts_with("line 2: incomplete UTF-16"), "{error}");
            assert_eq!(*for_pem(truncated), *truncated);
        }
    }
}
