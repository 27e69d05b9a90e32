//! What clients saw as a history that is judged from outside, without the log (`quorate_sim::history`).
//!
//! A history knows conditions on the revision of a key, and nothing of leases. So keys with leases are left out, and a
//! transaction with another condition is told by what it did: the list that was chosen, or either of them if nobody
//! knows. That explains no more than the transaction itself would forbid, and the log's judge looks at the condition.

use quorate_core::boundary::Response;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_sim::check::history::{operation, read, with_read_response, with_response};
use quorate_sim::history::{History, Operation};

use crate::history::{Call, CallResponse, Outcome, Request};

/// The keys that callers share begin so.
const CHECKED_PREFIX: &[u8] = b"k";

/// The history of these calls.
pub fn history(calls: &[Call]) -> History {
    History(calls.iter().flat_map(operations).collect())
}

fn operations(call: &Call) -> Vec<Operation> {
    let response = match &call.outcome {
        Outcome::Answered(response) => Some(response),
        Outcome::Unknown(_) => None,
        // It was not done, and never will be.
        Outcome::NotSent | Outcome::Refused(_) => return Vec::new(),
    };
    let mut request = pb::InternalRaftRequest::default();
    match &call.request {
        Request::Range(range) => {
            let is_checkable = range.limit == 0 && range.revision == 0 && !range.serializable;
            let Some(CallResponse::Range(range_response)) = response.filter(|_| is_checkable)
            else {
                return Vec::new();
            };
            let operation = read(call.client, call.invoked, range);
            return vec![with_read_response(operation, call.returned, range_response)];
        }
        Request::Put(put) if put.key.starts_with(CHECKED_PREFIX) => request.put = Some(put.clone()),
        Request::Delete(delete) => request.delete_range = Some(delete.clone()),
        Request::Txn(txn) => {
            return match simplify_txn(txn, response) {
                Some(txn) => vec![write_operation(call, &transaction(txn), response)],
                None => [&txn.success, &txn.failure]
                    .map(|branch| {
                        let txn = pb::TxnRequest {
                            success: branch.clone(),
                            ..pb::TxnRequest::default()
                        };
                        write_operation(call, &transaction(txn), None)
                    })
                    .into(),
            };
        }
        _ => return Vec::new(),
    }
    vec![write_operation(call, &request, response)]
}

fn transaction(txn: pb::TxnRequest) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest {
        txn: Some(txn),
        ..pb::InternalRaftRequest::default()
    }
}

fn write_operation(
    call: &Call,
    request: &pb::InternalRaftRequest,
    call_response: Option<&CallResponse>,
) -> Operation {
    let operation = operation(call.client, call.invoked, request);
    let operation = operation.expect("writes of one key and transactions of such");
    let response = match call_response {
        Some(CallResponse::Put(put)) => Response::Put(put.clone()),
        Some(CallResponse::Delete(delete)) => Response::DeleteRange(delete.clone()),
        Some(CallResponse::Txn(txn)) => Response::Txn(pb::TxnResponse {
            // A list without conditions has been chosen by its success.
            succeeded: txn.succeeded || operation.compares.is_empty(),
            ..txn.clone()
        }),
        _ => return operation,
    };
    with_response(operation, call.returned, &response)
}

/// The transaction with conditions that a history knows, or without any if it is known what was chosen.
fn simplify_txn(
    txn: &pb::TxnRequest,
    call_response: Option<&CallResponse>,
) -> Option<pb::TxnRequest> {
    let is_supported = |compare: &pb::Compare| {
        compare.result == CompareResult::Equal as i32
            && compare.target == CompareTarget::Mod as i32
            && matches!(compare.target_union, Some(TargetUnion::ModRevision(_)))
    };
    if txn.compare.iter().all(is_supported) {
        return Some(txn.clone());
    }
    let Some(CallResponse::Txn(response)) = call_response else {
        return None;
    };
    let chosen = match response.succeeded {
        true => &txn.success,
        false => &txn.failure,
    };
    Some(pb::TxnRequest {
        success: chosen.clone(),
        ..pb::TxnRequest::default()
    })
}
