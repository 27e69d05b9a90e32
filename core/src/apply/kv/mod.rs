//! Applying what changes keys: puts, deletions, transactions, compactions, and the end of a lease.
//!
//! Each is a pure function of store, leases and request, the same on every member. Whatever can be refused is refused
//! before the first write. Only the member whose client waits needs the answer; [`Answer::Unwanted`] lets the
//! others skip what would be read for it, never what is checked.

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
use crate::museum::{self, Bug};
use crate::mvcc::{Store, WriteTxn};
use crate::types::{LeaseId, Revision};

/// Whether anybody here waits for the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseMode {
    /// A client of this member waits.
    Wanted,
    /// The answer is dropped: it may lack keys that were only to be shown.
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

/// Applies a deletion.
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

/// Applies a transaction. All compares, also those of nested transactions, and all checks of the path they choose
/// are made on the state before; then nothing can fail any more.
pub fn txn(
    store: &mut Store,
    lessor: &mut Lessor,
    request: &pb::TxnRequest,
    response_mode: ResponseMode,
) -> Result<pb::TxnResponse, RequestError> {
    let mut branch = choose_branch(store, request);
    let is_range = |operation: &Operation| matches!(operation, Operation::Range(_));
    if response_mode == ResponseMode::Unwanted
        && branch.operations.iter().any(is_range)
        && museum::strikes(Bug::RangesCheckedByOneMember)
    {
        branch.operations.retain(|operation| !is_range(operation));
    }
    check_branch(store, lessor, &branch)?;
    let mut txn = store.begin();
    let mut response = execute(&mut txn, lessor, &branch, response_mode)?;
    let revision = txn.end();
    response.header = Some(header(revision));
    Ok(response)
}

/// Applies a compaction: reads below it are refused from now on. The rows go step by step later.
pub fn compact(
    store: &mut Store,
    request: &pb::CompactionRequest,
) -> Result<pb::CompactionResponse, RequestError> {
    store.compact(Revision(request.revision))?;
    Ok(pb::CompactionResponse {
        header: Some(header(store.revision())),
    })
}

/// Deletes the keys of an ended lease, in byte order and in one revision; returns the revision of the store, which
/// is the old one if none of the keys exists.
pub fn delete_leased_keys(
    store: &mut Store,
    lessor: &mut Lessor,
    mut keys: Vec<Bytes>,
) -> Revision {
    keys.sort_unstable();
    if lessor.is_leader() && keys.len() > 1 && museum::strikes(Bug::LeasedKeysUnordered) {
        keys.reverse();
    }
    let mut txn = store.begin();
    for key in &keys {
        txn.delete_range(key, &[], |key, lease| detach(lessor, lease, key));
    }
    txn.end()
}

/// The checks of a put, and the key as it is before if the put needs it.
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
    // The key may be gone if an operation before deleted it (checks see the state before). etcd dies of that; here
    // what is to be kept is then empty.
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
    // Even if it is the old one: a restored key may name a lease that did not exist then. One that does not exist now
    // (only an old lease that is kept can be such) is left alone.
    if lease.0 != 0 {
        lessor.attach(lease, &request.key);
    }
    pb::PutResponse {
        header: Some(header(txn.revision())),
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
        header: Some(header(txn.revision())),
        deleted,
        prev_kvs,
    })
}

/// The operations of a transaction that its compares have chosen.
#[derive(Debug)]
struct Branch<'a> {
    succeeded: bool,
    operations: Vec<Operation<'a>>,
}

#[derive(Debug)]
enum Operation<'a> {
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
    // An operation without a request was refused by the API.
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
                    let header = Some(header(txn.revision()));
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
    // The headers of nested answers stay zero; the outer one gets its revision at the end.
    Ok(pb::TxnResponse {
        header: Some(header(Revision(0))),
        succeeded: branch.succeeded,
        responses,
    })
}

fn detach(lessor: &mut Lessor, lease: LeaseId, key: &[u8]) {
    if lease.0 != 0 {
        lessor.detach(lease, key);
    }
}

fn header(revision: Revision) -> pb::ResponseHeader {
    pb::ResponseHeader {
        revision: revision.0,
        ..pb::ResponseHeader::default()
    }
}
