//! Percent-encoding for the parts of a URL, following Go's `net/url`.
//!
//! Go's rules differ slightly from the RFCs and from browsers. They are copied so that Quorate and
//! etcd parse every URL the same way.

use std::borrow::Cow;

/// A URL component. Each has its own escaping rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    User,
    Host,
    /// The zone ID, which follows the `%` in an IPv6 address.
    Zone,
    Path,
    Fragment,
}

impl Part {
    /// Whether `byte` may appear unescaped in this component.
    fn is_unreserved(self, byte: u8) -> bool {
        let others: &[u8] = match self {
            Self::User => b"$&+,;=",
            Self::Host | Self::Zone => b"!$&'()*+,;=:[]<>\"",
            Self::Path => b"$&+,/:;=@",
            Self::Fragment => b"!$&()*+,/:;=?@",
        };
        byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || others.contains(&byte)
    }

    /// Returns whether this URL component allows `byte` to be percent-encoded. `escape` is the
    /// `%XX` text that encodes it.
    ///
    /// In a host, only non-ASCII bytes can be encoded. In an IPv6 zone, only spaces and bytes that
    /// are valid in a host can be encoded. Both components also allow `%25`, the encoded `%`.
    fn may_escape(self, escape: &str, byte: u8) -> bool {
        match self {
            Self::Host => !byte.is_ascii() || escape == "%25",
            Self::Zone => escape == "%25" || byte == b' ' || Self::Host.is_unreserved(byte),
            Self::User | Self::Path | Self::Fragment => true,
        }
    }
}

/// Percent-decodes `text`.
///
/// # Errors
/// Returns Go's error message for an invalid escape or host character.
pub(super) fn unescape(text: &str, part: Part) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.char_indices();
    while let Some((at, character)) = rest.next() {
        if character == '%' {
            let escape = text.get(at..at + 3).filter(|escape| is_hexadecimal(escape));
            let value = escape.and_then(|escape| u8::from_str_radix(&escape[1..], 16).ok());
            let (Some(escape), Some(value)) = (escape, value) else {
                let shown: String = text[at..].chars().take(3).collect();
                return Err(format!("invalid URL escape {shown:?}"));
            };
            if !part.may_escape(escape, value) {
                return Err(format!("invalid URL escape {escape:?}"));
            }
            bytes.push(value);
            rest.nth(1);
            continue;
        }
        let is_host = matches!(part, Part::Host | Part::Zone);
        if is_host && character.is_ascii() && !part.is_unreserved(character as u8) {
            let shown = character.to_string();
            return Err(format!("invalid character {shown:?} in host name"));
        }
        bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Ok(bytes)
}

fn is_hexadecimal(escape: &str) -> bool {
    escape[1..].bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Percent-encodes `bytes`.
pub(super) fn escape(bytes: &[u8], part: Part) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes)
        && bytes.iter().all(|byte| part.is_unreserved(*byte))
    {
        return text.into();
    }
    let escaped = bytes.iter().map(|byte| {
        if part.is_unreserved(*byte) {
            char::from(*byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    });
    escaped.collect::<String>().into()
}

/// Formats a path or fragment as Go does: unchanged if it is validly encoded, otherwise re-encoded.
///
/// # Errors
/// Returns Go's error message for an invalid escape.
pub(super) fn canonical(text: &str, part: Part) -> Result<String, String> {
    let bytes = unescape(text, part)?;
    let is_valid = |byte: u8| part.is_unreserved(byte) || b"!$&'()*+,;=:@[]%".contains(&byte);
    if text.bytes().all(is_valid) {
        return Ok(text.to_owned());
    }
    Ok(escape(&bytes, part).into_owned())
}
