//! Splits a line of input into shell-like words, as etcdctl does.

use quorate_etcd_cli::go::quote::unquote_prefix;

use crate::failure::{Exit, Failure};

/// Splits a line into words. A word is `"double quoted"` with Go escapes, `'single quoted'` without
/// escapes, or a run of non-whitespace bytes.
pub(crate) fn split_words(line: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
    let is_blank = |byte: &u8| matches!(byte, b'\t' | b'\n' | 0x0c | b'\r' | b' ');
    let mut words = Vec::new();
    let mut rest = line;
    while let Some(&first) = rest.first() {
        let length = match first {
            b'"' => quoted_length(rest),
            b'\'' => rest[1..]
                .iter()
                .position(|&byte| byte == b'\'')
                .map(|at| at + 2),
            _ if is_blank(&first) => None,
            _ => Some(rest.iter().position(is_blank).unwrap_or(rest.len())),
        };
        let Some(length) = length else {
            // Skip whitespace. Like etcdctl, also skip a quote that is never closed.
            rest = &rest[1..];
            continue;
        };
        let (word, after) = rest.split_at(length);
        rest = after;
        words.push(match first {
            b'\'' => word[1..length - 1].to_vec(),
            b'"' => match unquote_prefix(word) {
                Some((bytes, _)) => bytes,
                None => return Err(Failure::new(Exit::Input, "invalid syntax")),
            },
            _ => word.to_vec(),
        });
    }
    Ok(words)
}

/// Returns the length of the double-quoted string at the start of `text`, including both quotes, or
/// `None` if it is unterminated.
fn quoted_length(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        let words = split_words(line.as_bytes()).unwrap();
        words
            .into_iter()
            .map(|word| String::from_utf8(word).unwrap())
            .collect()
    }

    #[test]
    fn words_are_split_as_etcdctl_splits_them() {
        assert_eq!(words(r#"put a1 "b\nc""#), ["put", "a1", "b\nc"]);
        assert_eq!(words("put a2 'x y'"), ["put", "a2", "x y"]);
        assert_eq!(words(r#"put a3 b"c d""#), ["put", "a3", "b\"c", "d\""]);
        assert_eq!(words("put 'a b"), ["put", "a", "b"]);
        assert_eq!(words(r#"  "" "#), [""]);
        assert!(split_words(br#"put "a\q""#).is_err());
    }
}
