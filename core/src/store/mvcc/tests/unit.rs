//! Unit tests of the MVCC store, one rule per test.

use std::convert::Infallible;

use quorate_proto::etcdserverpb as pb;

use super::{compact_fully, delete, history, keys, put, range, read_all};
use crate::primitives::error::RequestError;
use crate::primitives::types::{LeaseId, Revision};
use crate::store::mvcc::{RestoreError, Row, Store};
use crate::testing::requests::{op, txn_request};

fn rows(store: &Store) -> Vec<(i64, i64, bool)> {
    let position = |row: &Row| (row.main, row.sub, row.tombstone);
    history(store).iter().map(position).collect()
}

fn restored(rows: Vec<Row>, scheduled: Option<i64>, finished: Option<i64>) -> Store {
    let rows = rows.into_iter().map(Ok::<_, Infallible>);
    Store::restore(rows, scheduled.map(Revision), finished.map(Revision))
        .unwrap()
        .0
}

#[test]
fn hash_kv_matches_etcd_test_vectors() {
    let mut store = Store::new();
    let hash = |store: &Store| store.view().hash_kv(Revision(0)).unwrap().hash;
    assert_eq!(hash(&store), 1_084_519_789);
    put(&mut store, "foo", "bar");
    assert_eq!(hash(&store), 3_305_255_506);
    delete(&mut store, "foo");
    assert_eq!(hash(&store), 2_489_925_301);
    let first = store.view().hash_kv(Revision(2)).unwrap();
    assert_eq!(
        (first.hash, first.compact_revision, first.hash_revision),
        (3_305_255_506, Revision(-1), Revision(2))
    );
}

/// The expected hashes come from etcd 3.7.1 after the same puts, deletes and compactions.
#[test]
fn hash_kv_matches_etcd_before_and_after_compactions() {
    let mut store = Store::new();
    put(&mut store, "a", "1");
    put(&mut store, "b", "1");
    put(&mut store, "a", "2");
    delete(&mut store, "b");
    put(&mut store, "c", "1");
    delete(&mut store, "a");
    let view = store.view();
    // The closure returns two values: the hash at `revision`, and the compact revision that was
    // used to compute the hash.
    let hash = |revision| {
        let result = view.hash_kv(Revision(revision)).unwrap();
        (result.hash, result.compact_revision.0)
    };
    assert_eq!(hash(0), (2_325_219_536, -1));
    assert_eq!(hash(4), (3_086_679_940, -1));
    assert_eq!(hash(5), (1_416_966_122, -1));
    compact_fully(&mut store, 5);
    assert_eq!(hash(0), (2_610_168_427, 5));
    assert_eq!(hash(5), (1_416_966_122, -1));
    assert_eq!(hash(6), (709_067_906, 5));
    compact_fully(&mut store, 7);
    assert_eq!(hash(0), (4_012_545_367, 7));
    assert_eq!(hash(5), (1_416_966_122, -1));
    assert_eq!(hash(7), (2_610_168_427, 5));
    assert_eq!(view.hash_kv(Revision(6)), Err(RequestError::Compacted));
    delete(&mut store, "c");
    assert_eq!([hash(0), hash(8)], [(2_025_187_693, 7); 2]);
    compact_fully(&mut store, 8);
    assert_eq!([hash(0), hash(8)], [(1_084_519_789, 8), (1_841_068_352, 7)]);

    let kept = view.compaction_hashes().into_iter();
    let kept: Vec<_> = kept.map(|hash| hash.hash_revision.0).collect();
    assert_eq!(kept, [5, 7], "a compaction that left no key is omitted");
    assert!(!view.is_hash_comparable_at(Revision(8)), "no key exists");
    assert!(!view.is_hash_comparable_at(Revision(7)), "compacted");
    put(&mut store, "d", "x");
    assert_eq!(hash(0), (2_303_155_821, 8));
    assert!(store.view().is_hash_comparable_at(Revision(9)));
}

#[test]
fn a_compaction_that_keeps_only_a_recreated_key_has_no_comparable_hash() {
    let mut store = Store::new();
    put(&mut store, "k", "1");
    compact_fully(&mut store, 2);
    let mut txn = store.begin();
    txn.delete_range(b"k", &[0], |_, _| {});
    txn.put(b"k", b"2", LeaseId(0));
    assert_eq!(txn.end(), Revision(3));
    let view = store.view();
    let before = view.hash_kv(Revision(3)).unwrap();
    compact_fully(&mut store, 3);

    // A follower that has not compacted yet reports the first hash.
    let after = view.hash_kv(Revision(3)).unwrap();
    assert_eq!(before.compact_revision, after.compact_revision);
    assert_ne!(before.hash, after.hash);
    assert!(!view.compaction_hashes().contains(&after));
}

