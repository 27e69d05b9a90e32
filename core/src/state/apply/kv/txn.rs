//! Applies a transaction, in as many steps as its compares, ranges and deletes need.
//!
//! A step that resumes a transaction walks the request again from the start, and skips the compares
//! and operations whose results the earlier steps have saved.

use std::task::{Poll, ready};

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;

use super::operations::{Progress, ResponseMode, Step, check_put, put_in_txn};
use crate::bugs::failpoint;
use crate::primitives::error::RequestError;
use crate::store::lease::Lessor;
use crate::store::mvcc::{Budget, Store, WriteTxn, header};

/// Applies one step of a transaction.
///
/// All compares, including nested ones, are evaluated against the state before the transaction. The
/// operations of the chosen branch are validated against that same state. Once they pass
/// validation, executing them cannot fail.
pub(crate) fn poll_txn(
    store: &mut Store,
    step: &mut Step<'_>,
    request: &pb::TxnRequest,
) -> Poll<Result<pb::TxnResponse, RequestError>> {
    let (progress, budget) = (&mut *step.progress, &mut *step.budget);
    let branch = ready!(choose_branch(store, request, progress, &mut 0, budget))?;
    failpoint!(let branch = hook storage::skip_ranges(branch, step.mode));
    if step.progress.responses.is_empty() {
        check_branch(store, step.lessor, &branch)?;
    }
    let (mut response, revision) =
        ready!(step.write(store, |step, txn| execute(txn, step, &branch)))?;
    response.header = Some(header(revision.0));
    Poll::Ready(Ok(response))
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

/// Evaluates the compares, including nested ones. `passed` counts those that this step has passed.
fn choose_branch<'a>(
    store: &Store,
    request: &'a pb::TxnRequest,
    progress: &mut Progress,
    passed: &mut usize,
    budget: &mut Budget,
) -> Poll<Result<Branch<'a>, RequestError>> {
    let mut succeeded = true;
    for compare in &request.compare {
        if *passed == progress.compared.len() {
            let read = ready!(store.poll_compare(compare, &mut progress.compare, budget));
            let holds = ready!(progress.stall_on_damage(read))?;
            progress.compared.push(holds);
        }
        succeeded = progress.compared[*passed];
        *passed += 1;
        if !succeeded {
            break;
        }
    }
    let list = if succeeded {
        &request.success
    } else {
        &request.failure
    };
    let mut operations = Vec::with_capacity(list.len());
    // This filter drops nothing, because validation rejects an operation without a request.
    for request in list.iter().filter_map(|it| it.request.as_ref()) {
        operations.push(match request {
            Request::RequestRange(range) => Operation::Range(range),
            Request::RequestPut(put) => Operation::Put(put),
            Request::RequestDeleteRange(delete) => Operation::DeleteRange(delete),
            Request::RequestTxn(txn) => {
                Operation::Txn(ready!(choose_branch(store, txn, progress, passed, budget))?)
            }
        });
    }
    Poll::Ready(Ok(Branch {
        succeeded,
        operations,
    }))
}

fn check_branch(store: &Store, lessor: &Lessor, branch: &Branch<'_>) -> Result<(), RequestError> {
    for operation in &branch.operations {
        match operation {
            Operation::Range(range) => store.check_txn_range(range)?,
            Operation::Put(put) => check_put(store, lessor, put)?,
            Operation::DeleteRange(_) => {}
            Operation::Txn(branch) => check_branch(store, lessor, branch)?,
        }
    }
    Ok(())
}

fn execute(
    txn: &mut WriteTxn<'_>,
    step: &mut Step<'_>,
    branch: &Branch<'_>,
) -> Poll<Result<pb::TxnResponse, RequestError>> {
    let saved = step.progress.responses.pop();
    let mut responses = saved.unwrap_or_else(|| Vec::with_capacity(branch.operations.len()));
    for operation in &branch.operations[responses.len()..] {
        let polled = match operation {
            Operation::Txn(branch) => execute(txn, step, branch).map_ok(Response::ResponseTxn),
            leaf => execute_leaf(txn, step, leaf),
        };
        let Poll::Ready(response) = polled? else {
            step.progress.responses.push(responses);
            return Poll::Pending;
        };
        let response = Some(response);
        responses.push(pb::ResponseOp { response });
    }
    // Nested responses keep revision 0. `poll_txn` sets the revision of the outermost response.
    Poll::Ready(Ok(pb::TxnResponse {
        header: Some(header(0)),
        succeeded: branch.succeeded,
        responses,
    }))
}

/// Executes an operation that is not a nested transaction. Its large temporaries stay out of the
/// stack frame of the recursive [`execute`].
#[inline(never)]
fn execute_leaf(
    txn: &mut WriteTxn<'_>,
    step: &mut Step<'_>,
    operation: &Operation<'_>,
) -> Poll<Result<Response, RequestError>> {
    match operation {
        Operation::Range(_) if step.mode == ResponseMode::Unwanted => {
            Poll::Ready(Ok(Response::ResponseRange(pb::RangeResponse {
                header: Some(header(txn.revision().0)),
                ..pb::RangeResponse::default()
            })))
        }
        Operation::Range(range) => {
            let read = ready!(txn.poll_range(range, &mut step.progress.range, step.budget));
            step.progress
                .stall_on_damage(read.map(Response::ResponseRange))
        }
        Operation::Put(_) if step.budget.is_spent() => Poll::Pending,
        Operation::Put(put) => put_in_txn(txn, step, put).map_ok(Response::ResponsePut),
        Operation::DeleteRange(delete) => step
            .delete_range(txn, delete)
            .map_ok(Response::ResponseDeleteRange),
        Operation::Txn(_) => unreachable!("`execute` handles nested transactions"),
    }
}
