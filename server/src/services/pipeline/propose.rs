//! Submits requests to Raft: proposals for writes, and ReadIndex for linearizable reads.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::Ticket;
use quorate_core::protocol::interface::{Request, Response};
use quorate_core::state::apply::entry;
use quorate_core::state::auth::Identity;
use quorate_core::store::request::footprint::Footprint;
use quorate_proto::{encode_entry, etcdserverpb as pb};
use tokio::time::timeout;
use tonic::Status;

use super::caller::Caller;
use super::{OrStatus as _, budget, mismatch, mismatch_error};
use crate::admission::accounting::current_source;
use crate::admission::{Gate, proposal_cost};
use crate::event_loop::EventLoop;
use crate::host::lock;
use crate::state::ServerState;

/// A gRPC response that is built from the result of an applied proposal.
pub(crate) trait FromApplied: Sized {
    /// Extracts the gRPC response from `applied`, and completes its header from `state`. Returns
    /// `None` if `applied` is the result of a different type of request.
    fn from_applied(applied: Response, state: &ServerState) -> Option<Self>;
}

/// Discards the result, for callers that only need to know that the proposal was applied.
impl FromApplied for () {
    fn from_applied(_: Response, _: &ServerState) -> Option<Self> {
        Some(())
    }
}

/// Implements [`FromApplied`] for each listed protobuf response type. In
/// `Type: pattern => expression`, `pattern` matches the state machine's result and `expression`
/// builds the response from it.
macro_rules! from_applied {
    ($($message:ident: $pattern:pat => $response:expr,)*) => {$(
        impl FromApplied for pb::$message {
            fn from_applied(applied: Response, state: &ServerState) -> Option<Self> {
                let $pattern = applied else { return None };
                let mut response = $response;
                state.fill(&mut response.header);
                Some(response)
            }
        }
    )*};
}

from_applied! {
    PutResponse: Response::Put(response) => response,
    DeleteRangeResponse: Response::DeleteRange(response) => response,
    TxnResponse: Response::Txn(response) => response,
    CompactionResponse: Response::Compact(response) => response,
    LeaseGrantResponse: Response::LeaseGrant(response) => response,
    LeaseRevokeResponse: Response::LeaseRevoke(response) => response,
    AlarmResponse: Response::Alarm(response) => response,
    AuthenticateResponse: Response::Authenticate(response) => response,
    AuthStatusResponse: Response::AuthStatus(response) => response,
    AuthUserGetResponse: Response::UserGet(response) => response,
    AuthUserListResponse: Response::UserList(response) => response,
    AuthRoleGetResponse: Response::RoleGet(response) => response,
    AuthRoleListResponse: Response::RoleList(response) => response,
    AuthEnableResponse: Response::AuthChanged(it) => Self { header: Some(it) },
    AuthDisableResponse: Response::AuthChanged(it) => Self { header: Some(it) },
    AuthUserAddResponse: Response::AuthChanged(it) => Self { header: Some(it) },
    AuthUserDeleteResponse: Response::AuthChanged(it) => Self { header: Some(it) },
    AuthUserChangePasswordResponse: Response::AuthChanged(it) => Self { header: Some(it) },
    AuthUserGrantRoleResponse: Response::AuthChanged(it) => Self { header: Some(it) },
    AuthUserRevokeRoleResponse: Response::AuthChanged(it) => Self { header: Some(it) },
    AuthRoleAddResponse: Response::AuthChanged(it) => Self { header: Some(it) },
    AuthRoleDeleteResponse: Response::AuthChanged(it) => Self { header: Some(it) },
    AuthRoleGrantPermissionResponse: Response::AuthChanged(it) => Self { header: Some(it) },
    AuthRoleRevokePermissionResponse: Response::AuthChanged(it) => Self { header: Some(it) },
}

