//! Deletes all keys under a prefix in one transaction, if they are still the keys that the user saw.

use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::{request_op::Request, response_op::Response};
use serde::{Deserialize, Serialize};

use super::octets::Octets;
use super::response::ApiError;
use crate::range::prefix_request;

/// Number of keys that the confirmation lists.
const LISTED_KEYS: i64 = 10;

/// A request to count the keys that a delete would remove.
#[derive(Debug, Deserialize)]
pub(crate) struct PreviewRequest {
    prefix: Octets,
}

/// The keys under a prefix at one revision. The browser shows this, and returns it to confirm.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Preview {
    prefix: Octets,
    revision: i64,
    count: i64,
    /// The first few keys.
    keys: Vec<Octets>,
}

/// The revision of a delete, and the number of keys that it removed.
#[derive(Debug, Serialize)]
pub(crate) struct Deleted {
    revision: i64,
    count: i64,
}

/// Counts the keys under the prefix. Writes nothing.
pub(crate) async fn preview(client: &Client, request: PreviewRequest) -> Result<Preview, ApiError> {
    let range = pb::RangeRequest {
        limit: LISTED_KEYS,
        keys_only: true,
        ..range_of(&request.prefix)?
    };
    let found = client.range(range).await?;
    Ok(Preview {
        prefix: request.prefix,
        revision: found.header.map_or(0, |header| header.revision),
        count: found.count,
        keys: found.kvs.iter().map(|kv| kv.key[..].into()).collect(),
    })
}

/// Deletes the keys of `shown`, or fails with a conflict if a key was added, changed or deleted.
///
/// The transaction detects added and changed keys. etcd's API cannot compare a count, so a read
/// just before it detects deleted keys. A key that is deleted between the two only lowers the
/// returned count.
pub(crate) async fn delete(client: &Client, shown: Preview) -> Result<Deleted, ApiError> {
    let conflict = || {
        ApiError::conflict(
            "another client added, changed or deleted keys under this prefix after they were \
             counted, so nothing was deleted",
        )
    };
    let range = range_of(&shown.prefix)?;
    let count = pb::RangeRequest {
        count_only: true,
        ..range.clone()
    };
    if client.range(count).await?.count != shown.count {
        return Err(conflict());
    }
    let is_unchanged = pb::Compare {
        result: CompareResult::Less.into(),
        target: CompareTarget::Mod.into(),
        key: range.key.clone(),
        range_end: range.range_end.clone(),
        target_union: Some(TargetUnion::ModRevision(shown.revision.saturating_add(1))),
    };
    let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: range.key,
        range_end: range.range_end,
        prev_kv: false,
    });
    let txn = pb::TxnRequest {
        compare: vec![is_unchanged],
        success: vec![pb::RequestOp {
            request: Some(delete),
        }],
        failure: Vec::new(),
    };
    let response = client.txn(txn).await?;
    match response
        .responses
        .first()
        .and_then(|it| it.response.as_ref())
    {
        Some(Response::ResponseDeleteRange(result)) if result.deleted > 0 => Ok(Deleted {
            revision: response.header.map_or(0, |header| header.revision),
            count: result.deleted,
        }),
        _ => Err(conflict()),
    }
}

fn range_of(prefix: &Octets) -> Result<pb::RangeRequest, ApiError> {
    if prefix.0.is_empty() {
        return Err(ApiError::bad_request("the prefix must not be empty"));
    }
    Ok(prefix_request(&prefix.0))
}
