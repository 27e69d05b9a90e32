//! Keys and range ends as requests have them.

/// The range end that means "all keys from the first one on".
pub(crate) const NO_END: &[u8] = b"\0";

/// The end of the range of all keys with a prefix.
pub(crate) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff);
    match last {
        Some(last) => {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end
        }
        None => NO_END.to_vec(),
    }
}

/// Key and end of all keys with a prefix; no prefix means all keys.
pub(crate) fn prefix_range(prefix: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    if prefix.is_empty() {
        return from_key_range(prefix);
    }
    let end = prefix_end(&prefix);
    (prefix, end)
}

/// Key and end of all keys from one on.
pub(crate) fn from_key_range(key: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let key = if key.is_empty() { vec![0] } else { key };
    (key, NO_END.to_vec())
}

/// Key and end as `--prefix`, `--from-key` or a second argument say; without any of them, the key alone.
pub(crate) fn key_range(
    key: Vec<u8>,
    range_end: Option<Vec<u8>>,
    is_prefix: bool,
    is_from_key: bool,
) -> (Vec<u8>, Vec<u8>) {
    if is_prefix {
        prefix_range(key)
    } else if is_from_key {
        from_key_range(key)
    } else {
        (key, range_end.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_is_the_first_key_after_the_prefix() {
        assert_eq!(prefix_end(b"ab"), b"ac");
        assert_eq!(prefix_end(b"a\xff\xff"), b"b");
        assert_eq!(prefix_end(b"\xff"), NO_END);
        assert_eq!(prefix_range(vec![]), (vec![0], vec![0]));
    }
}
