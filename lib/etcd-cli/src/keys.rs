//! Selects keys by prefix and wildcard pattern, and formats keys for a terminal.

use crate::go::quote::quote;

/// The keys that a command line selects.
#[derive(Clone, Debug)]
pub struct KeyFilter {
    /// The key, or the prefix.
    pub key: Vec<u8>,
    /// Whether `key` is a prefix.
    pub is_prefix: bool,
    /// If there are any, a key must also match one of these. `*` matches any sequence of bytes.
    pub patterns: Vec<Vec<u8>>,
}

impl KeyFilter {
    /// Returns whether `key` is selected.
    pub fn contains(&self, key: &[u8]) -> bool {
        let is_in_range = key == self.key || self.is_prefix && key.starts_with(&self.key);
        let is_match = |pattern: &Vec<u8>| matches_pattern(pattern, key);
        is_in_range && (self.patterns.is_empty() || self.patterns.iter().any(is_match))
    }
}

fn matches_pattern(pattern: &[u8], key: &[u8]) -> bool {
    let mut literals = pattern.split(|byte| *byte == b'*');
    let Some(mut rest) = key.strip_prefix(literals.next().unwrap_or_default()) else {
        return false;
    };
    let Some(last) = literals.next_back() else {
        return rest.is_empty();
    };
    for literal in literals.filter(|literal| !literal.is_empty()) {
        let mut windows = rest.windows(literal.len());
        match windows.position(|window| window == literal) {
            Some(at) => rest = &rest[at + literal.len()..],
            None => return false,
        }
    }
    rest.ends_with(last)
}

/// Returns `bytes` as they are if they are printable text, and otherwise as a Go string literal, so
/// that they cannot control a terminal.
pub fn escape_for_terminal(bytes: &[u8]) -> String {
    let quoted = quote(bytes);
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && quoted.len() == text.len() + 2 => text.to_owned(),
        _ => quoted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_covers_the_whole_key() {
        for (pattern, key, expected) in [
            ("/a", "/a", true),
            ("/a", "/ab", false),
            ("*", "", true),
            ("*/shop/*", "/registry/pods/shop/web", true),
            ("*/shop/*", "/registry/pods/shopping/web", false),
            ("a**b*c", "abbc", true),
            ("ab*ba", "aba", false),
            ("*a*a", "a", false),
        ] {
            let found = matches_pattern(pattern.as_bytes(), key.as_bytes());
            assert_eq!(found, expected, "{pattern} {key}");
        }
    }

    #[test]
    fn only_printable_text_stays_unquoted() {
        assert_eq!(escape_for_terminal("/a b/é".as_bytes()), "/a b/é");
        assert_eq!(escape_for_terminal(b""), r#""""#);
        assert_eq!(escape_for_terminal(b"\x1b[2J\xff"), r#""\x1b[2J\xff""#);
    }
}