/// Proposes a request on behalf of `caller`, waits until it is applied, and returns its response.
/// `fill` must set exactly one request field.
pub(crate) async fn propose<R: FromApplied>(
    caller: &Caller,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<R, Status> {
    let ticket = caller.event_loop().take_ticket();
    propose_with_ticket(ticket, caller, fill).await
}

/// Like [`propose`], but uses a ticket (request ID) that was allocated in advance.
pub(crate) async fn propose_with_ticket<R: FromApplied>(
    ticket: Ticket,
    caller: &Caller,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<R, Status> {
    let applied = match submit(ticket, caller, fill).await {
        // This is etcd's error, after which the Go client repeats even a write.
        Err(RequestError::NotProposed) if caller.is_etcd_go => {
            return Err(Status::deadline_exceeded("context deadline exceeded"));
        }
        applied => applied.or_status()?,
    };
    R::from_applied(applied, caller.state()).ok_or_else(mismatch)
}

/// Like [`propose`], for a request of the member itself. Returns `false` if it fails with `benign`.
pub(crate) async fn propose_unless(
    benign: RequestError,
    caller: &Caller,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<bool, Status> {
    match submit(caller.event_loop().take_ticket(), caller, fill).await {
        Err(error) if error == benign => Ok(false),
        applied => applied.map(|_| true).or_status(),
    }
}

async fn submit(
    ticket: Ticket,
    caller: &Caller,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<Response, RequestError> {
    let (event_loop, state) = (caller.event_loop(), caller.state());
    let identity = caller.identity().await?;
    let (entry, footprint, _claims) = encode(state, ticket, identity.unwrap_or_default(), fill)?;
    let demand = Demand {
        gate: &state.gates.proposals,
        cost: proposal_cost(entry.len(), footprint),
        request_bytes: entry.len() as u64,
        response_bytes: budget::write_response_bytes(footprint),
    };
    let applied = send(event_loop, ticket, Request::Propose(entry), demand).await;
    if matches!(
        applied,
        Err(RequestError::Timeout | RequestError::NotProposed)
    ) {
        state.metrics.proposals_failed.increment();
    }
    applied
}

/// The keys that a transaction in flight compares and changes. See [`Footprint::expected`].
struct Claims<'a> {
    state: &'a ServerState,
    keys: Vec<Bytes>,
}

impl Claims<'_> {
    /// Returns `false` if another transaction holds `key`.
    fn claim(&mut self, key: &[u8]) -> bool {
        // A slice would keep the whole request in memory.
        let key = Bytes::copy_from_slice(key);
        let was_free = lock(&self.state.claimed_keys).insert(key.clone());
        if was_free {
            self.keys.push(key.clone());
        }
        self.keys.contains(&key)
    }
}

impl Drop for Claims<'_> {
    fn drop(&mut self) {
        for key in &self.keys {
            lock(&self.state.claimed_keys).remove(key);
        }
    }
}

/// The resources that a request needs before the node receives it.
struct Demand<'a> {
    gate: &'a Gate,
    cost: u64,
    request_bytes: u64,
    /// The memory to reserve until the response exists. An applied write cannot wait for it.
    response_bytes: Option<u64>,
}

/// Sends `request` to the node once it is admitted. The wait counts toward its timeout.
async fn send(
    event_loop: &EventLoop,
    ticket: Ticket,
    request: Request,
    demand: Demand<'_>,
) -> Result<Response, RequestError> {
    let (state, source) = (event_loop.state(), current_source());
    let (gate, responses) = (demand.gate, &state.gates.responses);
    let writes = source.for_writes();
    // The reservation is held until the response exists.
    let memory = demand
        .response_bytes
        .and_then(|bytes| responses.try_acquire(writes, bytes));
    let missing_bytes = demand.response_bytes.filter(|_| memory.is_none());
    if missing_bytes.is_none()
        && let Some(permit) = gate.try_acquire(source, demand.cost)
    {
        return event_loop
            .request_with_ticket(ticket, request, Some(permit))
            .await;
    }
    let waiting = async {
        let size = demand.request_bytes;
        let _memory = match missing_bytes {
            Some(bytes) => Some(responses.acquire_for(writes, bytes, size).await?),
            None => memory,
        };
        let permit = gate.acquire_for(source, demand.cost, size).await?;
        event_loop
            .request_with_ticket(ticket, request, Some(permit))
            .await
    };
    // Boxed so that the timer does not enlarge the future of every request.
    let result = Box::pin(timeout(state.limits.request_timeout, waiting)).await;
    result.unwrap_or(Err(RequestError::Timeout))
}

