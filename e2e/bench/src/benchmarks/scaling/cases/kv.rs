//! Cases for the KV service, which several dimensions share. They work on the fixture's dataset.

use std::ops::Range;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_testkit::requests;

use super::dataset::{at, delete};
use crate::benchmarks::scaling::calls::{FEW, MANY, check, count, read_stream, repeat, sequential};
use crate::benchmarks::scaling::fixture::Fixture;
use crate::benchmarks::scaling::watch_stream::{WatchStream, prev_kv_watcher, watcher};
use crate::http2::{Connection, decode};

/// The number of repetitions of a request that visits every key but returns few.
const SCANS: usize = 3;
/// The revision in a request that reads the current state.
pub(super) const LATEST: i64 = 0;

pub(super) fn get(fixture: &Fixture, revision: i64) -> Result<(), String> {
    let data = fixture.dataset;
    let get = |number| at(revision, data.get(data.scatter(number)));
    for response in fixture.measure(|it| it.call_each("KV/Range", MANY, 1, get))? {
        check("keys", decode::<pb::RangeResponse>(response)?.kvs.len(), 1)?;
    }
    Ok(())
}

pub(super) fn put(fixture: &mut Fixture) -> Result<(), String> {
    let data = fixture.dataset;
    let put = |number| pb::PutRequest {
        prev_kv: true,
        ..data.put(data.scatter(number))
    };
    for response in fixture.measure(|it| it.call_each("KV/Put", MANY, 1, put))? {
        let previous = decode::<pb::PutResponse>(response)?.prev_kv;
        check("has prev_kv", previous.is_some(), true)?;
    }
    Ok(())
}

/// Rewrites keys with `ignore_value`, so that the server must copy or share the stored value.
pub(super) fn put_ignoring_value(fixture: &mut Fixture) -> Result<(), String> {
    let data = fixture.dataset;
    let put = |number| pb::PutRequest {
        ignore_value: true,
        ..requests::put(&data.key(data.scatter(number)), "")
    };
    fixture.measure(|it| sequential(it, "KV/Put", MANY, put))
}

/// Measures `repetitions` of a range over the whole dataset, which must return `returned` keys.
fn scan(
    fixture: &Fixture,
    repetitions: usize,
    request: &pb::RangeRequest,
    returned: usize,
) -> Result<(), String> {
    let response: pb::RangeResponse =
        fixture.measure(|it| repeat(it, "KV/Range", repetitions, request))?;
    check("count", response.count as usize, fixture.dataset.keys)?;
    check("keys", response.kvs.len(), returned)
}

pub(super) fn list(fixture: &Fixture, revision: i64) -> Result<(), String> {
    let data = fixture.dataset;
    scan(fixture, 1, &at(revision, data.all()), data.keys)
}

pub(super) fn keys_only(fixture: &Fixture, revision: i64) -> Result<(), String> {
    let mut request = at(revision, fixture.dataset.all());
    request.keys_only = true;
    scan(fixture, 1, &request, fixture.dataset.keys)
}

pub(super) fn count_only(fixture: &Fixture, revision: i64) -> Result<(), String> {
    let mut request = at(revision, fixture.dataset.all());
    request.count_only = true;
    scan(fixture, FEW, &request, 0)
}

/// Reads the key that sorts last by `target`. Locks do so with the create revision.
pub(super) fn last_by(fixture: &Fixture, target: SortTarget, revision: i64) -> Result<(), String> {
    let request = pb::RangeRequest {
        limit: 1,
        sort_order: SortOrder::Descend.into(),
        sort_target: target.into(),
        ..at(revision, fixture.dataset.all())
    };
    scan(fixture, 1, &request, 1)
}

/// Scans with a filter that no key passes.
pub(super) fn filter(fixture: &mut Fixture) -> Result<(), String> {
    let mut request = fixture.dataset.all();
    request.min_mod_revision = i64::MAX;
    scan(fixture, 1, &request, 0)
}

pub(super) fn stream(fixture: &Fixture, revision: i64) -> Result<(), String> {
    let (request, mut keys) = (at(revision, fixture.dataset.all()), 0);
    let add = |it: pb::RangeStreamResponse| keys += it.range_response.map_or(0, |it| it.kvs.len());
    fixture.measure(|it| read_stream(it, "KV/RangeStream", &request, add))?;
    check("keys", keys, fixture.dataset.keys)
}

/// Lists the dataset at its old revision in pages of `limit` keys, with a put after each page.
pub(super) fn paginate(fixture: &Fixture, limit: usize) -> Result<(), String> {
    let data = fixture.dataset;
    fixture.measure(|connection| {
        for first in (0..data.keys).step_by(limit) {
            let mut request = at(fixture.old_revision, data.range(first..data.keys));
            request.limit = limit as i64;
            let page: pb::RangeResponse = connection.unary("KV/Range", &request)?;
            check("count", page.count as usize, data.keys - first)?;
            check("keys", page.kvs.len(), limit.min(data.keys - first))?;
            connection.unary::<pb::PutResponse>("KV/Put", &data.put(data.keys - 1 - first))?;
        }
        Ok(())
    })
}

