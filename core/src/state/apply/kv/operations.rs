//! The single writes that requests are made of, and the progress of a request that has paused.

use std::task::{Poll, ready};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use crate::bugs::failpoint;
use crate::primitives::error::RequestError;
use crate::primitives::repair::FileDamage;
use crate::primitives::types::{LeaseId, Revision};
use crate::store::lease::Lessor;
use crate::store::mvcc::{
    Budget, PausedCompare, PausedDelete, PausedRange, PausedTxn, Store, WriteTxn, header,
};

/// Whether a client of this member is waiting for the response to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseMode {
    /// A client is waiting, so the response must be complete.
    Wanted,
    /// The response will be discarded, so it may omit range results and previous values.
    Unwanted,
}

/// The results of a request's earlier steps. A new request starts with the default value.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    txn: PausedTxn,
    /// The results of the compares evaluated so far, in the order of evaluation.
    pub(super) compared: Vec<bool>,
    /// The responses so far of each unfinished transaction, innermost first. Empty until the
    /// transaction has been validated.
    pub(super) responses: Vec<Vec<pb::ResponseOp>>,
    pub(super) compare: Option<PausedCompare>,
    pub(super) range: Option<PausedRange>,
    /// The result of reading the keys that the current delete removes, once that read is complete.
    prev_kvs: Option<Vec<KeyValue>>,
    delete: PausedDelete,
    /// The damaged value for which the last step paused, if any.
    pub(crate) stalled_on: Option<Box<FileDamage>>,
}

impl Progress {
    /// Pauses the request if `read` has failed on a damaged value, and so lets a later step repeat
    /// the read. Failing instead would fork the data, because the other members apply the request.
    pub(super) fn stall_on_damage<T>(
        &mut self,
        read: Result<T, RequestError>,
    ) -> Poll<Result<T, RequestError>> {
        match read {
            Err(RequestError::DamagedValue { damage, .. }) => {
                self.stalled_on = Some(damage);
                Poll::Pending
            }
            read => Poll::Ready(read),
        }
    }
}

/// One step of applying a request. It ends when the request is complete or `budget` is spent.
pub(crate) struct Step<'a> {
    pub(crate) lessor: &'a mut Lessor,
    /// May change between two steps only to `Unwanted`.
    pub(crate) mode: ResponseMode,
    pub(crate) progress: &'a mut Progress,
    pub(crate) budget: &'a mut Budget,
}

impl Step<'_> {
    /// Runs `body` in the request's write transaction, which is committed when `body` is ready.
    /// Returns the result of `body` and the store's new revision.
    pub(super) fn write<T>(
        &mut self,
        store: &mut Store,
        body: impl FnOnce(&mut Self, &mut WriteTxn<'_>) -> Poll<Result<T, RequestError>>,
    ) -> Poll<Result<(T, Revision), RequestError>> {
        let mut txn = store.resume(std::mem::take(&mut self.progress.txn));
        let Poll::Ready(result) = body(self, &mut txn)? else {
            self.progress.txn = txn.pause();
            return Poll::Pending;
        };
        Poll::Ready(Ok((result, txn.end())))
    }

    pub(super) fn delete_range(
        &mut self,
        txn: &mut WriteTxn<'_>,
        request: &pb::DeleteRangeRequest,
    ) -> Poll<Result<pb::DeleteRangeResponse, RequestError>> {
        let (progress, budget) = (&mut *self.progress, &mut *self.budget);
        if request.prev_kv && self.mode == ResponseMode::Wanted && progress.prev_kvs.is_none() {
            let range = pb::RangeRequest {
                key: request.key.clone(),
                range_end: request.range_end.clone(),
                ..pb::RangeRequest::default()
            };
            let read = ready!(txn.poll_range(&range, &mut progress.range, budget));
            let response = ready!(progress.stall_on_damage(read))?;
            progress.prev_kvs = Some(response.kvs);
        }
        let (key, end, paused) = (&request.key, &request.range_end, &mut progress.delete);
        let on_delete = |key: &[u8], lease| detach(self.lessor, lease, key);
        let deleted = ready!(txn.poll_delete_range(key, end, paused, budget, on_delete));
        Poll::Ready(Ok(pb::DeleteRangeResponse {
            header: Some(header(txn.revision().0)),
            deleted,
            prev_kvs: progress.prev_kvs.take().unwrap_or_default(),
        }))
    }

    /// Deletes the keys of a lease in byte order, and then the lease itself.
    pub(super) fn revoke(
        &mut self,
        txn: &mut WriteTxn<'_>,
        id: LeaseId,
    ) -> Poll<Result<(), RequestError>> {
        while !self.budget.is_spent() {
            let keys = self.lessor.detach_first(id, self.budget.batch_rows());
            if keys.is_empty() {
                self.lessor.revoke(id)?;
                return Poll::Ready(Ok(()));
            }
            self.budget.spend(keys.len());
            delete_keys(txn, self.lessor, keys, id);
        }
        Poll::Pending
    }
}

