//! The KV service: ranges, puts, deletes, transactions, compaction.

use std::future::ready;

use futures_util::stream::{self, StreamExt as _};
use quorate_core::auth::{Identity, Rules, permit_read_txn};
use quorate_core::boundary::Response as Applied;
use quorate_core::error::RequestError;
use quorate_core::mvcc::{Listing, is_in_order};
use quorate_core::request;
use quorate_net::grpc::compression;
use quorate_net::grpc::etcdserverpb::kv_server;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::response_op::Response as Operation;
use tonic::{Request, Response, Status, async_trait};

use super::caller::Caller;
use super::leader_watch::ResponseStream;
use super::pieces::{Form, Unmade};
use super::propose::{propose, read_index};
use super::{large, mismatch, pieces, quota, range_stream, status};
use crate::clients::at_its_cost;
use crate::event_loop::EventLoop;
use crate::event_loop::turn::{self, Place};
use crate::rpc::Rpc;
use crate::spans::{Inside, Streamed};
use crate::state::ServerState;

/// Ranges of more keys are read beside the IO thread if their values may have to be opened.
const INLINE_OPENED_MAX: i64 = 32;

/// Answers with more keys are not decoded to be encoded again; for fewer that costs less than to send them in pieces.
const DECODED_KEYS_MAX: i64 = 4;

/// The service.
#[derive(Clone, Debug)]
pub(crate) struct Kv {
    pub(in crate::services) event_loop: EventLoop,
}

#[async_trait]
impl kv_server::Kv for Kv {
    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let _span = Inside::of(&request).begin(request.get_ref());
        let caller = Caller::of(&self.event_loop, &request);
        let is_compressed = is_compressed(&request);
        range(caller, request.into_inner(), is_compressed).await
    }

    type RangeStreamStream = ResponseStream<pb::RangeStreamResponse>;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let span = Inside::of(&request).begin(&Streamed(request.get_ref()));
        let caller = Caller::of(&self.event_loop, &request);
        let is_compressed = is_compressed(&request);
        let range = request.into_inner();
        range_stream::check(&range)?;
        if !range.serializable {
            read_index(&self.event_loop).await?;
        }
        let may_read =
            |rules: &Rules, who: &Identity| rules.permit_range(who, &range.key, &range.range_end);
        let permit = caller.permit(may_read).await?;
        let chunks = range_stream::chunks(caller.state(), range, permit, span);
        if is_compressed {
            return Ok(Response::new(range_stream::make(chunks)));
        }
        let messages = chunks.map(|chunk| pieces::Message::new(chunk?, Form::RangeStream));
        let nothing: Self::RangeStreamStream = Box::pin(stream::empty());
        Ok(pieces::respond(nothing, messages))
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        let _span = Inside::of(&request).begin(request.get_ref());
        let caller = Caller::of(&self.event_loop, &request);
        put(caller, request.into_inner()).await
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let _span = Inside::of(&request).begin(request.get_ref());
        let caller = Caller::of(&self.event_loop, &request);
        delete_for(&caller, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let _span = Inside::of(&request).begin(request.get_ref());
        let caller = Caller::of(&self.event_loop, &request);
        txn(caller, request.into_inner()).await
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let _span = Inside::of(&request).begin(request.get_ref());
        let caller = Caller::of(&self.event_loop, &request);
        caller.may(Rpc::Compact).await?;
        let compaction = request.into_inner();
        match propose(&caller, |internal| internal.compaction = Some(compaction)).await? {
            Applied::Compact(mut response) => {
                caller.state().fill(&mut response.header);
                Ok(Response::new(response))
            }
            _ => Err(mismatch()),
        }
    }
}

/// Answers `Range`.
pub(super) async fn range(
    caller: Caller,
    range: pb::RangeRequest,
    is_compressed: bool,
) -> Result<Response<pb::RangeResponse>, Status> {
    match range_in_turn(&caller, &range, !is_compressed).await? {
        Answer::Made(answer, turn) => {
            let rows = answer.kvs.len();
            Ok(large::respond(answer, rows, turn))
        }
        Answer::Unmade(answer) => {
            let message = pieces::Message::new(answer, Form::Range)?;
            let messages = stream::once(ready(Ok(message)));
            Ok(pieces::respond(pb::RangeResponse::default(), messages))
        }
    }
}

