//! Tests how compression affects the store's memory use, and its references to the files that hold
//! its values. Separate model-based tests check that compression never changes the result of a read
//! or write.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::{compact_fully, delete, history, put, range};
use crate::disk::Content;
use crate::mvcc::{BackingFile, COMPRESSION_BACKLOG_BYTES_MAX, Store};
use crate::types::Revision;

const KEYS: usize = 20;
const VERSIONS: usize = 20;
const VALUE_BYTES: usize = 2_000;
const ALL_BYTES: usize = KEYS * VERSIONS * VALUE_BYTES;

/// Returns random hex digits, which compress to half their size at best. Versions of one key differ
/// only in the last few digits.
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

/// Returns a store with [`VERSIONS`] versions of each key. The background compressor has not run on
/// the store.
fn store_with_history() -> Store {
    let mut store = Store::new();
    for version in 0..VERSIONS {
        for key in 0..KEYS {
            put(&mut store, &format!("{key:02}"), &value(key, version));
            let backlog = store.shared.read().arena.backlog_bytes();
            assert!(backlog < COMPRESSION_BACKLOG_BYTES_MAX + 2 * VALUE_BYTES);
        }
    }
    store
}

fn restored(store: &Store, source: &Arc<BackingFile>) -> Store {
    let rows = history(store).into_iter().map(Ok::<_, Infallible>);
    let restored = Store::restore_from(source, rows, None, None);
    restored.unwrap().0
}

fn compress_all(store: &Store) {
    let mut compressor = store.view().compressor();
    while compressor.step() {}
}

fn is_file_backed(store: &Store, key: &[u8]) -> bool {
    let stored = store.shared.read().find(key, i64::MAX).unwrap();
    stored.base.is_some_and(|base| base.is_file_backed())
}

fn assert_version(store: &Store, version: usize) {
    let mut request = range("\0", "\0");
    request.revision = (1 + KEYS * (version + 1)) as i64;
    let found = store.view().range(&request).unwrap().kvs;
    let found: Vec<_> = found.into_iter().map(|kv| kv.value).collect();
    let put: Vec<_> = (0..KEYS).map(|key| value(key, version)).collect();
    assert_eq!(found, put);
}

#[test]
fn writer_delta_encodes_history_when_no_compressor_runs() {
    let store = store_with_history();
    let bytes = store.view().memory_bytes();
    assert!(bytes < ALL_BYTES / 8, "{bytes} of {ALL_BYTES}");
    (0..VERSIONS).for_each(|version| assert_version(&store, version));
}

#[test]
fn compression_frees_memory_and_preserves_rows_and_hash() {
    let store = store_with_history();
    let view = store.view();
    let all = || (history(&store), view.hash_kv(Revision(0)));
    let (before, expected) = (view.memory_bytes(), all());
    let mut compressor = view.compressor();
    while compressor.step() {}
    assert!(view.memory_bytes() < before - VALUE_BYTES / 2);
    assert_eq!(all(), expected);
}

#[test]
fn base_outlives_its_row_until_its_last_delta_is_compacted() {
    let mut store = Store::new();
    put(&mut store, "a", &value(1, 0)[..200]);
    put(&mut store, "a", &value(1, 0)[..199]);
    // Add keys that survive the compaction. They share a memory chunk with the versions of `a`, and
    // so prevent that chunk from being freed.
    for key in 0..5 {
        put(&mut store, &format!("other-{key}"), "value");
    }
    let mut compressor = store.view().compressor().eager();
    while compressor.step() {}
    let base_at = |revision| {
        let stored = store.shared.read().find(b"a", revision).unwrap();
        Arc::downgrade(&stored.base.unwrap())
    };
    let base = base_at(2);
    assert!(base.ptr_eq(&base_at(3)));
    compact_fully(&mut store, 8);
    assert_eq!(base.strong_count(), 1);
    assert_eq!(store.get(b"a").unwrap().value, value(1, 0)[..199]);
    let deleted = delete(&mut store, "a");
    compact_fully(&mut store, deleted.0);
    assert_eq!(base.strong_count(), 0);
}