#[test]
fn first_write_makes_revision_2_and_versions_start_over_after_a_delete() {
    let mut store = Store::new();
    assert_eq!(store.revision(), Revision(1));
    assert_eq!(put(&mut store, "k", "1"), Revision(2));
    assert_eq!(
        put(&mut store, "k", "1"),
        Revision(3),
        "writing the same value creates a revision"
    );
    let kv = store.view().get(b"k").unwrap().unwrap();
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (2, 3, 2));
    assert_eq!(delete(&mut store, "k"), Revision(4));
    assert_eq!(
        delete(&mut store, "k"),
        Revision(4),
        "deleting a missing key creates no revision"
    );
    assert_eq!(store.view().get(b"k").unwrap(), None);
    put(&mut store, "k", "2");
    let kv = store.view().get(b"k").unwrap().unwrap();
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (5, 5, 1));
}

#[test]
fn prefix_sizes_include_history_until_it_is_compacted() {
    use crate::store::mvcc::prefixes::{PrefixSet, PrefixSizes};

    let prefixes = || PrefixSizes::new(PrefixSet::new(["a", "a/b", "c"].map(Into::into)));
    let (mut store, mut sizes) = (Store::new(), prefixes());
    let mut thousands = |store: &Store| {
        let incremental = sizes.update(&store.view());
        assert_eq!(incremental, prefixes().update(&store.view()));
        incremental.iter().map(|it| it / 1000).collect::<Vec<_>>()
    };
    for key in ["a/b/1", "a/b/1", "a", "b"] {
        put(&mut store, key, &"v".repeat(1000));
        thousands(&store);
    }
    assert_eq!(thousands(&store), [3, 2, 0]);
    delete(&mut store, "a");
    let last = put(&mut store, "c", &"v".repeat(1000));
    assert_eq!(thousands(&store), [3, 2, 1]);
    compact_fully(&mut store, last.0);
    assert_eq!(thousands(&store), [1, 1, 1]);
}

#[test]
fn sub_revisions_count_changes_in_order() {
    let mut store = Store::new();
    let mut txn = store.begin();
    txn.put(b"b", b"", LeaseId(0));
    txn.put(b"a", b"", LeaseId(0));
    assert_eq!(txn.delete_range(b"a", b"c", |_, _| {}), 2);
    txn.put(b"a", b"", LeaseId(0));
    assert_eq!(txn.end(), Revision(2));
    assert_eq!(
        rows(&store),
        [
            (2, 0, false),
            (2, 1, false),
            (2, 2, true),
            (2, 3, true),
            (2, 4, false)
        ]
    );
    assert_eq!(keys(&read_all(&store)), ["a"]);
}

#[test]
fn compaction_keeps_only_tombstones_at_the_compact_revision() {
    let mut store = Store::new();
    for key in ["a", "b"] {
        put(&mut store, key, "");
        delete(&mut store, key);
    }
    compact_fully(&mut store, 5);
    assert_eq!(rows(&store), [(5, 0, true)]);
    put(&mut store, "c", "");
    compact_fully(&mut store, 6);
    assert_eq!(rows(&store), [(6, 0, false)]);
}

#[test]
fn compaction_to_revision_zero_does_not_freeze_the_current_hash() {
    let mut store = Store::new();
    compact_fully(&mut store, 0);
    put(&mut store, "k", "");
    let hash = |revision| store.view().hash_kv(Revision(revision));
    assert_eq!(hash(0), hash(2));
}

#[test]
fn compaction_errors_match_etcd() {
    let mut store = Store::new();
    put(&mut store, "k", "");
    assert_eq!(store.compact(Revision(3)), Err(RequestError::FutureRev));
    assert_eq!(store.compact(Revision(-1)), Err(RequestError::Compacted));
    assert_eq!(
        store.compact(Revision(0)),
        Ok(()),
        "accepted on a store that was never compacted"
    );
    assert_eq!(store.compact(Revision(0)), Err(RequestError::Compacted));
    assert_eq!(store.compact(Revision(2)), Ok(()));
    assert_eq!(store.compact(Revision(2)), Err(RequestError::Compacted));
    assert_eq!(
        store.view().compact_revision(),
        Revision(2),
        "the compact revision advances immediately"
    );
}

