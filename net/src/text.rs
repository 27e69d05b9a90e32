//! Decodes text files: configuration, PEM certificates and keys. A file is UTF-8, unless it starts
//! with the byte-order mark of UTF-16.

use std::borrow::Cow;

use encoding_rs::UTF_8;

/// Error for input that is not text in a supported encoding.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "line {line}: invalid character; save the file as UTF-8 (or as UTF-16 with a byte-order mark)"
)]
pub struct EncodingError {
    /// Line number of the invalid input, starting at 1.
    line: usize,
}

/// Decodes the contents of a text file and strips the byte-order mark.
///
/// # Errors
/// If `bytes` has an invalid sequence or a NUL character, which a parser could take for the end of
/// the file.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, EncodingError> {
    let (text, _, has_replacements) = UTF_8.decode(bytes);
    let is_invalid = |it| it == '\0' || (has_replacements && it == char::REPLACEMENT_CHARACTER);
    match text.lines().position(|line| line.contains(is_invalid)) {
        Some(index) => Err(EncodingError { line: index + 1 }),
        None => Ok(text),
    }
}

/// Like [`decode`], but replaces invalid sequences. The comments in a file of keys or certificates
/// may have any encoding.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Contains a surrogate pair of UTF-16, and a replacement character that is not an error.
    const TEXT: &str = "name: é\r\nx: 𝄞\u{fffd}\n";

    #[test]
    fn the_byte_order_mark_selects_the_encoding() {
        let marked = format!("\u{feff}{TEXT}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).unwrap(), TEXT, "{bytes:x?}");
            assert_eq!(decode_lossy(&bytes), TEXT, "{bytes:x?}");
        }
    }

    #[test]
    fn invalid_encoding_is_rejected_with_line_number() {
        for (case, bytes, line) in [
            ("Latin-1", &b"a\nb\nname: \xe9\n"[..], 3),
            ("half a code unit", b"\xff\xfea\0\n\0b", 2),
            ("half a surrogate pair", b"\xff\xfea\0\n\0\x34\xd8", 2),
            ("UTF-16 without a byte-order mark", b"\0a\0\n", 1),
        ] {
            assert_eq!(decode(bytes), Err(EncodingError { line }), "{case}");
        }
    }
}
