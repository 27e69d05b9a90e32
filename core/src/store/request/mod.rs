//! Validates key-value requests without reading the store, and computes their cost against the
//! storage quota.
//!
//! The checks match those of etcd's API layer, including their order, errors and quirks. Later
//! stages assume that a request has passed these checks. Checks that depend on the store's state
//! run when the request is applied.

pub mod footprint;
mod overlap;
#[cfg(test)]
mod tests;
pub mod value_reads;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;

use crate::primitives::error::RequestError;
use crate::store::mvcc::{has_filters, is_default_order};

/// The overhead that etcd adds to the key and value size when it checks a put against the quota.
const PUT_OVERHEAD_BYTES: u64 = 256;
/// The cost of a lease grant against the storage quota, in bytes.
pub const LEASE_GRANT_BYTES: u64 = 64;

/// Validates a `Range` request.
pub fn check_range(request: &pb::RangeRequest) -> Result<(), RequestError> {
    if request.key.is_empty() {
        return Err(RequestError::EmptyKey);
    }
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(RequestError::InvalidSortOption);
    }
    Ok(())
}

/// Validates a `RangeStream` request, which supports neither custom sorting nor revision filters.
pub fn check_range_stream(request: &pb::RangeRequest) -> Result<(), RequestError> {
    check_range(request)?;
    // As in etcd, sort order `NONE` is accepted with any sort target.
    if request.sort_order() != SortOrder::None && !is_default_order(request) {
        return Err(RequestError::Unimplemented(
            "RangeStream does not support custom sort orders".into(),
        ));
    }
    if has_filters(request) {
        return Err(RequestError::Unimplemented(
            "RangeStream does not support revision filters".into(),
        ));
    }
    Ok(())
}

/// Validates a `Put` request.
pub fn check_put(request: &pb::PutRequest) -> Result<(), RequestError> {
    if request.key.is_empty() {
        return Err(RequestError::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(RequestError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(RequestError::LeaseProvided);
    }
    Ok(())
}

/// Validates a `DeleteRange` request.
pub fn check_delete_range(request: &pb::DeleteRangeRequest) -> Result<(), RequestError> {
    if request.key.is_empty() {
        Err(RequestError::EmptyKey)
    } else {
        Ok(())
    }
}

/// Validates a `Txn` request: first each operation, then that neither branch writes a key twice.
pub fn check_txn(request: &pb::TxnRequest, operations_max: usize) -> Result<(), RequestError> {
    check_operations(request, operations_max)?;
    overlap::check(&request.success)?;
    overlap::check(&request.failure)?;
    Ok(())
}

fn check_operations(request: &pb::TxnRequest, operations_max: usize) -> Result<(), RequestError> {
    let longest = request
        .compare
        .len()
        .max(request.success.len())
        .max(request.failure.len());
    // Nested transactions get only the part of the operation limit that this level leaves unused.
    let remaining = operations_max
        .checked_sub(longest)
        .ok_or(RequestError::TooManyOps)?;
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(RequestError::EmptyKey);
    }
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestRange(range)) => check_range(range)?,
            Some(Request::RequestPut(put)) => check_put(put)?,
            Some(Request::RequestDeleteRange(delete)) => check_delete_range(delete)?,
            Some(Request::RequestTxn(txn)) => check_operations(txn, remaining)?,
            None => return Err(RequestError::KeyNotFound),
        }
    }
    Ok(())
}

/// Returns whether both branches of a transaction contain only ranges, so that it can bypass the
/// Raft log. A nested transaction always counts as a write.
pub fn is_read_only(request: &pb::TxnRequest) -> bool {
    let is_range =
        |operation: &pb::RequestOp| matches!(operation.request, Some(Request::RequestRange(_)));
    request.success.iter().chain(&request.failure).all(is_range)
}

/// Returns whether a read-only transaction can be served from local state, without ReadIndex. This
/// is the case if it has at least one range request, and all of its range requests have the
/// `serializable` flag.
///
/// Comparisons have no such flag, so a transaction with only comparisons is linearizable.
pub fn is_serializable(request: &pb::TxnRequest) -> bool {
    let is_serializable = |operation: &pb::RequestOp| matches!(&operation.request, Some(Request::RequestRange(range)) if range.serializable);
    let mut operations = request.success.iter().chain(&request.failure).peekable();
    operations.peek().is_some() && operations.all(is_serializable)
}

/// Returns the cost of a put against the storage quota.
pub fn put_cost_bytes(request: &pb::PutRequest) -> u64 {
    PUT_OVERHEAD_BYTES + (request.key.len() + request.value.len()) as u64
}

/// Returns the number of bytes that a transaction counts against the storage quota. This is the
/// cost of its more expensive branch. The cost of a branch includes its nested transactions.
pub fn txn_cost_bytes(request: &pb::TxnRequest) -> u64 {
    let branch_cost =
        |operations: &[pb::RequestOp]| operations.iter().map(operation_cost_bytes).sum::<u64>();
    branch_cost(&request.success).max(branch_cost(&request.failure))
}

fn operation_cost_bytes(operation: &pb::RequestOp) -> u64 {
    match &operation.request {
        Some(Request::RequestPut(put)) => put_cost_bytes(put),
        Some(Request::RequestTxn(txn)) => txn_cost_bytes(txn),
        _ => 0,
    }
}

/// Returns whether the database stays under the quota if a request adds `cost_bytes` to its current
/// size, `size_bytes`. A request with zero cost always fits, and a negative quota means no limit.
pub fn fits_quota(size_bytes: u64, cost_bytes: u64, quota_bytes: i64) -> bool {
    match u64::try_from(quota_bytes) {
        Ok(quota_bytes) => cost_bytes == 0 || size_bytes.saturating_add(cost_bytes) < quota_bytes,
        Err(_) => true,
    }
}
