//! Round-trip and corruption tests for the bbolt writer, reader and checker.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::checksum::without_checksum;
use super::*;
use crate::files::checkpoint::DatabaseError;

/// A 16 KiB database in etcd's layout, built byte by byte from the format description. Both bbolt
/// and etcd accept it.
const MINIMAL: &[u8] = include_bytes!("../../../../tests/data/etcd-formats-min.db");

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;
type Buckets = BTreeMap<Vec<u8>, Pairs>;

fn write(buckets: &Buckets) -> (Vec<u8>, Written) {
    let mut writer = Writer::new(MemoryFile::default()).unwrap();
    for (name, pairs) in buckets {
        writer.bucket(name).unwrap();
        for (key, value) in pairs {
            writer.put(key, value).unwrap();
        }
    }
    let (file, written) = writer.finish().unwrap();
    assert_eq!(written.bytes, file.0.len() as u64);
    (file.0, written)
}

fn read(bytes: &[u8]) -> Result<Buckets, DatabaseError> {
    let database = Database::open(Bytes::copy_from_slice(bytes))?;
    let mut buckets = Buckets::new();
    for item in database.root().items()? {
        let Item::Bucket(bucket) = item? else {
            continue;
        };
        let mut pairs = Pairs::new();
        for item in bucket.items()? {
            match item? {
                Item::Pair { key, value } => {
                    assert!(pairs.insert(key.to_vec(), value.to_vec()).is_none())
                }
                Item::Bucket(inner) => drop(inner.items()?.collect::<Result<Vec<_>, _>>()?),
            }
        }
        buckets.insert(bucket.name().to_vec(), pairs);
    }
    Ok(buckets)
}

fn check(bytes: &[u8]) -> Result<Pages, DatabaseError> {
    Database::open(Bytes::copy_from_slice(bytes))?.check()
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, DatabaseError>, expected: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
}

/// Writes `buckets`, and asserts that the file is valid, has no free pages and reads back equal.
fn assert_round_trip(buckets: &Buckets) -> Vec<u8> {
    let (bytes, written) = write(buckets);
    let pairs = buckets.values().map(Pairs::len).sum::<usize>() as u64;
    let used = written.bytes / 4096;
    let pages = Pages {
        used,
        free: 0,
        pairs,
    };
    assert_eq!((check(&bytes), written.pairs), (Ok(pages), pairs));
    assert_eq!(&read(&bytes).unwrap(), buckets);
    bytes
}

/// Runs the reader and the consistency check on possibly corrupt bytes, and returns whether the
/// check passed. Panics if the check accepts a file that the reader rejects.
fn read_and_check(bytes: &[u8]) -> bool {
    let read = read(bytes).is_ok();
    let checked = check(bytes).is_ok();
    assert!(
        read || !checked,
        "the checker accepted a file that the reader rejects"
    );
    checked
}

fn sample_bucket(count: usize, value_bytes: usize) -> Buckets {
    let key = |number| format!("key-{number:08}").into_bytes();
    let pairs = (0..count).map(|number| (key(number), vec![b'v'; value_bytes]));
    Buckets::from([(b"bucket".to_vec(), pairs.collect())])
}

#[test]
fn meta_encodes_as_bbolt_does() {
    let meta = Meta {
        page_size: 4096,
        root: 3,
        freelist: 2,
        high_water: 4,
        txid: 1,
    };
    let sum = [0x0f, 0x48, 0x79, 0x51, 0x1a, 0x35, 0x4c, 0x26];
    assert_eq!(meta.encode()[56..], sum);
    assert_eq!(Meta::decode(&meta.encode()), Ok(meta));
}

#[test]
fn minimal_file_is_reproduced_byte_for_byte() {
    let buckets = read(MINIMAL).unwrap();
    assert_eq!(buckets.len(), 10);
    let (bytes, written) = write(&buckets);
    assert!(without_checksum(&bytes) == MINIMAL);
    assert_eq!(
        written.hash, 0xd9c6_3770,
        "the hash matches `etcdutl snapshot status`"
    );
}

