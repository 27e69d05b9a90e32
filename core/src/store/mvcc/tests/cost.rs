//! Tests that count the steps of lookups and compactions, and check that neither compactions nor
//! readers can starve the other.

use std::convert::Infallible;
use std::task::Poll;

use quorate_proto::etcdserverpb as pb;

use super::{compact_fully, delete, history, put, range};
use crate::primitives::types::Revision;
use crate::store::mvcc::arena::SAMPLE_INTERVAL;
use crate::store::mvcc::{Budget, PausedDelete, Row, Store};

/// Returns the most rows that a lookup of `key` visits, over all readable revisions.
fn lookup_steps_max(store: &Store, key: &str) -> usize {
    let state = store.shared.read();
    let position = state.index.find(&state.arena, key.as_bytes()).unwrap();
    let steps_at = |revision| {
        let mut steps = 0;
        let row = state.row_at(state.index.row(position), revision, &mut steps);
        assert_eq!(state.arena.main(row), revision);
        steps
    };
    let revisions = state.compacted.max(2)..=state.revision;
    revisions.map(steps_at).max().unwrap()
}

fn restored(rows: Vec<Row>, compacted: Option<Revision>) -> Store {
    let rows = rows.into_iter().map(Ok::<_, Infallible>);
    Store::restore(rows, compacted, compacted).unwrap().0
}

#[test]
fn any_version_is_found_in_logarithmic_steps() {
    let mut store = Store::new();
    // Deleting the key resets its `version` field, but not the length of its history.
    for _ in 0..2048 {
        put(&mut store, "hot", "");
        delete(&mut store, "hot");
    }
    let bound = 2 * SAMPLE_INTERVAL as usize + 12;
    assert!(lookup_steps_max(&store, "hot") <= bound);
    assert!(lookup_steps_max(&restored(history(&store), None), "hot") <= bound);
    compact_fully(&mut store, 1000);
    assert!(lookup_steps_max(&store, "hot") <= bound);
    let revision = store.revision().0;
    compact_fully(&mut store, revision);
    assert_eq!(store.shared.read().samples.memory_bytes(), 0);
}

fn store_with_keys(keys: usize) -> Store {
    let mut store = Store::new();
    for key in 0..keys {
        put(&mut store, &format!("key-{key:05}"), "");
    }
    store
}

/// Finishes all requested compactions. Returns the number of rows visited, rounded up to whole
/// steps of 100.
fn finish_compactions(store: &mut Store) -> usize {
    100 * (1..).find(|_| store.compact_step(100)).unwrap()
}

fn update_and_request_compaction(store: &mut Store, key: &str) {
    let revision = put(store, key, "new");
    store.compact(revision).unwrap();
}

#[test]
fn compaction_does_not_visit_unchanged_rows() {
    const KEYS: usize = 8000;
    let mut store = store_with_keys(KEYS);
    let mut visited = 0;
    // The first compaction marks the new rows, and the second caches their checksums.
    for key in ["key-00010", "key-04000", "key-07000"] {
        update_and_request_compaction(&mut store, key);
        visited = finish_compactions(&mut store);
    }
    // One step remains per segment, which has 8 rows here and 512 in production.
    assert!(visited <= KEYS / 8 + 100, "{visited}");
    assert_eq!(history(&store).len(), KEYS);
}

#[test]
fn waiting_compactions_are_merged() {
    let cost_of = |requests| {
        let mut store = store_with_keys(1000);
        for _ in 0..requests {
            update_and_request_compaction(&mut store, "hot");
        }
        let visited = finish_compactions(&mut store);
        assert_eq!(history(&store).len(), 1001);
        visited
    };
    assert!(cost_of(100) < 2 * cost_of(2));
}

#[test]
fn overlapping_full_scans_do_not_starve_compaction() {
    let mut store = store_with_keys(10);
    let mut _scan = store.view().pin();
    for round in 0..20 {
        update_and_request_compaction(&mut store, "hot");
        // The next scan begins before the previous one ends.
        _scan = store.view().pin();
        store.compact_step(usize::MAX);
        assert_eq!(history(&store).len(), 11, "round {round}");
    }
}

#[test]
fn leftover_rows_in_a_db_file_are_not_hashed() {
    let mut store = Store::new();
    for value in ["old", "new"] {
        put(&mut store, "key", value);
    }
    let mut with_leftover = restored(history(&store), Some(Revision(3)));
    compact_fully(&mut store, 3);
    let clean = restored(history(&store), Some(Revision(3)));
    let hash = |store: &Store| store.view().hash_kv(Revision(0));
    assert_eq!(hash(&with_leftover), hash(&clean));
    update_and_request_compaction(&mut with_leftover, "other");
    finish_compactions(&mut with_leftover);
    assert_eq!(history(&with_leftover).len(), 2);
}

#[test]
fn scan_at_an_old_revision_counts_old_versions_as_work() {
    let mut store = store_with_keys(100);
    let old = store.revision().0;
    for _ in 0..20 {
        for key in 0..100 {
            put(&mut store, &format!("key-{key:05}"), "new");
        }
    }
    let request = pb::RangeRequest {
        revision: old,
        ..range("key-", "key.")
    };
    let (mut txn, mut paused) = (store.begin(), None);
    let is_ready = |_: &usize| {
        let budget = &mut Budget::new(50);
        txn.poll_range(&request, &mut paused, budget).is_ready()
    };
    let steps = (1..).find(is_ready).unwrap();
    assert!((10..40).contains(&steps), "{steps}");
}

#[test]
fn count_at_an_old_revision_does_not_visit_old_versions() {
    let mut store = store_with_keys(100);
    let old = store.revision().0;
    for key in (0..20).flat_map(|_| 0..100) {
        put(&mut store, &format!("key-{key:05}"), "new");
    }
    delete(&mut store, "key-00001");
    delete(&mut store, "key-00002");
    put(&mut store, "key-00002", "created again");
    put(&mut store, "key-new", "");
    let request = pb::RangeRequest {
        revision: old,
        count_only: true,
        ..range("key-", "key.")
    };
    let budget = &mut Budget::new(200);
    let response = store.begin().poll_range(&request, &mut None, budget);
    assert_eq!(response.map(|it| it.unwrap().count), Poll::Ready(100));
}

#[test]
fn range_delete_skips_deleted_keys() {
    let mut store = store_with_keys(1000);
    let (mut txn, budget) = (store.begin(), &mut Budget::new(10));
    txn.delete_range(b"key-", b"key-00999", |_, _| ());
    let paused = &mut PausedDelete::default();
    let deleted = txn.poll_delete_range(b"key-", b"key.", paused, budget, |_, _| ());
    assert_eq!(deleted, Poll::Ready(1));
}
