//! Builds the requests of kube-apiserver 1.37, exactly as its etcd client does for `Get`, `List`,
//! `OptimisticPut`, `OptimisticDelete`, `Watch` and `RequestProgress`.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_testkit::requests::operation;

pub(super) const RANGE: &str = "KV/Range";
pub(super) const RANGE_STREAM: &str = "KV/RangeStream";
pub(super) const TXN: &str = "KV/Txn";
pub(super) const COMPACT: &str = "KV/Compact";
pub(super) const WATCH: &str = "Watch/Watch";
pub(super) const LEASE_GRANT: &str = "Lease/LeaseGrant";

/// gRPC metadata for watches, which makes a member close the stream when it loses its leader.
pub(super) const REQUIRE_LEADER: (&str, &str) = ("hasleader", "true");

/// Gets an object at `revision`, or its latest version if `revision` is 0.
pub(super) fn get(key: &Bytes, revision: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.clone(),
        limit: 1,
        revision,
        ..Default::default()
    }
}

/// Builds a request that lists the objects under `prefix`, starting at key `from`. For the first
/// page, `from` is the prefix itself. For a later page, `from` is the result of calling
/// [`next_key`] on the last key of the previous page. A `RangeStream` call uses the same request
/// without a limit.
pub(super) fn list(prefix: &str, from: Bytes, limit: i64, revision: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        key: from,
        range_end: prefix_end(prefix),
        limit,
        revision,
        ..Default::default()
    }
}

/// Returns the smallest key that is greater than `key`. If one page of a range ends at `key`, the
/// next page starts at the returned key.
pub(super) fn next_key(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// Creates an object if it does not exist. A `lease` of 0 means no lease.
pub(super) fn create(key: &Bytes, value: Vec<u8>, lease: i64) -> pb::TxnRequest {
    let put = Request::RequestPut(pb::PutRequest {
        key: key.clone(),
        value: value.into(),
        lease,
        ..Default::default()
    });
    if_unchanged(key, 0, put, false)
}

/// Updates an object if its mod revision is `revision`, and reads it otherwise.
pub(super) fn update(key: &Bytes, value: Vec<u8>, revision: i64) -> pb::TxnRequest {
    let put = Request::RequestPut(pb::PutRequest {
        key: key.clone(),
        value: value.into(),
        ..Default::default()
    });
    if_unchanged(key, revision, put, true)
}

/// Deletes an object if its mod revision is `revision`, and reads it otherwise.
pub(super) fn delete(key: &Bytes, revision: i64) -> pb::TxnRequest {
    let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: key.clone(),
        ..Default::default()
    });
    if_unchanged(key, revision, delete, true)
}

fn if_unchanged(key: &Bytes, revision: i64, then: Request, get_on_failure: bool) -> pb::TxnRequest {
    let read = Request::RequestRange(pb::RangeRequest {
        key: key.clone(),
        ..Default::default()
    });
    pb::TxnRequest {
        compare: vec![pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        }],
        success: vec![operation(then)],
        failure: get_on_failure
            .then(|| operation(read))
            .into_iter()
            .collect(),
    }
}

/// Watches `prefix` for events after `revision`.
pub(super) fn watch(prefix: &str, revision: i64) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest {
        key: Bytes::copy_from_slice(prefix.as_bytes()),
        range_end: prefix_end(prefix),
        start_revision: revision + 1,
        progress_notify: true,
        prev_kv: true,
        ..Default::default()
    };
    pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

/// Requests a progress notification for the watches of a stream.
pub(super) fn progress() -> pb::WatchRequest {
    pb::WatchRequest {
        request_union: Some(RequestUnion::ProgressRequest(
            pb::WatchProgressRequest::default(),
        )),
    }
}

/// Returns the exclusive end of the range of keys that start with `prefix`. The last byte of
/// `prefix` must be below 255.
fn prefix_end(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("the prefix is not empty") += 1;
    end.into()
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// The expected bytes were recorded from etcd's client library 3.7.4, called as kube-apiserver
    /// 1.37 calls it.
    #[test]
    fn requests_match_kube_apiserver_byte_for_byte() {
        let hex = |bytes: Vec<u8>| {
            let digits = bytes.iter().map(|byte| format!("{byte:02x}"));
            digits.collect::<String>()
        };
        let ranges = |request: pb::RangeRequest| hex(request.encode_to_vec());
        let (key, prefix) = (Bytes::from_static(b"/r/p/a"), "/r/p/");
        assert_eq!(ranges(get(&key, 0)), "0a062f722f702f611801");
        assert_eq!(ranges(get(&key, 7)), "0a062f722f702f6118012007");
        let first = list(prefix, prefix.into(), 500, 0);
        assert_eq!(ranges(first), "0a052f722f702f12052f722f703018f403");
        let next = list(prefix, next_key(&key), 500, 7);
        assert_eq!(ranges(next), "0a072f722f702f610012052f722f703018f4032007");
        let stream = list(prefix, prefix.into(), 0, 0);
        assert_eq!(ranges(stream), "0a052f722f702f12052f722f7030");

        let txn = |request: pb::TxnRequest| hex(request.encode_to_vec());
        assert_eq!(
            txn(create(&key, b"v".to_vec(), 9)),
            "0a0c10021a062f722f702f613000120f120d0a062f722f702f611201761809"
        );
        let or_read = "1a0a0a080a062f722f702f61";
        assert_eq!(
            txn(update(&key, b"v".to_vec(), 7)),
            format!("0a0c10021a062f722f702f613007120d120b0a062f722f702f61120176{or_read}")
        );
        assert_eq!(
            txn(delete(&key, 7)),
            format!("0a0c10021a062f722f702f613007120a1a080a062f722f702f61{or_read}")
        );

        let watches = |request: pb::WatchRequest| hex(request.encode_to_vec());
        assert_eq!(
            watches(watch(prefix, 7)),
            "0a140a052f722f702f12052f722f7030180820013001"
        );
        assert_eq!(watches(progress()), "1a00");
    }
}
