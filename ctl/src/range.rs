//! Builds the `key` and `range_end` fields of etcd requests.

/// The `range_end` that makes a range unbounded above.
pub(crate) const NO_END: &[u8] = b"\0";

/// Returns the exclusive end of the range of keys that start with `prefix`.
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

/// Returns the `(key, range_end)` that covers all keys with `prefix`. An empty prefix covers every
/// key.
pub(crate) fn prefix_range(prefix: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    if prefix.is_empty() {
        return from_key_range(prefix);
    }
    let end = prefix_end(&prefix);
    (prefix, end)
}

/// Returns the `(key, range_end)` that covers all keys greater than or equal to `key`.
pub(crate) fn from_key_range(key: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let key = if key.is_empty() { vec![0] } else { key };
    (key, NO_END.to_vec())
}

/// Returns the `(key, range_end)` selected by `--prefix`, `--from-key` or an explicit range end.
/// With none of these, the range is the single key.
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
