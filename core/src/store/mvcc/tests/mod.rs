//! Tests of the MVCC store: unit tests, model-based tests and concurrency tests.

mod cold_values;
mod concurrency;
mod cost;
mod model;
mod properties;
mod unit;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::{Row, Store};
use crate::primitives::types::{LeaseId, Revision};
use crate::testing::requests::range_request as range;

fn put(store: &mut Store, key: &str, value: &str) -> Revision {
    let mut txn = store.begin();
    txn.put(key.as_bytes(), value.as_bytes(), LeaseId(0));
    txn.end()
}

fn delete(store: &mut Store, key: &str) -> Revision {
    let mut txn = store.begin();
    txn.delete_range(key.as_bytes(), b"", |_, _| {});
    txn.end()
}

/// Returns all rows of the store.
fn history(store: &Store) -> Vec<Row> {
    store.view().history((0, 0), usize::MAX).unwrap()
}

/// Reads all keys at the current revision.
fn read_all(store: &Store) -> pb::RangeResponse {
    store.view().range(&range("\0", "\0")).unwrap()
}

fn compact_fully(store: &mut Store, revision: i64) {
    store.compact(Revision(revision)).unwrap();
    while !store.compact_step(1) {}
}

fn keys(response: &pb::RangeResponse) -> Vec<String> {
    let key = |kv: &KeyValue| String::from_utf8_lossy(&kv.key).into_owned();
    response.kvs.iter().map(key).collect()
}
