//! Tests of compressed and delta-encoded records.

use proptest::prelude::*;

use super::*;
use crate::mvcc::codec::tests::noise;

fn encoded(key: &[u8], value: &[u8], lease: i64) -> Vec<u8> {
    let metadata = Fields {
        create: 3,
        modified: 500,
        version: 7,
        lease,
        ..Fields::default()
    };
    let mut out = Vec::new();
    record::encode(&mut out, key, &metadata, value);
    out
}

proptest! {
    #[test]
    fn compressed_record_behaves_like_the_original(
        key in proptest::collection::vec(any::<u8>(), 0..40),
        value in proptest::collection::vec(0u8..4, 1..6000),
        lease in any::<i64>(), before in any::<u32>(), with_dictionary in any::<bool>(),
        previous_base in proptest::option::of(proptest::collection::vec(0u8..4, 1..3000)),
    ) {
        let plain = encoded(&key, &value, lease);
        let mut encoder = RecordCompressor::new(1, false);
        let content = [b"\0", &value[value.len() / 2..]].concat();
        let dictionary = Dictionary::new(&content).filter(|_| with_dictionary);
        let previous_base = previous_base.map(|it| Arc::new(ZstdEncoder::default().compress_base(&it, dictionary.as_ref())));
        let mut compressed = b"before".to_vec();
        let base = encoder.compress(&plain, previous_base, dictionary.as_ref(), &mut compressed);
        prop_assert!(base.is_some());
        drop(dictionary);
        let compressed = Bytes::from(compressed).slice(6..);
        prop_assert_eq!(record_len(&compressed), plain.len());
        prop_assert_eq!(append_checksum(before, &compressed), crc32c::crc32c_append(before, &plain));
        let stored = StoredRecord { bytes: compressed, base };
        let message = record::decode(Bytes::from(plain.clone()));
        prop_assert_eq!(stored.key(), &key[..]);
        let metadata = KeyValue { value: Bytes::new(), ..message.clone() };
        prop_assert_eq!(stored.clone().decode_without_value(), metadata);
        prop_assert_eq!(stored.clone().decode(), message);
        prop_assert_eq!(stored.try_into_encoded().unwrap(), plain);
    }
}

/// Compresses successive versions of a key. Returns, for each version after the first, whether
/// it was stored as a delta.
fn delta_flags(versions: &[Vec<u8>]) -> Vec<bool> {
    let mut encoder = RecordCompressor::new(1, true);
    let mut bases: Vec<Arc<Base>> = Vec::new();
    for value in versions {
        let (plain, mut stored) = (encoded(b"k", value, 0), Vec::new());
        let base = encoder.compress(&plain, bases.last().cloned(), None, &mut stored);
        let base = base.unwrap();
        assert_eq!(reassemble(&stored, &base).unwrap(), plain);
        bases.push(base);
    }
    let pairs = bases.windows(2);
    pairs.map(|pair| Arc::ptr_eq(&pair[0], &pair[1])).collect()
}

#[test]
fn update_is_a_delta_while_it_is_similar_to_its_base() {
    for len in [2_000, 1_000_000] {
        let first = noise(1, 4, len);
        let changed = |bytes| [&noise(2, 4, bytes), &first[bytes..]].concat();
        let (drifted, shrunk) = (changed(len / 2), noise(2, 4, len / 2));
        let versions = [changed(0), changed(9), changed(99), drifted, shrunk];
        assert_eq!(delta_flags(&versions), [true, true, false, false]);
    }
}

#[test]
fn delta_attempts_back_off_after_misses_and_recover() {
    let version = |number: u64| noise(1 + number.min(10), 4, 2_000);
    let found = delta_flags(&(0..20).map(version).collect::<Vec<_>>());
    assert_eq!(found, [vec![false; 16], vec![true; 3]].concat());
}

#[test]
fn value_may_start_with_the_zstd_dictionary_magic() {
    let value = [&0xec30_a437_u32.to_le_bytes()[..], &noise(1, 4, 2_000)].concat();
    assert_eq!(delta_flags(&[value.clone(), value]), [true]);
}

#[test]
fn small_and_incompressible_values_are_not_compressed() {
    let is_out_of_line = |value: &[u8]| {
        let (plain, mut out) = (encoded(b"k", value, 0), Vec::new());
        let base = RecordCompressor::new(1000, true).compress(&plain, None, None, &mut out);
        assert_eq!(out.is_empty(), base.is_none());
        base.is_some()
    };
    assert!(!is_out_of_line(&noise(1, 8, 5000)));
    assert!(!is_out_of_line(&[0; 999]));
    assert!(is_out_of_line(&[0; 1000]));
}

#[test]
fn record_with_two_values_is_not_compressed() {
    let twice = [encoded(b"k", &[1; 100], 0), encoded(b"", &[2; 100], 0)].concat();
    assert!(record::parse(&twice).is_some());
    let base = RecordCompressor::new(1, false).compress(&twice, None, None, &mut Vec::new());
    assert!(base.is_none());
}

#[test]
#[should_panic(expected = "does not decompress to its original")]
fn wrong_base_is_detected() {
    let (plain, mut stored) = (encoded(b"key", b"some value", 0), Vec::new());
    RecordCompressor::new(1, false).compress(&plain, None, None, &mut stored);
    let _ = reassemble(
        &stored,
        &ZstdEncoder::default().compress_base(b"same value", None),
    );
}

#[test]
#[should_panic(expected = "does not decompress to its original")]
fn corrupt_record_is_detected() {
    let (plain, mut stored) = (encoded(b"key", b"some value", 0), Vec::new());
    let base = RecordCompressor::new(1, false).compress(&plain, None, None, &mut stored);
    stored[2] ^= 1;
    let _ = reassemble(&stored, &base.unwrap());
}