/// Answers `Put`.
pub(super) async fn put(
    caller: Caller,
    put: pb::PutRequest,
) -> Result<Response<pb::PutResponse>, Status> {
    quota::check(&caller, request::put_cost_bytes(&put)).await?;
    request::check_put(&put).map_err(|error| status(&error))?;
    match propose(&caller, |internal| internal.put = Some(put)).await? {
        Applied::Put(mut response) => {
            caller.state().fill(&mut response.header);
            Ok(Response::new(response))
        }
        _ => Err(mismatch()),
    }
}

/// Answers `Txn`.
pub(super) async fn txn(
    caller: Caller,
    txn: pb::TxnRequest,
) -> Result<Response<pb::TxnResponse>, Status> {
    let answer = txn_for(&caller, txn).await?;
    let rows = sum_of_ranges(&answer, |range| range.kvs.len());
    Ok(large::respond(answer, rows, None))
}

/// Reads a range in the name of a caller.
pub(super) async fn range_for(
    caller: &Caller,
    range: pb::RangeRequest,
) -> Result<pb::RangeResponse, Status> {
    match range_in_turn(caller, &range, false).await? {
        Answer::Made(response, _) => Ok(response),
        Answer::Unmade(_) => unreachable!("it was not asked for"),
    }
}

/// An answer to a range.
enum Answer {
    /// With the turn that it took if it was not small: it ends when the answer is encoded.
    Made(pb::RangeResponse, Option<Place>),
    /// One of many rows, which are copied as they are stored.
    Unmade(Unmade),
}

/// The same; a large answer may still be to be made.
async fn range_in_turn(
    caller: &Caller,
    range: &pb::RangeRequest,
    may_be_unmade: bool,
) -> Result<Answer, Status> {
    let state = caller.state();
    if !range.serializable && state.is_learner() {
        return Err(status(&RequestError::NotSupportedForLearner));
    }
    request::check_range(range).map_err(|error| status(&error))?;
    if !range.serializable {
        read_index(caller.event_loop()).await?;
    }
    let may_read =
        |rules: &Rules, who: &Identity| rules.permit_range(who, &range.key, &range.range_end);
    let permit = caller.permit(may_read).await?;
    let mut answer = match read_at_once(state, range, may_be_unmade)? {
        Some(answer) => answer,
        // In a box, so that the future of a get has no room for it.
        None => Box::pin(read_beside(caller, range.clone(), may_be_unmade)).await?,
    };
    state.fill(match &mut answer {
        Answer::Made(response, _) => &mut response.header,
        Answer::Unmade(unmade) => &mut unmade.header,
    });
    permit.check_again(state)?;
    Ok(answer)
}

