//! The dimension of operations per transaction.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_testkit::requests::{operation, txn};

use super::dataset::delete;
use super::{Case, Dataset, Dimension, kv, store};
use crate::benchmarks::scaling::calls::check;
use crate::benchmarks::scaling::fixture::Fixture;
use crate::benchmarks::scaling::watch_stream::{WatchStream, prev_kv_watcher};

/// The depth of nested transactions. Each level is two protobuf messages, and decoders commonly
/// stop at 100.
const DEPTH: usize = 30;

/// The dataset has one key per operation.
pub(super) const OPERATIONS: Dimension = Dimension {
    name: "txn-operations",
    base_size: 1_000,
    fill: |it| store::fill(it, Dataset::small(it.size)),
    cases: &[
        Case::linear("gets", |it| {
            flat(it, |data, index| Request::RequestRange(data.get(index)))
        }),
        Case::linear("compares", compares),
        Case::linear("puts", |it| flat(it, put)),
        Case::linear("puts, watched with prev_kv", watched_puts),
        Case::linear("puts and ranges", |it| flat(it, put_or_range)),
        Case::linear("nested, wide", |it| {
            flat(it, |data, index| nest(put(data, index)))
        }),
        Case::linear("nested, deep", deep),
        // The remaining cases delete the odd keys, and then all keys.
        Case::linear("puts and range deletes", |it| flat(it, put_or_delete)),
        Case::linear("nested puts and range deletes", |it| {
            flat(it, |data, index| nest(put_or_delete(data, index)))
        }),
        Case::linear("overlapping range deletes", |it| {
            it.dataset.write(&mut it.connect()?)?;
            flat(it, |data, index| {
                Request::RequestDeleteRange(delete(data.range(0..index + 1), false))
            })
        }),
    ],
};

fn put(data: &Dataset, index: usize) -> Request {
    Request::RequestPut(data.put(index))
}

/// Alternates between a put and a range that reads the key just written.
fn put_or_range(data: &Dataset, index: usize) -> Request {
    match index % 2 {
        0 => put(data, index),
        _ => Request::RequestRange(data.range(index - 1..index)),
    }
}

/// Alternates between puts and range deletes. The server must check that no two of them overlap.
fn put_or_delete(data: &Dataset, index: usize) -> Request {
    match index % 2 {
        0 => put(data, index),
        _ => Request::RequestDeleteRange(delete(data.range(index..index + 1), false)),
    }
}

/// Wraps `request` in a transaction that runs it in either branch.
fn nest(request: Request) -> Request {
    Request::RequestTxn(pb::TxnRequest {
        failure: vec![operation(request.clone())],
        ..txn([request])
    })
}

fn build(fixture: &Fixture, request: fn(&Dataset, usize) -> Request) -> pb::TxnRequest {
    txn((0..fixture.size).map(|index| request(&fixture.dataset, index)))
}

fn flat(fixture: &Fixture, request: fn(&Dataset, usize) -> Request) -> Result<(), String> {
    measure(fixture, &build(fixture, request), fixture.size)
}

fn compares(fixture: &mut Fixture) -> Result<(), String> {
    let data = fixture.dataset;
    let compare = (0..data.keys).map(|index| kv::exists(data.get(index)));
    let request = pb::TxnRequest {
        compare: compare.collect(),
        ..txn([put(&data, 0)])
    };
    measure(fixture, &request, 1)
}

fn deep(fixture: &mut Fixture) -> Result<(), String> {
    let mut request = txn([]);
    for level in 0..DEPTH {
        let indexes = (level..fixture.size).step_by(DEPTH);
        let puts = indexes.map(|index| put(&fixture.dataset, index));
        request = txn(puts.chain([Request::RequestTxn(request)]));
    }
    measure(fixture, &request, fixture.size)
}

fn watched_puts(fixture: &mut Fixture) -> Result<(), String> {
    let watcher = |_| prev_kv_watcher(fixture.dataset.all());
    let mut stream = WatchStream::with_watchers(fixture, 1, watcher)?;
    let request = build(fixture, put);
    fixture.measure(|connection| {
        connection.unary::<pb::TxnResponse>("KV/Txn", &request)?;
        stream.expect_prev_kvs(fixture.size, fixture.size)
    })
}

/// Measures a transaction, which must execute `operations` reads and writes.
fn measure(fixture: &Fixture, request: &pb::TxnRequest, operations: usize) -> Result<(), String> {
    let response = fixture.measure(|it| it.unary("KV/Txn", request))?;
    check("operations", count_operations(&response), operations)
}

fn count_operations(response: &pb::TxnResponse) -> usize {
    let count = |operation: &pb::ResponseOp| match &operation.response {
        Some(Response::ResponseTxn(nested)) => count_operations(nested),
        Some(Response::ResponseRange(range)) => range.kvs.len(),
        other => other.is_some().into(),
    };
    response.responses.iter().map(count).sum()
}