#[test]
fn restored_large_values_are_file_backed_until_compressed() {
    let store = store_with_history();
    let released = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&released);
    let release = move || _ = counted.fetch_add(1, Ordering::Relaxed);
    let source = BackingFile::new("file", Some(Content::new(Bytes::new(), release)));
    let restored = restored(&store, &source);
    let all = |store: &Store| (history(store), store.view().hash_kv(Revision(0)));
    assert_eq!(Arc::strong_count(&source), 1 + KEYS * VERSIONS);
    assert_eq!(all(&restored), all(&store));
    compress_all(&restored);
    assert_eq!(Arc::strong_count(&source), 1, "no value refers to the file");
    assert!(released.load(Ordering::Relaxed) >= ALL_BYTES / (8 << 10));
    let bytes = restored.view().memory_bytes();
    assert!(bytes < ALL_BYTES / 8, "{bytes} of {ALL_BYTES}");
    assert_eq!(all(&restored), all(&store));
}

#[test]
fn get_disables_read_ahead_but_scans_do_not() {
    let fetched = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&fetched);
    let fetch = move |part: &[u8]| _ = counted.fetch_add(part.len(), Ordering::Relaxed);
    let content = Content::from(Bytes::new()).with_prefetch(fetch);
    let store = restored(
        &store_with_history(),
        &BackingFile::new("file", Some(content)),
    );
    assert_eq!(history(&store).len(), KEYS * VERSIONS);
    let mut all = store.view().list(&range("\0", "\0")).unwrap();
    all.write(&mut Vec::new(), usize::MAX);
    assert_eq!(fetched.load(Ordering::Relaxed), 0);
    let found = store.view().range(&range("00", "")).unwrap();
    assert_eq!(fetched.load(Ordering::Relaxed), found.kvs[0].value.len());
}

#[test]
fn backing_file_is_released_for_few_incompressible_or_moved_values() {
    let mut store = Store::new();
    for key in 0..30 {
        put(&mut store, &format!("{key:02}"), &value(key, 0)[..20]);
        (0..3).for_each(|version| _ = put(&mut store, "other", &value(0, version)[..20]));
    }
    for is_compacted in [false, true] {
        let source = BackingFile::new("file", None);
        let mut restored = restored(&store, &source);
        if is_compacted {
            compact_fully(&mut restored, store.revision().0);
        }
        assert!(is_file_backed(&restored, b"00"));
        compress_all(&restored);
        assert_eq!(Arc::strong_count(&source), 1);
        let all = range("\0", "\0");
        assert_eq!(restored.view().range(&all), store.view().range(&all));
    }
}

#[test]
fn file_backed_values_cause_no_backpressure_and_are_not_delta_bases() {
    let source = BackingFile::new("file", None);
    let mut store = restored(&store_with_history(), &source);
    for key in 0..KEYS {
        put(&mut store, &format!("{key:02}"), &value(key, VERSIONS));
    }
    let backlog = store.shared.read().arena.backlog_bytes();
    assert!(backlog < COMPRESSION_BACKLOG_BYTES_MAX + 2 * VALUE_BYTES);
    assert_eq!(Arc::strong_count(&source), 1 + KEYS * VERSIONS);
    compress_all(&store);
    assert_eq!(Arc::strong_count(&source), 1);
    (0..=VERSIONS).for_each(|version| assert_version(&store, version));
}

#[test]
fn in_memory_backlog_is_compressed_before_file_backed_values() {
    let source = BackingFile::new("file", None);
    let mut store = restored(&store_with_history(), &source);
    put(&mut store, "a", &value(1, 0));
    put(&mut store, "b", &value(2, 0));
    let mut compressor = store.view().compressor();
    compressor.step();
    assert_eq!(Arc::strong_count(&source), 1 + KEYS * VERSIONS);
    compressor.step();
    assert_eq!(Arc::strong_count(&source), KEYS * VERSIONS);
}
