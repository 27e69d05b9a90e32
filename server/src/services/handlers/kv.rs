//! The KV service: ranges, puts, deletes, transactions, compaction.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use prost::Message;
use quorate_core::primitives::error::RequestError;
use quorate_core::state::auth::{Identity, Rules, permit_read_txn};
use quorate_core::store::mvcc::transaction::ListedTxn;
use quorate_core::store::mvcc::{Listing, is_in_order};
use quorate_core::store::request;
use quorate_core::store::request::footprint::Footprint;
use quorate_core::store::request::value_reads::ValueReads;
use quorate_net::grpc::compression;
use quorate_net::grpc::etcdserverpb::kv_server;
use quorate_net::grpc::txn::server_codec;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::response_op::Response as Operation;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Request, Response, Status, async_trait};

use super::{Api, HandlerFuture, range_stream, serve_with_codec};
use crate::admission::Permit;
use crate::admission::accounting::current_source;
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;
use crate::services::pipeline::budget::{self, Form, Lane, Reservation};
use crate::services::pipeline::caller::Caller;
use crate::services::pipeline::incremental::{self, LazyRangeResponse, ResponseKind};
use crate::services::pipeline::leader_watch::ResponseStream;
use crate::services::pipeline::propose::{
    propose, propose_unless, read_index, read_index_for_stream,
};
use crate::services::pipeline::request_stats::{NO_KEY, note_request, note_response, note_txn};
use crate::services::pipeline::txn_decoding::{self, DecodedTxn};
use crate::services::pipeline::{OrStatus as _, large, quota, status, value_check};
use crate::state::ServerState;
use crate::telemetry::prefixes::ReadSize;
use crate::telemetry::spans::{StreamedRange, TraceContext};

/// The maximum number of keys that the IO thread reads for one range request if the values might
/// be file-backed. Larger ranges are read on the blocking thread pool.
const INLINE_FILE_BACKED_KEYS_MAX: i64 = 32;

/// A range response with at most this many keys is built in memory as a complete protobuf message,
/// which is cheaper for small responses. A larger response is encoded in chunks, directly from the
/// store, while it is being sent.
const MATERIALIZED_KEYS_MAX: i64 = 4;

/// How long a physical compaction waits for slow watchers. `etcdctl` times out after five seconds.
const PHYSICAL_COMPACTION_DELAY: Duration = Duration::from_secs(3);

#[async_trait]
impl kv_server::Kv for Api {
    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let _span = TraceContext::of(&request).begin(request.get_ref());
        let caller = self.caller(&request);
        let form = form(&request);
        range(caller, request.into_inner(), form).await
    }

    type RangeStreamStream = ResponseStream<pb::RangeStreamResponse>;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let span = TraceContext::of(&request).begin(&StreamedRange(request.get_ref()));
        let caller = self.caller(&request);
        let is_compressed = is_compressed(&request);
        let range = request.into_inner();
        request::check_range_stream(&range).or_status()?;
        if !range.serializable {
            read_index_for_stream(&self.event_loop).await?;
        }
        let may_read = |rules: &Rules, identity: &Identity| {
            rules.permit_range(identity, &range.key, &range.range_end)
        };
        let permit = caller.permit(may_read).await?;
        let state = caller.state();
        let bytes = match is_compressed {
            true => 2 * state.limits.request_bytes_max,
            false => budget::streamed_bytes(0),
        };
        let memory = state.gates.responses.acquire(bytes as u64).await;
        let memory = Some(memory.or_status()?);
        let chunks = range_stream::chunks(state, range, permit, span);
        if is_compressed {
            let response = Response::new(range_stream::materialize(chunks));
            return Ok(large::charged_read(response, memory));
        }
        let (view, kind) = (state.view.clone(), ResponseKind::RangeStream);
        let messages = chunks.map(move |it| incremental::MessageEncoder::new(&view, it?, kind));
        let placeholder: Self::RangeStreamStream = Box::pin(stream::empty());
        let response = incremental::respond(&self.event_loop, placeholder, messages);
        Ok(large::charged_read(response, memory))
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        let _span = TraceContext::of(&request).begin(request.get_ref());
        let caller = self.caller(&request);
        put(caller, request.into_inner()).await
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let _span = TraceContext::of(&request).begin(request.get_ref());
        let caller = self.caller(&request);
        let delete = request.into_inner();
        note_request(&delete, 0, [&delete.key, &delete.range_end]);
        let response = delete_as(&caller, delete).await?;
        let (rows, deleted) = (response.prev_kvs.len(), response.deleted);
        Ok(respond_to_write(self.state(), response, rows, deleted))
    }

    /// `Services` calls [`route_txn`] instead, because the stub decodes without any check.
    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        traced_txn(self.caller(&request), request.map(DecodedTxn::Tree)).await
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let _span = TraceContext::of(&request).begin(request.get_ref());
        let caller = self.authorize(&request, Rpc::Compact).await?;
        let compaction = request.into_inner();
        let mut compacting = pin!(propose(&caller, |it| it.compaction = Some(compaction)));
        loop {
            if let Ok(response) = timeout(PHYSICAL_COMPACTION_DELAY, &mut compacting).await {
                return response.map(Response::new);
            }
            let state = self.state();
            let revision = state.view.compact_revision().0;
            state.overdue_compaction.store(revision, Ordering::Relaxed);
        }
    }
}