/// Runs a transaction that writes a key and then reads one key of a range over the whole dataset.
pub(super) fn range_in_write_txn(fixture: &Fixture, revision: i64) -> Result<(), String> {
    let data = fixture.dataset;
    let mut range = at(revision, data.all());
    range.limit = 1;
    let txn = requests::txn([
        Request::RequestPut(data.put(0)),
        Request::RequestRange(range),
    ]);
    let mut response: pb::TxnResponse = fixture.measure(|it| repeat(it, "KV/Txn", SCANS, &txn))?;
    match response.responses.pop().and_then(|it| it.response) {
        Some(Response::ResponseRange(range)) => check("count", range.count as usize, data.keys),
        _ => Err("the transaction returned no range".into()),
    }
}

/// Runs a transaction that writes a key if all keys of the dataset pass a compare.
pub(super) fn compare_in_write_txn(fixture: &mut Fixture) -> Result<(), String> {
    let data = fixture.dataset;
    let txn = pb::TxnRequest {
        compare: vec![exists(data.all())],
        ..requests::txn([Request::RequestPut(data.put(0))])
    };
    let response: pb::TxnResponse = fixture.measure(|it| repeat(it, "KV/Txn", SCANS, &txn))?;
    check("succeeded", response.succeeded, true)
}

/// Builds a compare that passes if the range is not empty.
pub(super) fn exists(range: pb::RangeRequest) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Version.into(),
        key: range.key,
        range_end: range.range_end,
        target_union: Some(TargetUnion::Version(0)),
    }
}

// Each of the four delete cases removes its own quarter of the dataset, so none has to refill it.

pub(super) fn delete_range(fixture: &mut Fixture) -> Result<(), String> {
    fixture.measure(|it| delete_quarter(fixture, it, 0, false))
}

pub(super) fn delete_range_with_prev_kv(fixture: &mut Fixture) -> Result<(), String> {
    fixture.measure(|it| delete_quarter(fixture, it, 1, true))
}

pub(super) fn delete_watched_range(fixture: &mut Fixture) -> Result<(), String> {
    let mut stream = WatchStream::with_watchers(fixture, 1, |_| watcher(fixture.dataset.all()))?;
    fixture.measure(|connection| {
        delete_quarter(fixture, connection, 2, false)?;
        stream.expect_events(quarter(fixture, 2).len())
    })
}

pub(super) fn delete_range_watched_with_prev_kv(fixture: &mut Fixture) -> Result<(), String> {
    let watcher = |_| prev_kv_watcher(fixture.dataset.all());
    let mut stream = WatchStream::with_watchers(fixture, 1, watcher)?;
    let keys = quarter(fixture, 3).len();
    fixture.measure(|connection| {
        delete_quarter(fixture, connection, 3, false)?;
        stream.expect_prev_kvs(keys, keys)
    })
}

fn quarter(fixture: &Fixture, number: usize) -> Range<usize> {
    let keys = fixture.dataset.keys;
    keys * number / 4..keys * (number + 1) / 4
}

fn delete_quarter(
    fixture: &Fixture,
    connection: &mut Connection,
    number: usize,
    prev_kv: bool,
) -> Result<(), String> {
    let indexes = quarter(fixture, number);
    let keys = indexes.len();
    let request = delete(fixture.dataset.range(indexes), prev_kv);
    let response: pb::DeleteRangeResponse = connection.unary("KV/DeleteRange", &request)?;
    check("deleted keys", response.deleted as usize, keys)?;
    let returned = if prev_kv { keys } else { 0 };
    check("previous values", response.prev_kvs.len(), returned)
}

/// Deletes the rest of the dataset, without measuring.
pub(super) fn delete_all(fixture: &Fixture) -> Result<(), String> {
    let (request, mut connection) = (delete(fixture.dataset.all(), false), fixture.connect()?);
    connection.unary::<pb::DeleteRangeResponse>("KV/DeleteRange", &request)?;
    check("keys", count(&mut connection, fixture.dataset.all())?, 0)
}

/// Reads and deletes a range that contains only tombstones.
pub(super) fn scan_tombstones(fixture: &mut Fixture) -> Result<(), String> {
    delete_all(fixture)?;
    let range = fixture.dataset.all();
    let delete = delete(range.clone(), false);
    fixture.measure(|it| {
        let read: pb::RangeResponse = repeat(it, "KV/Range", SCANS, &range)?;
        let deleted: pb::DeleteRangeResponse = repeat(it, "KV/DeleteRange", SCANS, &delete)?;
        check(
            "keys read and deleted",
            (read.count, deleted.deleted),
            (0, 0),
        )
    })
}
