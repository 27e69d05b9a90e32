//! Generates the keys, key ranges and values of requests, including the unusual ones.

use bytes::Bytes;

use super::call::key;
use super::client::Client;
use crate::runtime::random::mix;

/// The fraction of keys and ranges that have an unusual shape, in parts per million.
const UNUSUAL_PPM: u32 = 80_000;

impl Client {
    /// Samples one of the shared keys, or occasionally a key that sorts between two of them.
    pub(super) fn sample_key(&mut self) -> Bytes {
        let plain = key(self.stream.below(self.group.keys));
        if !self.stream.chance(UNUSUAL_PPM) {
            return plain;
        }
        // These are the immediate successor, a key that is not UTF-8, and two keys that differ only
        // after a long common prefix. Their length also needs a two-byte varint.
        let suffix = match self.stream.below(4) {
            0 => vec![0],
            1 => vec![0xff, 0xff],
            last => [&[b'/'; 130][..], &[last as u8]].concat(),
        };
        [&plain[..], &suffix].concat().into()
    }

    /// Samples a (key, range end) pair that covers one key, a few keys, all keys from a start key
    /// on, or no key.
    pub(crate) fn sample_key_range(&mut self) -> (Bytes, Bytes) {
        if self.stream.chance(UNUSUAL_PPM) {
            // The end is the start itself, lies before it, or is as unusual as the start.
            return (self.sample_key(), self.sample_key());
        }
        let first = self.stream.below(self.group.keys);
        match self.stream.below(10) {
            0..=6 => (self.sample_key(), Bytes::new()),
            7 | 8 => (key(first), key(first + self.stream.between(1, 4))),
            _ => (key(first), Bytes::from_static(b"\0")),
        }
    }

    /// Samples a value. The store keeps a large value compressed, as a delta against an earlier
    /// version, or in a file if it is incompressible, so the contents vary accordingly.
    pub(super) fn sample_value(&mut self) -> Bytes {
        let length_max = self.group.value_bytes_max as usize;
        let length = self.stream.below(length_max as u64 + 1) as usize;
        let tag = format!("{}.{}", self.number, self.operation);
        match self.stream.below(10) {
            0 => noise(self.stream.next_u64(), length),
            1 | 2 => {
                let mut document = noise(0, length_max);
                let tail = document[length..].iter_mut();
                tail.zip(tag.bytes()).for_each(|(old, new)| *old = new);
                document
            }
            _ => tag.bytes().cycle().take(length).collect(),
        }
        .into()
    }
}

/// Returns `length` incompressible bytes, which depend only on `seed`.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let words = (1..=length.div_ceil(8) as u64).map(|word| mix(seed ^ word).to_le_bytes());
    let mut bytes = words.collect::<Vec<_>>().into_flattened();
    bytes.truncate(length);
    bytes
}