/// Handles `Range`.
pub(crate) async fn range(
    caller: Caller,
    range: pb::RangeRequest,
    form: Form,
) -> Result<Response<pb::RangeResponse>, Status> {
    note_request(&range, 0, [&range.key, &range.range_end]);
    let (result, memory) = execute_range(&caller, &range, form).await?;
    let response = match result {
        RangeResult::Materialized(response) => {
            let rows = response.kvs.len();
            large::respond(response, rows)
        }
        RangeResult::Lazy(response) => {
            let view = &caller.state().view;
            let message = incremental::MessageEncoder::new(view, response, ResponseKind::Range)?;
            let messages = stream::once(ready(Ok(message)));
            incremental::respond(caller.event_loop(), pb::RangeResponse::default(), messages)
        }
    };
    Ok(large::charged_read(response, memory))
}

/// Handles `Put`.
pub(crate) async fn put(
    caller: Caller,
    put: pb::PutRequest,
) -> Result<Response<pb::PutResponse>, Status> {
    note_request(&put, 1, [&put.key, &NO_KEY]);
    caller
        .state()
        .prefix_load
        .write(&put.key, &[], put.value.len());
    quota::check(&caller, request::put_cost_bytes(&put)).await?;
    request::check_put(&put).or_status()?;
    let reserved = quota::reserve(&caller, |it| it.add_put(&put)).await?;
    value_check::check(&caller, ValueReads::of_put(&put)).await?;
    let result = propose(&caller, |internal| internal.put = Some(put)).await;
    let response: pb::PutResponse = quota::release(reserved, result)?;
    Ok(match response.prev_kv {
        Some(_) => respond_to_write(caller.state(), response, 1, 0),
        None => Response::new(response),
    })
}

/// Serves a `Txn` call that cannot take the fast path.
pub(crate) fn route_txn(event_loop: &EventLoop, request: http::Request<Body>) -> HandlerFuture {
    let caller = Caller::from_parts(event_loop, request.headers(), request.extensions());
    let operations_max = event_loop.state().limits.txn_operations_max;
    let handler = move |request: Request<Bytes>| {
        let caller = caller.clone();
        async move {
            let (metadata, extensions, encoded) = request.into_parts();
            let decoded = txn_decoding::decode(encoded, operations_max)?;
            traced_txn(caller, Request::from_parts(metadata, extensions, decoded)).await
        }
    };
    serve_with_codec(server_codec(), event_loop.state(), request, handler)
}

async fn traced_txn(
    caller: Caller,
    request: Request<DecodedTxn>,
) -> Result<Response<pb::TxnResponse>, Status> {
    let _span = match request.get_ref() {
        DecodedTxn::Tree(txn) => Some(TraceContext::of(&request).begin(txn)),
        DecodedTxn::Invalid { .. } => None,
    };
    let form = form(&request);
    txn(caller, request.into_inner(), form).await
}

