//! Applies key-value requests: puts, deletes, transactions, compactions and lease revocations.
//!
//! Each operation is a deterministic function of the store, the leases and the request. All
//! validation runs before the first write, so no rollback is needed.
//!
//! Every member applies each request, but only the member that received it from the client needs a
//! response. The other members pass [`ResponseMode::Unwanted`], which skips the reads that build
//! the response. Validation is never skipped.

pub use crate::compat::apply_kv::*;

#[cfg(test)]
mod tests;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::mvccpb::KeyValue;

use crate::error::RequestError;
use crate::lease::Lessor;
use crate::museum::failpoint;
use crate::mvcc::{Store, WriteTxn, header};
use crate::types::{LeaseId, Revision};

/// Whether a client of this member is waiting for the response to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseMode {
    /// A client is waiting, so the response must be complete.
    Wanted,
    /// The response will be discarded, so it may omit range results and the deleted key-values.
    Unwanted,
}

/// Applies a put.
pub fn put(
    store: &mut Store,
    lessor: &mut Lessor,
    request: &pb::PutRequest,
) -> Result<pb::PutResponse, RequestError> {
    let previous = check_put(store, lessor, request)?;
    let mut txn = store.begin();
    let response = put_in_txn(&mut txn, lessor, request, previous);
    txn.end();
    Ok(response)
}

/// Applies a `DeleteRange` request.
pub fn delete_range(
    store: &mut Store,
    lessor: &mut Lessor,
    request: &pb::DeleteRangeRequest,
    response_mode: ResponseMode,
) -> Result<pb::DeleteRangeResponse, RequestError> {
    let mut txn = store.begin();
    let response = delete_range_in_txn(&mut txn, lessor, request, response_mode)?;
    txn.end();
    Ok(response)
}

/// Applies a transaction.
///
/// All compares, including nested ones, are evaluated against the state before the transaction. The
/// operations of the chosen branch are validated against that same state. Once they pass
/// validation, executing them cannot fail.
pub fn txn(
    store: &mut Store,
    lessor: &mut Lessor,
    request: &pb::TxnRequest,
    response_mode: ResponseMode,
) -> Result<pb::TxnResponse, RequestError> {
    let branch = choose_branch(store, request);
    failpoint!(let branch = hook storage::skip_ranges(branch, response_mode));
    check_branch(store, lessor, &branch)?;
    let mut txn = store.begin();
    let mut response = execute(&mut txn, lessor, &branch, response_mode)?;
    let revision = txn.end();
    response.header = Some(header(revision.0));
    Ok(response)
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

/// Deletes the keys of a revoked lease, in byte order and in one revision. Returns the store's
/// revision, which is unchanged if none of the keys exists.
pub fn delete_leased_keys(
    store: &mut Store,
    lessor: &mut Lessor,
    mut keys: Vec<Bytes>,
) -> Revision {
    keys.sort_unstable();
    failpoint!(LeasedKeysUnordered if lessor.is_leader() && keys.len() > 1 => keys.reverse());
    let mut txn = store.begin();
    for key in &keys {
        txn.delete_range(key, &[], |key, lease| detach(lessor, lease, key));
    }
    txn.end()
}

/// Validates a put. Returns the key's current `KeyValue` if the request needs it for `prev_kv`,
/// `ignore_value` or `ignore_lease`.
fn check_put(
    store: &Store,
    lessor: &Lessor,
    request: &pb::PutRequest,
) -> Result<Option<KeyValue>, RequestError> {
    if request.lease != 0 && !lessor.contains(LeaseId(request.lease)) {
        return Err(RequestError::LeaseNotFound);
    }
    let needs_previous = request.ignore_value || request.ignore_lease;
    let previous = if needs_previous || request.prev_kv {
        store.get(&request.key)
    } else {
        None
    };
    if needs_previous && previous.is_none() {
        return Err(RequestError::KeyNotFound);
    }
    Ok(previous)
}

fn put_in_txn(
    txn: &mut WriteTxn<'_>,
    lessor: &mut Lessor,
    request: &pb::PutRequest,
    previous: Option<KeyValue>,
) -> pb::PutResponse {
    // `ignore_value` and `ignore_lease` require the key to exist, but `previous` can still be
    // `None`: an earlier operation in the transaction may have deleted the key after the request
    // was validated. etcd crashes in that case. Quorate uses an empty value or no lease.
    let kept = previous.clone().unwrap_or_default();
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
    pb::PutResponse {
        header: Some(header(txn.revision().0)),
        prev_kv: previous.filter(|_| request.prev_kv),
    }
}

fn delete_range_in_txn(
    txn: &mut WriteTxn<'_>,
    lessor: &mut Lessor,
    request: &pb::DeleteRangeRequest,
    response_mode: ResponseMode,
) -> Result<pb::DeleteRangeResponse, RequestError> {
    let mut prev_kvs = Vec::new();
    if request.prev_kv && response_mode == ResponseMode::Wanted {
        let range = pb::RangeRequest {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            ..pb::RangeRequest::default()
        };
        prev_kvs = txn.range(&range)?.kvs;
    }
    let deleted = txn.delete_range(&request.key, &request.range_end, |key, lease| {
        detach(lessor, lease, key)
    });
    Ok(pb::DeleteRangeResponse {
        header: Some(header(txn.revision().0)),
        deleted,
        prev_kvs,
    })
}

/// The branch of a transaction (`success` or `failure`) that its compares selected.
#[derive(Debug)]
pub(crate) struct Branch<'a> {
    succeeded: bool,
    pub(crate) operations: Vec<Operation<'a>>,
}

