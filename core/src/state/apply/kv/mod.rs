//! Applies key-value requests: puts, deletes, transactions, compactions and lease revocations.
//!
//! Each operation is a deterministic function of the store, the leases and the request. All
//! validation runs before the first write, so no rollback is needed.
//!
//! Every member applies each request, but only the member that received it from the client needs a
//! response. The other members pass [`ResponseMode::Unwanted`], which skips the reads that build
//! the response. Validation is never skipped.
//!
//! The `poll_` functions apply a request in steps of limited work, so that Raft can keep running in
//! between. The result does not depend on where the steps end.

mod operations;
#[cfg(test)]
mod step_tests;
#[cfg(test)]
pub(super) mod tests;
mod txn;

use std::task::Poll;

use quorate_proto::etcdserverpb as pb;

use crate::primitives::error::RequestError;
use crate::primitives::types::{LeaseId, Revision};
use crate::store::mvcc::{Store, header};
pub use operations::ResponseMode;
pub(crate) use operations::{Progress, Step};
pub(crate) use txn::poll_txn;
#[cfg(feature = "museum")]
pub(crate) use txn::{Branch, Operation};

/// Applies a put, unless it has to wait for a cold or damaged value.
pub(crate) fn poll_put(
    store: &mut Store,
    step: &mut Step<'_>,
    request: &pb::PutRequest,
) -> Poll<Result<pb::PutResponse, RequestError>> {
    operations::check_put(store, step.lessor, request)?;
    operations::put_in_txn(&mut store.begin(), step, request)
}

/// Applies one step of a `DeleteRange` request.
pub(crate) fn poll_delete_range(
    store: &mut Store,
    step: &mut Step<'_>,
    request: &pb::DeleteRangeRequest,
) -> Poll<Result<pb::DeleteRangeResponse, RequestError>> {
    let polled = step.write(store, |step, txn| step.delete_range(txn, request));
    polled.map_ok(|(response, _)| response)
}

/// Applies a compaction. From now on, reads below the compaction revision fail. The compacted key
/// versions are removed later, incrementally.
pub fn compact(
    store: &mut Store,
    request: &pb::CompactionRequest,
) -> Result<pb::CompactionResponse, RequestError> {
    store.compact(Revision(request.revision))?;
    Ok(pb::CompactionResponse {
        header: Some(header(store.revision().0)),
    })
}

/// Applies one step of a lease revocation, which deletes the lease's keys in byte order and in one
/// revision. The lease exists until the last step.
pub(crate) fn poll_revoke(
    store: &mut Store,
    step: &mut Step<'_>,
    id: LeaseId,
) -> Poll<Result<pb::LeaseRevokeResponse, RequestError>> {
    let polled = step.write(store, |step, txn| step.revoke(txn, id));
    polled.map_ok(|((), revision)| pb::LeaseRevokeResponse {
        header: Some(header(revision.0)),
    })
}