#[test]
fn file_without_buckets_is_valid() {
    assert_eq!(assert_round_trip(&Buckets::new()).len(), 4 * PAGE_SIZE);
}

#[test]
fn file_is_at_least_97_percent_full_for_any_value_size() {
    for value_bytes in [100, 1400, 2100, 3000, 4100, 10_000] {
        assert_full(sample_bucket(2_000_000 / value_bytes, value_bytes));
    }
}

fn assert_full(buckets: Buckets) {
    let bytes = assert_round_trip(&buckets);
    let content: usize = buckets
        .values()
        .flatten()
        .map(|(key, value)| ELEMENT_BYTES + key.len() + value.len())
        .sum();
    let fill = content as f64 / bytes.len() as f64;
    assert!(fill >= 0.97, "filled to {fill}");
}

#[test]
fn items_with_overflow_pages_round_trip() {
    let mut buckets = sample_bucket(3, 100);
    let pairs = buckets.get_mut(&b"bucket"[..]).unwrap();
    pairs.insert(b"a".to_vec(), vec![1; 3 << 20]);
    pairs.insert(b"b".to_vec(), vec![2; 4096]);
    pairs.insert(
        b"z".to_vec(),
        vec![3; 4096 * 5 - PAGE_HEADER_BYTES - ELEMENT_BYTES - 1],
    );
    assert_round_trip(&buckets);
}

#[test]
fn long_keys_make_deep_trees_without_single_children() {
    let pairs =
        (0..300_u16).map(|number| ([&number.to_be_bytes()[..], &[0; 3000]].concat(), vec![]));
    let buckets = Buckets::from([(b"deep".to_vec(), pairs.collect())]);
    let bytes = assert_round_trip(&buckets);
    for page in bytes.chunks(PAGE_SIZE) {
        let count = page::u16_at(page, 10);
        assert!(page::u16_at(page, 8) != FLAG_BRANCH || count >= 2 || page::u64_at(page, 0) == 0);
    }
}

#[test]
#[should_panic(expected = "keys come in order")]
fn unsorted_keys_panic_across_page_boundaries() {
    let mut writer = Writer::new(MemoryFile::default()).unwrap();
    writer.bucket(b"bucket").unwrap();
    for key in ["b", "c", "d"] {
        writer.put(key.as_bytes(), &[0; 4096]).unwrap();
    }
    writer.put(b"d", b"").unwrap();
}

#[test]
fn empty_key_is_rejected() {
    let mut writer = Writer::new(MemoryFile::default()).unwrap();
    writer.bucket(b"bucket").unwrap();
    assert!(writer.put(b"", b"value").is_err());
}

#[test]
fn keys_over_the_bbolt_limit_round_trip() {
    let lengths = [8, 5_000, KEY_BYTES_MAX, KEY_BYTES_MAX + 1, 1 << 17, 1 << 20];
    let pairs = lengths.map(|length| (vec![length.ilog2() as u8; length], b"value".to_vec()));
    assert_round_trip(&Buckets::from([(b"bucket".to_vec(), pairs.into())]));
}

#[test]
fn one_corrupt_meta_page_is_tolerated() {
    for page in [0, PAGE_SIZE] {
        let mut bytes = MINIMAL.to_vec();
        bytes[page + 20] ^= 1;
        assert_eq!(read(&bytes).unwrap().len(), 10);
    }
    let mut bytes = MINIMAL.to_vec();
    bytes[20] ^= 1;
    bytes[PAGE_SIZE + 20] ^= 1;
    let error = read(&bytes).unwrap_err().to_string();
    assert_eq!(
        error,
        "database file is damaged: page 0, offset 0: no valid meta page; \
         page 0: unsupported format version, expected 2; page 1: not found"
    );
}

#[test]
fn corrupt_byte_is_detected_or_harmless() {
    for at in 0..MINIMAL.len() {
        for flip in [0xff, 0x01, 0x80] {
            let mut bytes = MINIMAL.to_vec();
            bytes[at] ^= flip;
            read_and_check(&bytes);
            fix_meta_checksums(&mut bytes);
            read_and_check(&bytes);
        }
    }
}

