//! Builders for the key-value requests in unit tests.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

/// Builds the `InternalRaftRequest` that sets only `field`.
macro_rules! raft_request {
    ($field:ident: $message:expr) => {
        quorate_proto::etcdserverpb::InternalRaftRequest {
            $field: Some($message),
            ..Default::default()
        }
    };
}
pub(crate) use raft_request;

pub(crate) fn put_request(key: &str, value: &str, lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease,
        ..Default::default()
    }
}

pub(crate) fn range_request(key: &str, range_end: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        ..Default::default()
    }
}

pub(crate) fn delete_request(key: &str, range_end: &str, prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        prev_kv,
    }
}

/// Returns a transaction without compares.
pub(crate) fn txn_request(
    success: Vec<pb::RequestOp>,
    failure: Vec<pb::RequestOp>,
) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: Vec::new(),
        success,
        failure,
    }
}

/// Returns a transaction with one compare and no operations.
pub(crate) fn compare_request(compare: pb::Compare) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![compare],
        ..Default::default()
    }
}

/// Builders for the operations of a transaction.
pub(crate) mod op {
    use super::*;

    pub(crate) fn of(request: Request) -> pb::RequestOp {
        pb::RequestOp {
            request: Some(request),
        }
    }

    pub(crate) fn put(key: &str, value: &str) -> pb::RequestOp {
        of(Request::RequestPut(put_request(key, value, 0)))
    }

    /// Returns a put with `ignore_value`.
    pub(crate) fn touch(key: &str) -> pb::RequestOp {
        let mut put = put_request(key, "", 0);
        put.ignore_value = true;
        of(Request::RequestPut(put))
    }

    pub(crate) fn get(key: &str) -> pb::RequestOp {
        get_at(key, 0)
    }

    pub(crate) fn get_at(key: &str, revision: i64) -> pb::RequestOp {
        of(Request::RequestRange(pb::RangeRequest {
            revision,
            ..range_request(key, "")
        }))
    }

    pub(crate) fn delete(key: &str, range_end: &str) -> pb::RequestOp {
        of(Request::RequestDeleteRange(delete_request(
            key, range_end, false,
        )))
    }

    pub(crate) fn nested(
        success: Vec<pb::RequestOp>,
        failure: Vec<pb::RequestOp>,
    ) -> pb::RequestOp {
        of(Request::RequestTxn(txn_request(success, failure)))
    }
}

/// Whether the key `other` is in the range that a request's `key` and `range_end` select, by etcd's
/// rules. Reference models in tests use this.
pub(crate) fn is_in_range(other: &[u8], key: &[u8], range_end: &[u8]) -> bool {
    match range_end {
        [] => other == key,
        [0] => other >= key,
        end => key <= other && other < end,
    }
}