/// Deletes a range in the name of a caller.
pub(super) async fn delete_for(
    caller: &Caller,
    delete: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, Status> {
    request::check_delete_range(&delete).map_err(|error| status(&error))?;
    match propose(caller, |internal| internal.delete_range = Some(delete)).await? {
        Applied::DeleteRange(mut response) => {
            caller.state().fill(&mut response.header);
            Ok(response)
        }
        _ => Err(mismatch()),
    }
}

/// Carries out a transaction in the name of a caller.
pub(super) async fn txn_for(
    caller: &Caller,
    txn: pb::TxnRequest,
) -> Result<pb::TxnResponse, Status> {
    quota::check(caller, request::txn_cost_bytes(&txn)).await?;
    let state = caller.state();
    request::check_txn(&txn, state.limits.txn_operations_max).map_err(|error| status(&error))?;
    let mut response = if request::is_read_only(&txn) {
        if !request::is_serializable(&txn) {
            read_index(caller.event_loop()).await?;
        }
        let permit = caller
            .permit(|rules, who| permit_read_txn(rules, who, &txn))
            .await?;
        // As many ranges as a transaction may hold, each of any size.
        let view = state.view.clone();
        let response = beside(move || view.read_txn(&txn)).await?;
        permit.check_again(state)?;
        let ranges = sum_of_ranges(&response, |_| 1);
        state.metrics.thread().ranges.add(ranges as u64);
        response
    } else {
        match propose(caller, |internal| internal.txn = Some(txn)).await? {
            Applied::Txn(response) => response,
            _ => return Err(mismatch()),
        }
    };
    state.fill(&mut response.header);
    Ok(response)
}

/// Adds up something of all ranges that a transaction has read.
fn sum_of_ranges(response: &pb::TxnResponse, of: fn(&pb::RangeResponse) -> usize) -> usize {
    let operations = response
        .responses
        .iter()
        .filter_map(|operation| operation.response.as_ref());
    let each = operations.map(|operation| match operation {
        Operation::ResponseRange(range) => of(range),
        Operation::ResponseTxn(nested) => sum_of_ranges(nested, of),
        Operation::ResponsePut(_) | Operation::ResponseDeleteRange(_) => 0,
    });
    each.sum()
}

/// Compacts for this member itself. What is compacted already is done.
pub(crate) async fn compact_here(event_loop: &EventLoop, revision: i64) -> Result<(), Status> {
    let compaction = pb::CompactionRequest {
        revision,
        physical: false,
    };
    let fill = |internal: &mut pb::InternalRaftRequest| internal.compaction = Some(compaction);
    match propose(&Caller::nobody(event_loop), fill).await {
        Err(error) if error.message() == RequestError::Compacted.message() => Ok(()),
        answer => answer.map(drop),
    }
}

/// Reads a range if that takes no longer than a turn.
fn read_at_once(
    state: &ServerState,
    range: &pb::RangeRequest,
    may_be_unmade: bool,
) -> Result<Option<Answer>, Status> {
    let keys = keys_max(range, state)?;
    let is_listed = may_be_unmade && keys > DECODED_KEYS_MAX && is_in_order(range);
    let opens_many = !is_listed && keys > INLINE_OPENED_MAX && state.view.has_packed();
    if keys > state.limits.inline_range_keys_max || opens_many {
        return Ok(None);
    }
    let answer = match is_listed {
        true => state.view.list(range).map(unmade),
        false => state.view.range(range).map(|made| Answer::Made(made, None)),
    };
    answer.map(Some).map_err(|error| status(&error))
}

/// Reads a range on another thread. Those go one after the other until they are encoded, since the values of an answer may
/// be opened for it alone, or to find their places.
async fn read_beside(
    caller: &Caller,
    range: pb::RangeRequest,
    may_be_unmade: bool,
) -> Result<Answer, Status> {
    let view = caller.state().view.clone();
    let turn = turn::of_encoding(caller.event_loop()).await;
    if may_be_unmade {
        return beside(move || view.list(&range)).await.map(unmade);
    }
    let response = beside(move || view.range(&range)).await?;
    Ok(Answer::Made(response, Some(turn)))
}

fn unmade(rows: Listing) -> Answer {
    let header = Some(rows.header());
    Answer::Unmade(Unmade { header, rows })
}

/// The range does not look at more keys.
fn keys_max(range: &pb::RangeRequest, state: &ServerState) -> Result<i64, Status> {
    if range.range_end.is_empty() || range.count_only {
        return Ok(1);
    }
    let is_limited = range.limit > 0 && range.limit <= state.limits.inline_range_keys_max;
    if is_limited && is_in_order(range) {
        return Ok(range.limit);
    }
    let count = pb::RangeRequest {
        count_only: true,
        ..range.clone()
    };
    let counted = state.view.range(&count).map_err(|error| status(&error))?;
    Ok(counted.count)
}

/// Whether the caller wants its answer compressed, which only a whole message can be.
fn is_compressed<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(compression::ACCEPTED)
}

/// Runs a long read on a thread of its own, so that the other connections of this one go on.
pub(super) async fn beside<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, RequestError> + Send + 'static,
) -> Result<T, Status> {
    match tokio::task::spawn_blocking(at_its_cost(read)).await {
        Ok(read) => read.map_err(|error| status(&error)),
        Err(_) => Err(Status::internal("quorate: the read was aborted")),
    }
}
