//! Converts the client history to the input format of the black-box linearizability checker
//! (`quorate_sim::history`). "Black-box" means that the checker does not see the Raft log.
//!
//! The black-box checker does not model leases, so the conversion omits keys with leases.
//!
//! The black-box checker supports only comparisons of a key's `mod_revision`. If a transaction has
//! any other comparison, the conversion keeps only the operations of the branch that ran. If such a
//! transaction got no response, the conversion keeps both branches, with unknown outcomes.
//!
//! Dropping a comparison can hide a violation, but cannot cause a false report. A separate checker,
//! which reads the Raft log, still verifies the comparison.

use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_sim::engine::check::history::{operation, read, with_read_response, with_response};
use quorate_sim::oracle::history::{History, Operation};

use crate::history::{Call, CallResponse, Outcome, Request};

/// The prefix of the keys that are checked for linearizability. Calls on other keys are left out.
const CHECKED_PREFIX: &[u8] = b"k";

/// Converts `calls` to the history format of the black-box linearizability checker, which sees only
/// the clients' requests and responses.
pub fn history(calls: &[Call]) -> History {
    History(calls.iter().flat_map(operations).collect())
}

fn operations(call: &Call) -> Vec<Operation> {
    let response = match &call.outcome {
        Outcome::Answered(response) => Some(response),
        Outcome::Unknown(_) => None,
        // The request definitely had no effect.
        Outcome::NotSent | Outcome::Refused(_) => return Vec::new(),
    };
    let mut request = pb::InternalRaftRequest::default();
    match &call.request {
        Request::Range(range) if is_checked(&range.key) => {
            let is_checkable = range.limit == 0 && range.revision == 0 && !range.serializable;
            let Some(CallResponse::Range(range_response)) = response.filter(|_| is_checkable)
            else {
                return Vec::new();
            };
            let operation = read(call.client, call.invoked, range);
            return vec![with_read_response(operation, call.returned, range_response)];
        }
        Request::Put(put) if is_checked(&put.key) => request.put = Some(put.clone()),
        Request::Delete(it) if is_checked(&it.key) => request.delete_range = Some(it.clone()),
        Request::Txn(txn) if txn.success.iter().chain(&txn.failure).any(has_checked_key) => {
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

fn is_checked(key: &[u8]) -> bool {
    key.starts_with(CHECKED_PREFIX)
}

fn has_checked_key(operation: &pb::RequestOp) -> bool {
    match &operation.request {
        Some(pb::request_op::Request::RequestPut(it)) => is_checked(&it.key),
        Some(pb::request_op::Request::RequestRange(it)) => is_checked(&it.key),
        Some(pb::request_op::Request::RequestDeleteRange(it)) => is_checked(&it.key),
        _ => false,
    }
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
    let operation = operation.expect("workload writes are expressible as history operations");
    let response = match call_response {
        Some(CallResponse::Put(put)) => Response::Put(put.clone()),
        Some(CallResponse::Delete(delete)) => Response::DeleteRange(delete.clone()),
        Some(CallResponse::Txn(txn)) => Response::Txn(pb::TxnResponse {
            // The checker expects a transaction without comparisons to succeed. However,
            // `simplify_txn` may have replaced a transaction whose comparisons failed with just its
            // failure branch, without any comparisons. The original response then has `succeeded`
            // set to false, so override that flag.
            succeeded: txn.succeeded || operation.compares.is_empty(),
            ..txn.clone()
        }),
        _ => return operation,
    };
    with_response(operation, call.returned, &response)
}

/// Converts `txn` to a form that the black-box checker supports.
///
/// If the checker supports all the comparisons, returns `txn` unchanged. Otherwise, returns the
/// executed branch as an unconditional transaction. That conversion needs the response to tell
/// which branch was executed, so it returns `None` if there is no response.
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