#[test]
fn corrupt_page_header_is_detected_or_harmless() {
    let (good, _) = write(&sample_bucket(200, 300));
    let pages = good.len() / PAGE_SIZE;
    assert!(pages > 15);
    let headers = (0..pages).flat_map(|page| (0..96).map(move |at| page * PAGE_SIZE + at));
    for at in headers {
        for flip in [0xff, 0x01, 0x02] {
            let mut bytes = good.clone();
            bytes[at] ^= flip;
            read_and_check(&bytes);
        }
    }
}

#[test]
fn truncation_is_detected() {
    let (good, _) = write(&sample_bucket(40, 300));
    for length in (0..good.len())
        .step_by(61)
        .chain(good.len() - 3..good.len())
    {
        assert!(read(&good[..length]).is_err(), "{length} bytes");
    }
}

#[test]
fn trailing_preallocated_space_is_ignored() {
    let mut bytes = MINIMAL.to_vec();
    bytes.extend_from_slice(&[0; 3 * PAGE_SIZE + 7]);
    assert_eq!(read(&bytes).unwrap().len(), 10);
    assert_eq!(
        Database::open(bytes.into()).unwrap().length(),
        MINIMAL.len() as u64
    );
}

/// Returns the file offset of the first branch page. The writer works bottom-up, so that page's
/// children are leaves.
fn branch_page(bytes: &[u8]) -> usize {
    let is_branch =
        |page: &&[u8]| page::u64_at(page, 0) >= 2 && page::u16_at(page, 8) == FLAG_BRANCH;
    let page = bytes.chunks(PAGE_SIZE).find(is_branch).unwrap();
    usize::try_from(page::u64_at(page, 0)).unwrap() * PAGE_SIZE
}

#[test]
fn branch_cycle_is_detected() {
    let (mut bytes, _) = write(&sample_bucket(200, 300));
    let branch = branch_page(&bytes);
    let id = (branch / PAGE_SIZE) as u64;
    bytes[branch + PAGE_HEADER_BYTES + 8..][..8].copy_from_slice(&id.to_le_bytes());
    assert_fails(read(&bytes), "more than 40 levels deep");
    assert_fails(check(&bytes), "used twice");
}

#[test]
fn shared_child_page_is_detected() {
    let (mut bytes, _) = write(&sample_bucket(200, 300));
    let branch = branch_page(&bytes);
    bytes.copy_within(
        branch + PAGE_HEADER_BYTES + 8..branch + PAGE_HEADER_BYTES + 16,
        branch + PAGE_HEADER_BYTES + ELEMENT_BYTES + 8,
    );
    assert_fails(read(&bytes), "bucket \"bucket\"");
    assert_fails(read(&bytes), "outside the key range");
    assert_fails(check(&bytes), "used twice");
}

#[test]
fn leaked_page_is_detected() {
    let mut bytes = MINIMAL.to_vec();
    bytes.extend_from_slice(&[0; PAGE_SIZE]);
    for page in [0, PAGE_SIZE] {
        bytes[page + PAGE_HEADER_BYTES + 40] = 5;
    }
    fix_meta_checksums(&mut bytes);
    assert_fails(check(&bytes), "neither reachable nor free");

    // Add the leaked page (ID 4) to the freelist in page 2. The file is then valid, with one free
    // page.
    bytes[2 * PAGE_SIZE + 10] = 1;
    bytes[2 * PAGE_SIZE + PAGE_HEADER_BYTES] = 4;
    assert_eq!(check(&bytes).unwrap().free, 1);

    // Mark the file as having no stored freelist. Every unreachable page then counts as free: the
    // appended page 4, and the former freelist page 2.
    for page in [0, PAGE_SIZE] {
        bytes[page + PAGE_HEADER_BYTES + 32..][..8].fill(0xff);
    }
    fix_meta_checksums(&mut bytes);
    assert_eq!(check(&bytes).unwrap().free, 2);

    // Restore the freelist, and make it list page 3, which is the root page. A page cannot be both
    // free and in use, so the check fails.
    for page in [0, PAGE_SIZE] {
        bytes[page + PAGE_HEADER_BYTES + 32..][..8].copy_from_slice(&2_u64.to_le_bytes());
    }
    fix_meta_checksums(&mut bytes);
    bytes[2 * PAGE_SIZE + PAGE_HEADER_BYTES] = 3;
    assert_fails(check(&bytes), "used twice");
}

