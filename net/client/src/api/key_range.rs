//! Key ranges in etcd's encoding.

use bytes::Bytes;

/// The smallest valid key. As a range end, it means that the range has no upper bound.
pub(super) const UNBOUNDED: &[u8] = b"\0";

/// The keys that a request selects, relative to its key.
#[derive(Clone, Debug, Default)]
pub(super) enum KeyRange {
    #[default]
    Single,
    Until(Vec<u8>),
    Prefix,
    FromKey,
    All,
}

impl KeyRange {
    /// Returns the request's `key` and `range_end`.
    pub(super) fn bounds(self, key: Vec<u8>) -> (Bytes, Bytes) {
        let end = match self {
            Self::Single => return (key.into(), Bytes::new()),
            Self::All => return (UNBOUNDED.into(), UNBOUNDED.into()),
            Self::Until(end) => end.into(),
            Self::Prefix => prefix_end(&key).into(),
            Self::FromKey => UNBOUNDED.into(),
        };
        match key.is_empty() {
            true => (UNBOUNDED.into(), end),
            false => (key.into(), end),
        }
    }
}

/// Returns the exclusive end of the range of keys that start with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let Some(last) = prefix.iter().rposition(|&byte| byte != 0xff) else {
        return UNBOUNDED.to_vec();
    };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end
}