#[derive(Debug)]
pub(crate) enum Operation<'a> {
    Range(&'a pb::RangeRequest),
    Put(&'a pb::PutRequest),
    DeleteRange(&'a pb::DeleteRangeRequest),
    Txn(Branch<'a>),
}

fn choose_branch<'a>(store: &Store, request: &'a pb::TxnRequest) -> Branch<'a> {
    let succeeded = store.all_hold(&request.compare);
    let list = if succeeded {
        &request.success
    } else {
        &request.failure
    };
    // This filter drops nothing, because validation rejects an operation without a request.
    let requests = list
        .iter()
        .filter_map(|operation| operation.request.as_ref());
    let operations = requests.map(|request| match request {
        Request::RequestRange(range) => Operation::Range(range),
        Request::RequestPut(put) => Operation::Put(put),
        Request::RequestDeleteRange(delete) => Operation::DeleteRange(delete),
        Request::RequestTxn(txn) => Operation::Txn(choose_branch(store, txn)),
    });
    Branch {
        succeeded,
        operations: operations.collect(),
    }
}

fn check_branch(store: &Store, lessor: &Lessor, branch: &Branch<'_>) -> Result<(), RequestError> {
    for operation in &branch.operations {
        match operation {
            Operation::Range(range) => store.check_txn_range(range)?,
            Operation::Put(put) => drop(check_put(store, lessor, put)?),
            Operation::DeleteRange(_) => {}
            Operation::Txn(branch) => check_branch(store, lessor, branch)?,
        }
    }
    Ok(())
}

fn execute(
    txn: &mut WriteTxn<'_>,
    lessor: &mut Lessor,
    branch: &Branch<'_>,
    response_mode: ResponseMode,
) -> Result<pb::TxnResponse, RequestError> {
    let mut responses = Vec::with_capacity(branch.operations.len());
    for operation in &branch.operations {
        let response =
            match operation {
                Operation::Range(_) if response_mode == ResponseMode::Unwanted => {
                    let header = Some(header(txn.revision().0));
                    Response::ResponseRange(pb::RangeResponse {
                        header,
                        ..pb::RangeResponse::default()
                    })
                }
                Operation::Range(range) => Response::ResponseRange(txn.range(range)?),
                Operation::Put(put) => {
                    let needs_previous = put.ignore_value || put.ignore_lease || put.prev_kv;
                    let previous = if needs_previous {
                        txn.get(&put.key)
                    } else {
                        None
                    };
                    Response::ResponsePut(put_in_txn(txn, lessor, put, previous))
                }
                Operation::DeleteRange(delete) => Response::ResponseDeleteRange(
                    delete_range_in_txn(txn, lessor, delete, response_mode)?,
                ),
                Operation::Txn(branch) => {
                    Response::ResponseTxn(execute(txn, lessor, branch, response_mode)?)
                }
            };
        responses.push(pb::ResponseOp {
            response: Some(response),
        });
    }
    // Nested responses keep revision 0. The function `txn` sets the revision of the outermost
    // response afterward.
    Ok(pb::TxnResponse {
        header: Some(header(0)),
        succeeded: branch.succeeded,
        responses,
    })
}

fn detach(lessor: &mut Lessor, lease: LeaseId, key: &[u8]) {
    if lease.0 != 0 {
        lessor.detach(lease, key);
    }
}