#[test]
fn reads_at_the_compact_revision_work_and_below_it_do_not() {
    let mut store = Store::new();
    put(&mut store, "k", "1");
    put(&mut store, "k", "2");
    store.compact(Revision(3)).unwrap();
    let at = |revision| {
        store.view().range(&pb::RangeRequest {
            revision,
            ..range("k", "")
        })
    };
    assert_eq!(at(2), Err(RequestError::Compacted));
    assert_eq!(&at(3).unwrap().kvs[0].value[..], b"2");
    assert_eq!(at(4), Err(RequestError::FutureRev));
    assert_eq!(&at(-7).unwrap().kvs[0].value[..], b"2");
}

#[test]
fn revision_never_falls_behind_a_compaction_whether_finished_or_not() {
    assert_eq!(restored(vec![], Some(7), Some(5)).revision(), Revision(7));
    assert_eq!(restored(vec![], None, Some(5)).revision(), Revision(5));
    assert_eq!(restored(vec![], None, None).revision(), Revision(1));
}

#[test]
fn unfinished_compaction_resumes_without_a_hash() {
    let mut store = Store::new();
    put(&mut store, "k", "1");
    put(&mut store, "k", "2");
    let rows = history(&store);
    let mut store = restored(rows, Some(3), None);
    assert!(store.is_compacting());
    assert_eq!(store.compact_revision(), Revision(3));
    while !store.compact_step(1) {}
    assert_eq!(self::rows(&store), [(3, 0, false)]);
    assert_eq!(store.finished_compaction(), Some(Revision(3)));
    assert_eq!(store.view().compaction_hashes(), []);
}

#[test]
fn lone_tombstone_is_restored_into_the_index() {
    let mut store = Store::new();
    put(&mut store, "k", "1");
    delete(&mut store, "k");
    compact_fully(&mut store, 3);
    let mut store = restored(history(&store), Some(3), Some(3));
    assert_eq!(rows(&store), [(3, 0, true)]);
    assert_eq!(store.view().get(b"k").unwrap(), None);
    put(&mut store, "other", "");
    compact_fully(&mut store, 4);
    assert_eq!(
        rows(&store),
        [(4, 0, false)],
        "the next compaction removes the tombstone"
    );
}

#[test]
fn revision_bump_row_is_restored_but_invisible() {
    let mut store = Store::new();
    put(&mut store, "k", "1");
    let mut rows = history(&store);
    rows.push(Row {
        main: 1_000,
        sub: 0,
        tombstone: false,
        key_value: bytes::Bytes::new(),
    });
    let mut store = restored(rows, Some(1_000), None);
    assert_eq!(store.revision(), Revision(1_000));
    while !store.compact_step(10) {}
    let all = read_all(&store);
    assert_eq!((keys(&all), all.count), (vec!["k".to_owned()], 1));
    assert_eq!(put(&mut store, "k", "2"), Revision(1_001));
}

#[test]
fn restore_rejects_corrupt_or_unordered_rows() {
    let row = |main, key_value: &'static [u8]| {
        Ok::<_, Infallible>(Row {
            main,
            sub: 0,
            tombstone: false,
            key_value: bytes::Bytes::from_static(key_value),
        })
    };
    let error = |rows: Vec<_>| Store::restore(rows.into_iter(), None, None).unwrap_err();
    let damaged = error(vec![row(2, b"\x0a\x09k")]);
    assert_eq!(damaged, RestoreError::Damaged { main: 2, sub: 0 });
    let twice = error(vec![row(2, b"\x0a\x01k"), row(2, b"\x0a\x01k")]);
    assert_eq!(twice, RestoreError::Disordered { main: 2, sub: 0 });
}

#[test]
fn keys_only_range_keeps_the_lease() {
    let mut store = Store::new();
    let mut txn = store.begin();
    txn.put(b"a", b"2", LeaseId(7));
    txn.put(b"b", b"1", LeaseId(7));
    txn.end();
    let request = pb::RangeRequest {
        keys_only: true,
        ..range("a", "z")
    };
    let plain = store.view().range(&request).unwrap().kvs;
    for kv in plain {
        assert_eq!((kv.lease, kv.value.len(), kv.version), (7, 0, 1));
    }
    let by_value = pb::RangeRequest {
        sort_target: 4,
        ..request
    };
    let sorted = store.view().range(&by_value).unwrap();
    assert_eq!(keys(&sorted), ["b", "a"]);
    for kv in sorted.kvs {
        assert_eq!((kv.lease, kv.value.len()), (7, 0));
    }
}