/// Handles `Txn`.
pub(crate) async fn txn(
    caller: Caller,
    decoded: DecodedTxn,
    form: Form,
) -> Result<Response<pb::TxnResponse>, Status> {
    let txn = match decoded {
        DecodedTxn::Tree(txn) => txn,
        DecodedTxn::Invalid { cost_bytes, error } => {
            quota::check(&caller, cost_bytes).await?;
            return Err(status(&error));
        }
    };
    note_txn(&txn);
    check_txn(&caller, &txn).await?;
    if !request::is_read_only(&txn) {
        let response = write_txn(&caller, txn).await?;
        let rows = count_rows(&response);
        return Ok(respond_to_write(
            caller.state(),
            response,
            rows,
            rows as i64,
        ));
    }
    let (result, memory) = read_txn(&caller, txn, form).await?;
    let response = if result.ranges.is_empty() {
        let rows = count_rows(&result.head);
        large::respond(result.head, rows)
    } else {
        let parts = incremental::MessageEncoder::for_txn(&caller.state().view, result)?;
        let parts = stream::iter(parts).map(Ok);
        incremental::respond(caller.event_loop(), pb::TxnResponse::default(), parts)
    };
    Ok(large::charged_read(response, memory))
}

/// Returns the response to an applied write, which has `rows` key-value pairs and logs `count`
/// keys if it is slow. The write has waited for an estimate of this memory.
fn respond_to_write<M: Message>(
    state: &ServerState,
    message: M,
    rows: usize,
    count: i64,
) -> Response<M> {
    let bytes = if rows > 0 { message.encoded_len() } else { 0 };
    note_response(count, bytes);
    let responses = &state.gates.responses;
    let charge = || responses.charge(current_source().for_writes(), bytes as u64);
    let memory = (!budget::is_uncharged(bytes)).then(charge);
    large::charged(large::respond(message, rows), memory)
}

/// Reads a range with the permissions of `caller` and returns the complete response.
pub(super) async fn range_as(
    caller: &Caller,
    range: pb::RangeRequest,
) -> Result<pb::RangeResponse, Status> {
    match execute_range(caller, &range, Form::Decoded).await?.0 {
        RangeResult::Materialized(response) => Ok(response),
        RangeResult::Lazy(_) => unreachable!("a decoded result is never lazy"),
    }
}

/// The result of a range read.
enum RangeResult {
    /// A fully built response.
    Materialized(pb::RangeResponse),
    /// A response that only refers to the key-value pairs in the store. The pairs are encoded a
    /// chunk at a time while the response is sent.
    Lazy(LazyRangeResponse),
}

impl RangeResult {
    fn memory_bytes(&self) -> usize {
        match self {
            Self::Materialized(response) => response.encoded_len(),
            Self::Lazy(lazy) => budget::memory_bytes(std::slice::from_ref(&lazy.rows), true),
        }
    }
}

/// Validates, authorizes and executes a range request.
async fn execute_range(
    caller: &Caller,
    range: &pb::RangeRequest,
    form: Form,
) -> Result<(RangeResult, Option<Permit>), Status> {
    let state = caller.state();
    if !range.serializable && state.is_learner() {
        return Err(status(&RequestError::NotSupportedForLearner));
    }
    request::check_range(range).or_status()?;
    if !range.serializable {
        read_index(caller.event_loop()).await?;
    }
    let may_read = |rules: &Rules, identity: &Identity| {
        rules.permit_range(identity, &range.key, &range.range_end)
    };
    let permit = caller.permit(may_read).await?;
    let inline = try_read_inline(state, range, form)?.and_then(|result| {
        let bytes = result.memory_bytes();
        if budget::is_uncharged(bytes) {
            return Ok((result, None));
        }
        let mut reservation = Reservation::new(&state.gates.responses);
        reservation.cover(bytes).ok_or(Lane::Large)?;
        Ok((result, reservation.take_permit()))
    });
    let (mut result, memory) = match inline {
        Ok(read) => read,
        // Boxed so that this rare path does not enlarge the future of a single-key read.
        Err(lane) => Box::pin(read_on_blocking_pool(state, range.clone(), form, lane)).await?,
    };
    let size = match &result {
        RangeResult::Materialized(response) => ReadSize::of_response(response),
        RangeResult::Lazy(lazy) => ReadSize::of_listing(&lazy.rows),
    };
    state.prefix_load.range(range, size);
    note_response(size.count, size.bytes);
    state.fill(match &mut result {
        RangeResult::Materialized(response) => &mut response.header,
        RangeResult::Lazy(lazy) => &mut lazy.header,
    });
    permit.revalidate(state)?;
    Ok((result, memory))
}

