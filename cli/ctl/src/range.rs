//! Builds range requests: key ranges, pagination and batched reads.

use bytes::Bytes;
pub(crate) use quorate_client::prefix_end;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::{request_op::Request, response_op::Response};

/// The `range_end` that makes a range unbounded above.
pub(crate) const NO_END: &[u8] = b"\0";

/// Returns the first key of the range for `prefix`. An empty prefix yields `\0`, because etcd
/// rejects an empty key.
pub(crate) fn range_start(prefix: &[u8]) -> Vec<u8> {
    if prefix.is_empty() {
        vec![0]
    } else {
        prefix.to_vec()
    }
}

/// Returns the `(key, range_end)` that covers all keys with `prefix`. An empty prefix covers every
/// key.
pub(crate) fn prefix_range(prefix: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    (range_start(&prefix), prefix_end(&prefix))
}

/// Returns the `(key, range_end)` selected by `--prefix`, `--from-key` or an explicit range end.
/// With none of these, the range is the single key.
pub(crate) fn key_range(
    key: Vec<u8>,
    range_end: Option<Vec<u8>>,
    is_prefix: bool,
    is_from_key: bool,
) -> (Vec<u8>, Vec<u8>) {
    if is_prefix {
        prefix_range(key)
    } else if is_from_key {
        (range_start(&key), NO_END.to_vec())
    } else {
        (key, range_end.unwrap_or_default())
    }
}

/// Returns a request that reads one key.
pub(crate) fn key_request(key: impl Into<Bytes>) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.into(),
        ..pb::RangeRequest::default()
    }
}

/// Returns a request that reads all keys with `prefix`.
pub(crate) fn prefix_request(prefix: &[u8]) -> pb::RangeRequest {
    pb::RangeRequest {
        range_end: prefix_end(prefix).into(),
        ..key_request(range_start(prefix))
    }
}

/// Updates `request` to read the next page of a range. `page` is the previous response. The updated
/// request starts after the last key in `page`, and reads at the same revision as the previous
/// request.
pub(crate) fn continue_after(page: &pb::RangeResponse, request: &mut pb::RangeRequest) {
    // If the request has no revision, the previous page was read at the latest revision, which its
    // header reports. Read the remaining pages at that revision. If the request has a revision,
    // keep it: the header always reports the store's current revision, which can be newer.
    if request.revision <= 0 {
        request.revision = page.header.map_or(0, |header| header.revision);
    }
    if let Some(last) = page.kvs.last() {
        request.key = [&last.key[..], &[0]].concat().into();
    }
}

/// Returns the cluster's ID and current revision. The user must be allowed to read `key`.
pub(crate) async fn read_header(
    client: &Client,
    key: &[u8],
) -> Result<pb::ResponseHeader, ClientError> {
    let request = pb::RangeRequest {
        count_only: true,
        ..key_request(range_start(key))
    };
    Ok(client.range(request).await?.header.unwrap_or_default())
}

/// Executes `requests` in one read-only transaction, and returns one response for each.
pub(crate) async fn read_batch(
    client: &Client,
    requests: impl Iterator<Item = pb::RangeRequest>,
) -> Result<Vec<pb::RangeResponse>, ClientError> {
    let operation = |range| pb::RequestOp {
        request: Some(Request::RequestRange(range)),
    };
    let txn = pb::TxnRequest {
        success: requests.map(operation).collect(),
        ..pb::TxnRequest::default()
    };
    let responses = client.txn(txn).await?.responses.into_iter();
    let ranges = responses.map(|operation| match operation.response {
        Some(Response::ResponseRange(range)) => range,
        _ => pb::RangeResponse::default(),
    });
    Ok(ranges.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_is_the_first_key_after_the_prefix() {
        assert_eq!(prefix_end(b"ab"), b"ac");
        assert_eq!(prefix_end(b"a\xff\xff"), b"b");
        assert_eq!(prefix_end(b"\xff"), NO_END);
        assert_eq!(prefix_range(vec![]), (vec![0], vec![0]));
    }
}