/// Proposes a request without waiting for the result, and ignores any error.
pub(crate) fn propose_detached(
    event_loop: &EventLoop,
    identity: Identity,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) {
    let ticket = event_loop.take_ticket();
    if let Ok((entry, ..)) = encode(event_loop.state(), ticket, identity, fill) {
        event_loop
            .request_with_ticket(ticket, Request::Propose(entry), None)
            .detach();
    }
}

/// Encodes a request as a Raft entry, validates it, and returns it with its footprint. This
/// is a separate, synchronous function so that the large `InternalRaftRequest` is not stored in the
/// caller's future.
fn encode(
    state: &ServerState,
    ticket: Ticket,
    identity: Identity,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<(Bytes, Footprint, Claims<'_>), RequestError> {
    let mut internal = pb::InternalRaftRequest {
        header: Some(pb::RequestHeader {
            id: ticket.0,
            username: identity.user,
            auth_revision: identity.revision,
        }),
        ..pb::InternalRaftRequest::default()
    };
    fill(&mut internal);
    let mut footprint = Footprint::of_write(&internal, &state.view);
    let mut claims = Claims {
        state,
        keys: Vec::new(),
    };
    if let Some(txn) = &internal.txn {
        footprint = footprint.expected(txn, &state.view, |key| claims.claim(key));
    }
    let is_put = internal.put.is_some();
    let entry = Bytes::from(match is_put {
        true => internal.encode_to_vec(),
        false => encode_entry(internal),
    });
    if entry.len() > state.limits.request_bytes_max {
        return Err(RequestError::RequestTooLarge);
    }
    // Check that every member will be able to apply the entry. This check has to decode the entry
    // again, so skip it for puts. A put has no nested messages whose depth could be a problem, and
    // nearly all entries are puts.
    if !is_put {
        entry::check(&entry)?;
    }
    Ok((entry, footprint, claims))
}

/// Waits until the local store reflects everything that was committed before this call (ReadIndex).
pub(crate) async fn read_index(event_loop: &EventLoop) -> Result<(), Status> {
    try_read_index(event_loop).await.or_status()
}

/// Like [`read_index`], for a call that no client retries. It tries again after a timeout, because
/// etcd keeps such a read waiting for up to two request timeouts.
pub(crate) async fn read_index_for_stream(event_loop: &EventLoop) -> Result<(), Status> {
    match try_read_index(event_loop).await {
        Err(RequestError::Timeout) => read_index(event_loop).await,
        result => result.or_status(),
    }
}

async fn try_read_index(event_loop: &EventLoop) -> Result<(), RequestError> {
    let state = event_loop.state();
    if state.skips_read_index.load(Ordering::Acquire) {
        return Ok(());
    }
    let demand = Demand {
        gate: &state.gates.read_indexes,
        cost: 1,
        request_bytes: 0,
        response_bytes: None,
    };
    match send(
        event_loop,
        event_loop.take_ticket(),
        Request::ReadIndex,
        demand,
    )
    .await
    {
        Ok(Response::ReadReady) => Ok(()),
        Ok(_) => Err(mismatch_error()),
        Err(error) => {
            let metrics = &state.metrics;
            let counter = match error {
                RequestError::Timeout => &metrics.read_indexes_slow,
                _ => &metrics.read_indexes_failed,
            };
            counter.increment();
            Err(error)
        }
    }
}