#[test]
fn limit_applies_after_sorting_when_sort_order_is_none() {
    let mut store = Store::new();
    for (key, value) in [("a", "3"), ("b", "2"), ("c", "1")] {
        put(&mut store, key, value);
    }
    let request = pb::RangeRequest {
        limit: 1,
        sort_target: 4,
        ..range("a", "z")
    };
    let unordered = store.view().range(&request).unwrap();
    assert_eq!(
        (keys(&unordered), unordered.more, unordered.count),
        (vec!["c".to_owned()], true, 3)
    );
    let ascending = pb::RangeRequest {
        sort_order: 1,
        ..request
    };
    assert_eq!(keys(&store.view().range(&ascending).unwrap()), ["c"]);
}

#[test]
fn existing_views_see_a_replaced_store() {
    let mut store = Store::new();
    put(&mut store, "old", "");
    let view = store.view();
    let pin = view.pin();
    let mut other = Store::new();
    put(&mut other, "new", "1");
    put(&mut other, "new", "2");
    store.replace(other);
    assert_eq!(view.revision(), Revision(3));
    assert_eq!(keys(&view.range(&range("\0", "\0")).unwrap()), ["new"]);
    assert_eq!(
        pin.history((0, 0), 10),
        None,
        "replacing the store invalidates the pin"
    );
    drop(pin);
    compact_fully(&mut store, 3);
    assert_eq!(rows(&store), [(3, 0, false)]);
}

#[test]
fn compaction_frees_memory_and_moves_survivors() {
    let mut store = Store::new();
    for round in 0..50 {
        for key in 0..40 {
            put(&mut store, &format!("key-{key}"), &format!("{round:0100}"));
        }
    }
    let before = store.view().memory_bytes();
    let size = store.size_bytes();
    compact_fully(&mut store, 2001);
    store.check();
    let after = store.view().memory_bytes();
    assert!(after * 8 < before, "{after} of {before}");
    assert!(store.size_bytes() < size);
    let all = read_all(&store);
    assert_eq!(all.kvs.len(), 40);
    for kv in all.kvs {
        assert!(kv.version == 50 && kv.value.ends_with(b"49"), "{kv:?}");
    }
}

#[test]
fn read_only_txn_reads_one_revision_and_rejects_negative_revisions() {
    let mut store = Store::new();
    put(&mut store, "k", "v");
    let txn = |revision| txn_request(vec![op::get_at("k", revision)], vec![]);
    let response = store.view().read_txn(&txn(0)).unwrap();
    assert!(response.succeeded && response.responses.len() == 1);
    assert_eq!(response.header.unwrap().revision, 2);
    assert_eq!(store.view().read_txn(&txn(3)), Err(RequestError::FutureRev));
    assert_eq!(
        store.view().read_txn(&txn(-2)),
        Err(RequestError::Compacted)
    );
}

#[test]
fn compaction_reports_being_blocked_by_a_pin() {
    let mut store = Store::new();
    for value in ["1", "2", "3"] {
        put(&mut store, "a", value);
    }
    let pin = store.view().pin();
    put(&mut store, "a", "4");
    store.compact(Revision(5)).unwrap();
    assert!(!store.is_compaction_blocked());
    assert!(!store.compact_step(10));
    assert!(store.is_compaction_blocked());
    drop(pin);
    while !store.compact_step(10) {}
    assert!(!store.is_compaction_blocked());
}

#[test]
fn a_restored_store_finds_keys_of_every_length() {
    let mut store = Store::new();
    let prefixes = [
        "k",
        "key",
        "key-of-eight",
        "key-of-eight-and-of-sixteen-bytes-",
    ];
    for prefix in prefixes {
        put(&mut store, prefix, "1");
        for number in 0..30 {
            put(&mut store, &format!("{prefix}{number:02}"), "1");
        }
    }
    delete(&mut store, "key07");
    let restored = restored(history(&store), None, None);
    restored.check();
    assert_eq!(read_all(&restored).kvs.len(), 4 * 31 - 1);
    assert_eq!(read_all(&restored), read_all(&store));
}
