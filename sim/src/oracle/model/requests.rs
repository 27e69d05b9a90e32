//! Request builders for tests of the model and the checkers.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::InternalRaftRequest as Request;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Operation;

/// Returns a request with only the fields that `fill` sets.
pub(crate) fn request(fill: impl FnOnce(&mut Request)) -> Request {
    let mut request = Request::default();
    fill(&mut request);
    request
}

pub(crate) fn put(key: &'static str, value: &'static str) -> Request {
    put_with_lease(key, value, 0)
}

pub(crate) fn put_with_lease(key: &'static str, value: &'static str, lease: i64) -> Request {
    let put = pb::PutRequest {
        key: key.into(),
        value: value.into(),
        lease,
        ..Default::default()
    };
    request(|it| it.put = Some(put))
}

pub(crate) fn range(key: &'static str, range_end: &'static str) -> Request {
    let range = pb::RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..Default::default()
    };
    request(|it| it.range = Some(range))
}

pub(crate) fn delete(key: &'static str, range_end: &'static str) -> Request {
    let delete = pb::DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv: false,
    };
    request(|it| it.delete_range = Some(delete))
}

pub(crate) fn compact(revision: i64) -> Request {
    let physical = false;
    request(|it| it.compaction = Some(pb::CompactionRequest { revision, physical }))
}

pub(crate) fn grant(id: i64, ttl: i64) -> Request {
    request(|it| it.lease_grant = Some(pb::LeaseGrantRequest { id, ttl }))
}

pub(crate) fn revoke(id: i64) -> Request {
    request(|it| it.lease_revoke = Some(pb::LeaseRevokeRequest { id }))
}

/// Returns a comparison of the version of `key` with `version`.
pub(crate) fn version_is(key: &'static str, result: CompareResult, version: i64) -> pb::Compare {
    pb::Compare {
        result: result as i32,
        target: CompareTarget::Version as i32,
        key: key.into(),
        target_union: Some(TargetUnion::Version(version)),
        ..Default::default()
    }
}

/// Returns a transaction. Its branches may hold puts, ranges, deletes and transactions.
pub(crate) fn txn(compare: &[pb::Compare], success: &[Request], failure: &[Request]) -> Request {
    let operation = |it: Request| pb::RequestOp {
        request: (it.put.map(Operation::RequestPut))
            .or(it.range.map(Operation::RequestRange))
            .or(it.delete_range.map(Operation::RequestDeleteRange))
            .or(it.txn.map(Operation::RequestTxn)),
    };
    let txn = pb::TxnRequest {
        compare: compare.to_vec(),
        success: success.iter().cloned().map(operation).collect(),
        failure: failure.iter().cloned().map(operation).collect(),
    };
    request(|it| it.txn = Some(txn))
}