/// Deletes `keys`, which must be sorted. `detached` is a lease from which they are already
/// detached.
fn delete_keys(txn: &mut WriteTxn<'_>, lessor: &mut Lessor, keys: Vec<Bytes>, detached: LeaseId) {
    failpoint!(LeasedKeysUnordered if lessor.is_leader() && keys.len() > 1 => let keys = keys.into_iter().rev().collect());
    for key in keys {
        txn.delete_range(&key, &[], |key, lease| {
            if lease != detached {
                detach(lessor, lease, key);
            }
        });
    }
}

pub(super) fn check_put(
    store: &Store,
    lessor: &Lessor,
    request: &pb::PutRequest,
) -> Result<(), RequestError> {
    if request.lease != 0 && !lessor.contains(LeaseId(request.lease)) {
        return Err(RequestError::LeaseNotFound);
    }
    if (request.ignore_value || request.ignore_lease) && !store.contains(&request.key) {
        return Err(RequestError::KeyNotFound);
    }
    Ok(())
}

/// Executes a put. Only reading the previous value is charged to the budget, because the size of
/// the request already limits the rest of the work.
pub(super) fn put_in_txn(
    txn: &mut WriteTxn<'_>,
    step: &mut Step<'_>,
    request: &pb::PutRequest,
) -> Poll<Result<pb::PutResponse, RequestError>> {
    let (lessor, budget) = (&mut *step.lessor, &mut *step.budget);
    let mut previous = None;
    if request.ignore_value || request.ignore_lease || request.prev_kv {
        let is_returned = request.prev_kv && step.mode == ResponseMode::Wanted;
        let needs_value = request.ignore_value || is_returned;
        let read = ready!(txn.poll_get(&request.key, needs_value, budget));
        previous = ready!(step.progress.stall_on_damage(read))?;
    }
    // `ignore_value` and `ignore_lease` require the key to exist, but `previous` can still be
    // `None`: an earlier operation in the transaction may have deleted the key after the request
    // was validated. etcd crashes in that case. Quorate uses an empty value or no lease.
    let kept = previous.clone().unwrap_or_default();
    budget.spend_bytes(kept.value.len());
    let value = if request.ignore_value {
        &kept.value
    } else {
        &request.value
    };
    let lease = LeaseId(if request.ignore_lease {
        kept.lease
    } else {
        request.lease
    });
    let old_lease = txn.put_shared(&request.key, value, lease);
    if old_lease != lease {
        detach(lessor, old_lease, &request.key);
    }
    // Attach the key even if its lease ID is unchanged. A key that was loaded from a checkpoint is
    // unattached if its lease did not exist at that time, but the lease might have been granted
    // since.
    //
    // If the lease still does not exist, which is possible with `ignore_lease`, `attach` does
    // nothing.
    if lease.0 != 0 {
        lessor.attach(lease, &request.key);
    }
    Poll::Ready(Ok(pb::PutResponse {
        header: Some(header(txn.revision().0)),
        prev_kv: previous.filter(|_| request.prev_kv),
    }))
}

fn detach(lessor: &mut Lessor, lease: LeaseId, key: &[u8]) {
    if lease.0 != 0 {
        lessor.detach(lease, key);
    }
}
