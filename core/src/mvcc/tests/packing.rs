//! What packing does to memory. That it changes no answer is shown against the model.

use std::convert::Infallible;

use super::{compact_fully, delete, put, range};
use crate::mvcc::{Packer, Row, Store, UNPACKED_BYTES_MAX};
use crate::types::Revision;

const KEYS: usize = 20;
const VERSIONS: usize = 20;
const VALUE_BYTES: usize = 2_000;
const ALL_BYTES: usize = KEYS * VERSIONS * VALUE_BYTES;

/// Random hexadecimal digits, which compress to half at best; versions differ in the last few.
fn value(key: usize, version: usize) -> String {
    let mut random = key as u64;
    let digits = (1..VALUE_BYTES / 8).map(|_| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        format!("{:08x}", random >> 32)
    });
    digits.chain([format!("{version:08}")]).collect()
}

/// A store that no packer has worked on.
fn updated() -> Store {
    let mut store = Store::new();
    for version in 0..VERSIONS {
        for key in 0..KEYS {
            put(&mut store, &format!("{key:02}"), &value(key, version));
            let unpacked = store.shared.read().arena.unpacked_bytes();
            assert!(unpacked < UNPACKED_BYTES_MAX + 2 * VALUE_BYTES);
        }
    }
    store
}

fn rows(store: &Store) -> Vec<Row> {
    store.view().history((0, 0), usize::MAX)
}

fn restored(store: &Store, help: impl FnOnce(Packer)) -> Store {
    let rows = rows(store).into_iter().map(Ok::<_, Infallible>);
    let restored = Store::restore_with_help(rows, None, None, help);
    restored.expect("the rows of a store").0
}

fn assert_version(store: &Store, version: usize) {
    let mut request = range(b"\0", b"\0");
    request.revision = (1 + KEYS * (version + 1)) as i64;
    let found = store.view().range(&request).expect("readable").kvs;
    let found: Vec<_> = found.into_iter().map(|kv| kv.value).collect();
    let put: Vec<_> = (0..KEYS).map(|key| value(key, version)).collect();
    assert_eq!(found, put);
}

#[test]
fn a_writer_that_outruns_all_packers_keeps_history_as_differences() {
    let store = updated();
    let bytes = store.view().memory_bytes();
    assert!(bytes < ALL_BYTES / 8, "{bytes} of {ALL_BYTES}");
    (0..VERSIONS).for_each(|version| assert_version(&store, version));
}

#[test]
fn a_packer_frees_memory_and_changes_neither_rows_nor_hash() {
    let store = updated();
    let view = store.view();
    let all = || (rows(&store), view.hash_kv(Revision(0)));
    let (before, answers) = (view.memory_bytes(), all());
    let mut packer = view.packer();
    while packer.step() {}
    assert!(view.memory_bytes() < before - VALUE_BYTES / 2);
    assert_eq!(all(), answers);
}

#[test]
fn a_base_outlives_its_own_row_and_goes_with_the_last_one_that_needs_it() {
    let mut store = Store::new();
    put(&mut store, "a", &value(1, 0)[..200]);
    put(&mut store, "a", &value(1, 0)[..199]);
    // Keeps the chunk alive.
    for key in 0..5 {
        put(&mut store, &format!("other-{key}"), "value");
    }
    let mut packer = store.view().packer().eager();
    while packer.step() {}
    let base_at = |revision| {
        let stored = store.shared.read().find(b"a", revision).expect("there");
        std::sync::Arc::downgrade(&stored.base.expect("packed"))
    };
    let base = base_at(2);
    assert!(base.ptr_eq(&base_at(3)));
    compact_fully(&mut store, 8);
    assert_eq!(base.strong_count(), 1);
    assert_eq!(store.get(b"a").expect("there").value, value(1, 0)[..199]);
    let deleted = delete(&mut store, "a");
    compact_fully(&mut store, deleted.0);
    assert_eq!(base.strong_count(), 0);
}

#[test]
fn a_large_store_begins_with_its_history_as_differences() {
    let store = updated();
    let restored = restored(&store, drop);
    let bytes = restored.view().memory_bytes();
    assert!(bytes < ALL_BYTES / 8, "{bytes} of {ALL_BYTES}");
    assert_eq!(rows(&restored), rows(&store));
}

#[test]
fn other_threads_help_to_restore_a_large_store_only() {
    restored(&Store::new(), |_| panic!("there is nothing to pack"));
    let store = updated();
    let mut helpers = 0;
    let restored = std::thread::scope(|scope| {
        restored(&store, |packer| {
            for mut packer in [packer.another(), packer] {
                helpers += 1;
                scope.spawn(move || (0..100_000).filter(|_| packer.step()).count());
            }
        })
    });
    assert_eq!(helpers, 2);
    restored.check();
    (0..VERSIONS).for_each(|version| assert_version(&restored, version));
}

#[test]
fn keys_with_one_checksum_are_not_versions_of_each_other() {
    // A message that ends with its own checksum always has the same one.
    let keys = [b"a", b"b"].map(|it| [&it[..], &crc32c::crc32c(it).to_le_bytes()].concat());
    assert_eq!(crc32c::crc32c(&keys[0]), crc32c::crc32c(&keys[1]));
    let mut store = Store::new();
    for key in &keys {
        let lease = crate::types::LeaseId(0);
        store.begin().put(key, value(1, 0).as_bytes(), lease);
    }
    let restored = restored(&store, drop);
    assert!(restored.shared.read().find(&keys[1], 2).is_none());
}