#[test]
fn other_page_sizes_are_read() {
    // Rebuild the minimal database with 16 KiB pages.
    let size = 16_384;
    let mut bytes = vec![0; 4 * size];
    for page in 0..4 {
        bytes[page * size..][..PAGE_SIZE]
            .copy_from_slice(&MINIMAL[page * PAGE_SIZE..][..PAGE_SIZE]);
    }
    for page in [0, size] {
        let meta = &mut bytes[page + PAGE_HEADER_BYTES..][..META_BYTES];
        meta[8..12].copy_from_slice(&(size as u32).to_le_bytes());
        let sum = fnv1a(&meta[..56]);
        meta[56..].copy_from_slice(&sum.to_le_bytes());
    }
    assert_eq!(read(&bytes).unwrap(), read(MINIMAL).unwrap());
    bytes[PAGE_HEADER_BYTES] ^= 1;
    assert_eq!(
        read(&bytes).unwrap(),
        read(MINIMAL).unwrap(),
        "the reader falls back to the second meta page"
    );
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    let size = prop_oneof![8 => 0..40_usize, 3 => 40..1200_usize, 1 => 3000..20_000_usize];
    (any::<u8>(), size).prop_map(|(byte, size)| vec![byte; size])
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    let short = proptest::collection::vec(any::<u8>(), 1..12);
    let long =
        (proptest::collection::vec(any::<u8>(), 3), 100..5000_usize).prop_map(|(mut key, size)| {
            key.resize(size, 7);
            key
        });
    prop_oneof![12 => short, 1 => long]
}

fn buckets() -> impl Strategy<Value = Buckets> {
    let size = prop_oneof![Just(0..1_usize), Just(0..8), Just(0..400)];
    let pairs = size.prop_flat_map(|size| proptest::collection::btree_map(key(), value(), size));
    proptest::collection::btree_map(proptest::collection::vec(any::<u8>(), 1..10), pairs, 0..14)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_buckets_round_trip(buckets in buckets()) {
        let bytes = assert_round_trip(&buckets);
        prop_assert_eq!(write(&buckets).0, bytes);
    }

    #[test]
    fn random_corruption_is_detected_or_harmless(
        buckets in buckets(),
        hits in proptest::collection::vec((any::<proptest::sample::Index>(), any::<[u8; 8]>(), 1..9_usize), 1..6),
    ) {
        let (mut bytes, _) = write(&buckets);
        for (at, junk, length) in hits {
            let at = at.index(bytes.len());
            let length = length.min(bytes.len() - at);
            bytes[at..at + length].copy_from_slice(&junk[..length]);
        }
        read_and_check(&bytes);
    }

    #[test]
    fn arbitrary_bytes_are_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..9000)) {
        prop_assert!(read(&bytes).is_err());
    }
}

#[test]
fn a_single_key_is_found_in_a_tree_of_any_depth() {
    for count in [0, 1, 2, 40, 3_000_u32] {
        let key = |number: u32| [&number.to_be_bytes()[..], &[7; 200]].concat();
        let pairs = (0..count).map(|number| (key(2 * number + 1), number.to_be_bytes().to_vec()));
        let pairs: Pairs = pairs.collect();
        let (bytes, _) = write(&Buckets::from([(b"key".to_vec(), pairs.clone())]));
        let database = Database::open(bytes.into()).unwrap();
        let bucket = database.bucket(b"key").unwrap().unwrap();
        let mut cursor = bucket.items().unwrap();
        assert_eq!(cursor.seek(&key(1), |_| false), None);
        let jumps = (0..count).map(|number| number * 997 % count);
        for key in (0..=2 * count).chain(jumps).map(key) {
            let found = cursor.seek(&key, |_| true);
            assert_eq!(found.as_deref(), pairs.get(&key).map(Vec::as_slice));
        }
    }
}