/// Deletes a range with the permissions of `caller`.
pub(super) async fn delete_as(
    caller: &Caller,
    delete: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, Status> {
    caller
        .state()
        .prefix_load
        .write(&delete.key, &delete.range_end, 0);
    request::check_delete_range(&delete).or_status()?;
    propose(caller, |internal| internal.delete_range = Some(delete)).await
}

/// Executes a transaction with the permissions of `caller`. A read-only transaction bypasses the
/// Raft log.
pub(super) async fn txn_as(
    caller: &Caller,
    txn: pb::TxnRequest,
) -> Result<pb::TxnResponse, Status> {
    check_txn(caller, &txn).await?;
    match request::is_read_only(&txn) {
        true => Ok(read_txn(caller, txn, Form::Decoded).await?.0.head),
        false => write_txn(caller, txn).await,
    }
}

async fn check_txn(caller: &Caller, txn: &pb::TxnRequest) -> Result<(), Status> {
    caller.state().prefix_load.txn_writes(txn);
    quota::check(caller, request::txn_cost_bytes(txn)).await?;
    let state = caller.state();
    request::check_txn(txn, state.limits.txn_operations_max).or_status()
}

async fn write_txn(caller: &Caller, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
    let reserved = quota::reserve(caller, |it| it.add_txn(&txn)).await?;
    value_check::check(caller, ValueReads::of_txn(&txn)).await?;
    let result = propose(caller, |internal| internal.txn = Some(txn)).await;
    let response = quota::release(reserved, result)?;
    caller.state().prefix_load.txn_reads(&response);
    Ok(response)
}

/// Executes a read-only transaction. If `form` streams them, the ranges of a large result are left
/// undecoded. Otherwise, the result's `head` is the complete response.
async fn read_txn(
    caller: &Caller,
    txn: pb::TxnRequest,
    form: Form,
) -> Result<(ListedTxn, Option<Permit>), Status> {
    let state = caller.state();
    if !request::is_serializable(&txn) {
        read_index(caller.event_loop()).await?;
    }
    let permit = caller
        .permit(|rules, identity| permit_read_txn(rules, identity, &txn))
        .await?;
    let rows = Footprint::of_txn(&txn, &state.view).scanned_rows;
    let lane = match rows > state.limits.inline_range_keys_max.unsigned_abs() {
        true => Lane::Large,
        false => Lane::Small,
    };
    let txn = Arc::new(txn);
    let shared = Arc::clone(&txn);
    // Never run this read on the IO thread, because its values can be on disk.
    let read = budget::read(state, lane, move |view, reservation| {
        let listed = view.list_txn(&shared)?;
        let buffered = budget::memory_bytes(&listed.ranges, false);
        if form.streams(&listed.ranges) && !budget::is_uncharged(buffered) {
            let streamed = budget::memory_bytes(&listed.ranges, true);
            return Ok(reservation.cover(streamed).map(|()| listed));
        }
        let decoded = reservation.cover(buffered).map(|()| listed.decode_all());
        let ranges = Vec::new();
        Ok(decoded.transpose()?.map(|head| ListedTxn { head, ranges }))
    });
    let (mut result, memory) = Box::pin(read).await?;
    let (count, bytes) = state.prefix_load.read_txn(&txn, &result);
    note_response(count, bytes);
    permit.revalidate(state)?;
    let ranges = result.ranges.len() + result.head.responses.len();
    state.metrics.thread().ranges.add(ranges as u64);
    state.fill(&mut result.head.header);
    Ok((result, memory))
}

/// Counts the key-value pairs in the response to a transaction, including nested transactions.
fn count_rows(response: &pb::TxnResponse) -> usize {
    let operations = response.responses.iter().flat_map(|it| &it.response);
    let rows = operations.map(|operation| match operation {
        Operation::ResponseRange(range) => range.kvs.len(),
        Operation::ResponseTxn(nested) => count_rows(nested),
        Operation::ResponsePut(put) => usize::from(put.prev_kv.is_some()),
        Operation::ResponseDeleteRange(delete) => delete.prev_kvs.len(),
    });
    rows.sum()
}

/// Proposes a compaction that the member itself initiates, rather than a client. Also succeeds if
/// `revision` is already compacted.
pub(crate) async fn compact_internal(event_loop: &EventLoop, revision: i64) -> Result<(), Status> {
    let compaction = pb::CompactionRequest {
        revision,
        physical: false,
    };
    let fill = |internal: &mut pb::InternalRaftRequest| internal.compaction = Some(compaction);
    propose_unless(RequestError::Compacted, &Caller::internal(event_loop), fill).await?;
    Ok(())
}

/// Reads a range directly on the IO thread if it is small enough not to stall the thread's other
/// connections. Otherwise, returns the lane to read it in.
fn try_read_inline(
    state: &ServerState,
    range: &pb::RangeRequest,
    form: Form,
) -> Result<Result<RangeResult, Lane>, Status> {
    let keys = keys_max(range, state)?;
    let is_lazy = form == Form::Streamed && keys > MATERIALIZED_KEYS_MAX && is_in_order(range);
    let copies_many =
        !is_lazy && keys > INLINE_FILE_BACKED_KEYS_MAX && state.view.has_out_of_line_values();
    // The size of the listing decides whether to compress.
    let may_stream = form == Form::Compressed && keys > MATERIALIZED_KEYS_MAX;
    if keys > state.limits.inline_range_keys_max || copies_many || may_stream {
        return Ok(Err(Lane::Large));
    }
    if is_lazy {
        return Ok(Ok(lazy_result(state.view.list(range).or_status()?)));
    }
    let response = state.view.range_if_cached(range).or_status()?;
    Ok(response.map(RangeResult::Materialized).ok_or(Lane::Cold))
}

async fn read_on_blocking_pool(
    state: &ServerState,
    range: pb::RangeRequest,
    form: Form,
    lane: Lane,
) -> Result<(RangeResult, Option<Permit>), Status> {
    let read = budget::read(state, lane, move |view, reservation| {
        if lane == Lane::Cold {
            let result = RangeResult::Materialized(view.range(&range)?);
            return Ok(reservation.cover(result.memory_bytes()).map(|()| result));
        }
        let rows = view.list(&range)?;
        let listings = std::slice::from_ref(&rows);
        let is_streamed = form.streams(listings);
        match reservation.cover(budget::memory_bytes(listings, is_streamed)) {
            None => Ok(None),
            Some(()) if is_streamed => Ok(Some(lazy_result(rows))),
            Some(()) => Ok(Some(RangeResult::Materialized(rows.decode_all()?))),
        }
    });
    read.await
}

fn lazy_result(rows: Listing) -> RangeResult {
    let header = Some(rows.header());
    RangeResult::Lazy(LazyRangeResponse { header, rows })
}

/// Returns an upper bound on the number of key-value pairs that the range request reads. Returns 1
/// for a `count_only` request, because such a request reads no values however large its range is.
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
    let counted = state.view.range(&count).or_status()?;
    Ok(counted.count)
}

/// Returns whether the client accepts a compressed response.
pub(super) fn is_compressed<T>(request: &Request<T>) -> bool {
    let metadata = request.metadata();
    metadata.contains_key(compression::ACCEPT_ENCODING)
}

fn form<T>(request: &Request<T>) -> Form {
    match is_compressed(request) {
        true => Form::Compressed,
        false => Form::Streamed,
    }
}
