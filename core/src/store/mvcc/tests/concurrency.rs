//! Tests of readers that run concurrently with the writer.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use quorate_proto::etcdserverpb as pb;

use super::range;
use crate::primitives::error::RequestError;
use crate::primitives::types::{LeaseId, Revision};
use crate::store::mvcc::{Store, View};

const KEYS: usize = 60;
const TXNS: usize = 400;

/// Writes `number` to all keys in one transaction, so that a reader can detect a non-atomic view.
fn write_all(store: &mut Store, number: usize) {
    let mut txn = store.begin();
    if number.is_multiple_of(7) {
        txn.delete_range(b"\0", b"\0", |_, _| {});
    }
    for key in 0..KEYS {
        // Permute the keys, so that they are not written in sorted order.
        let key = format!("key-{:03}", key * 37 % KEYS);
        txn.put(key.as_bytes(), number.to_string().as_bytes(), LeaseId(0));
    }
    assert_eq!(txn.end().0, number as i64 + 1);
}

fn move_values_until_done(view: View, done: &AtomicBool) {
    while !done.load(Ordering::Acquire) {
        crate::testing::evict_all(&view);
        while view
            .offload_handle()
            .admit(crate::store::mvcc::SizeClass::Tiny, usize::MAX)
        {}
    }
}

fn read(view: &View, done: &AtomicBool) -> usize {
    let mut reads = 0;
    let mut last = 0;
    while !done.load(Ordering::Acquire) || reads == 0 {
        let response = view.range(&range("\0", "\0")).unwrap();
        let revision = response.header.as_ref().unwrap().revision;
        assert!(revision >= last, "the revision decreased");
        last = revision;
        if revision > 1 {
            assert_eq!(
                (response.kvs.len(), response.count),
                (KEYS, KEYS as i64),
                "at {revision}"
            );
            let expected = (revision - 1).to_string();
            for kv in &response.kvs {
                assert_eq!(
                    (kv.mod_revision, &kv.value[..]),
                    (revision, expected.as_bytes())
                );
            }
            let count = view.range(&pb::RangeRequest {
                count_only: true,
                revision,
                ..range("\0", "\0")
            });
            assert!(
                matches!(&count, Ok(count) if count.count == KEYS as i64)
                    || count == Err(RequestError::Compacted)
            );
        }
        let history = view.history((revision, 0), 2 * KEYS).unwrap();
        let puts = history
            .iter()
            .filter(|row| row.main == revision && !row.tombstone)
            .count();
        let compacted = view.compact_revision().0 > revision;
        assert!(
            puts == KEYS || revision == 1 || compacted,
            "{puts} puts at {revision}"
        );
        reads += 1;
    }
    reads
}

#[test]
fn ranges_see_whole_transactions_during_writes_and_compaction() {
    let mut store = Store::new();
    let done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..3)
            .map(|_| {
                let view = store.view();
                scope.spawn(move || read(&view, done))
            })
            .collect();
        for view in [store.view(), store.view()] {
            scope.spawn(|| move_values_until_done(view, done));
        }
        for number in 1..=TXNS {
            write_all(&mut store, number);
            if number.is_multiple_of(20) {
                store.compact(Revision(number as i64 - 5)).unwrap();
            }
            store.compact_step(200);
        }
        done.store(true, Ordering::Release);
        for reader in readers {
            assert!(reader.join().unwrap() > 0);
        }
    });
    store.check();
    assert_eq!(store.revision(), Revision(TXNS as i64 + 1));
}

#[test]
fn hash_during_snapshot_installs_matches_one_snapshot() {
    let written = |txns| {
        let mut store = Store::new();
        (1..=txns).for_each(|number| write_all(&mut store, number));
        store
    };
    let hash = |view: &View| view.hash_kv(Revision(0)).unwrap().hash;
    let known = [1, 2].map(|txns| hash(&written(txns).view()));
    assert_ne!(known[0], known[1]);
    let mut store = written(1);
    let done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let view = store.view();
        let other = store.view();
        scope.spawn(|| move_values_until_done(other, done));
        let reader = scope.spawn(move || {
            while !done.load(Ordering::Acquire) {
                assert!(known.contains(&hash(&view)));
            }
            hash(&view)
        });
        for txns in [2, 1].repeat(50) {
            store.replace(written(txns));
        }
        done.store(true, Ordering::Release);
        let last = reader.join().unwrap();
        assert_eq!(last, known[0]);
    });
}

#[test]
fn new_readers_do_not_starve_the_writer() {
    const WRITES: usize = 100;
    let store = Store::new();
    let (reads, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Imitate a long scan, which reacquires the read lock immediately after releasing it.
            while !is_done.load(Ordering::Relaxed) {
                let state = store.shared.read();
                reads.fetch_add(1, Ordering::Relaxed);
                std::hint::black_box((0..20_000).fold(0u64, |sum, next| sum ^ next));
                drop(state);
            }
        });
        let overtaken = (0..WRITES).map(|_| {
            let before = reads.load(Ordering::Relaxed);
            let state = store.shared.write();
            let meanwhile = reads.load(Ordering::Relaxed) - before;
            drop(state);
            std::thread::yield_now();
            meanwhile
        });
        // A write counts as overtaken if more than two reads acquired the lock while the write was
        // waiting for it. Tolerate some overtaken writes, because either thread can be preempted at
        // any point.
        let overtaken_writes = overtaken.filter(|reads| *reads > 2).count();
        is_done.store(true, Ordering::Relaxed);
        assert!(
            overtaken_writes < WRITES / 4,
            "{overtaken_writes} of {WRITES} writes were overtaken"
        );
    });
}
