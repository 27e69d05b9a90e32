//! Submits requests to Raft: proposals for writes, and ReadIndex for linearizable reads.

use bytes::Bytes;
use prost::Message as _;
use quorate_core::apply::entry;
use quorate_core::auth::Identity;
use quorate_core::boundary::{Request, Response};
use quorate_core::error::RequestError;
use quorate_core::types::Ticket;
use quorate_proto::{encode_entry, etcdserverpb as pb};
use tonic::Status;

use super::caller::Caller;
use super::{mismatch, status};
use crate::event_loop::EventLoop;
use crate::state::ServerState;

/// Proposes a request on behalf of `caller` and waits until it is applied. `fill` must set exactly
/// one request field.
pub(super) async fn propose(
    caller: &Caller,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<Response, Status> {
    let ticket = caller.event_loop().take_ticket();
    propose_with_ticket(ticket, caller, fill).await
}

/// Like [`propose`], but uses a ticket (request ID) that was allocated in advance.
pub(super) async fn propose_with_ticket(
    ticket: Ticket,
    caller: &Caller,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<Response, Status> {
    let identity = caller.identity().await.map_err(|error| status(&error))?;
    let entry = encode(caller.state(), ticket, identity.unwrap_or_default(), fill)?;
    caller
        .event_loop()
        .request_with_ticket(ticket, Request::Propose(entry))
        .await
        .map_err(|error| {
            if error == RequestError::Timeout {
                caller.state().metrics.proposals_failed.increment();
            }
            status(&error)
        })
}

/// Proposes a request without waiting for the result, and ignores any error.
pub(super) fn propose_detached(
    event_loop: &EventLoop,
    identity: Identity,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) {
    let ticket = event_loop.take_ticket();
    if let Ok(entry) = encode(event_loop.state(), ticket, identity, fill) {
        drop(event_loop.request_with_ticket(ticket, Request::Propose(entry)));
    }
}

/// Encodes a request as a Raft entry and validates it. This is a separate, synchronous function so
/// that the proposal's future does not hold the large `InternalRaftRequest`.
fn encode(
    state: &ServerState,
    ticket: Ticket,
    identity: Identity,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<Bytes, Status> {
    let mut internal = pb::InternalRaftRequest {
        header: Some(pb::RequestHeader {
            id: ticket.0,
            username: identity.user,
            auth_revision: identity.revision,
        }),
        ..pb::InternalRaftRequest::default()
    };
    fill(&mut internal);
    let is_put = internal.put.is_some();
    let entry = Bytes::from(match is_put {
        true => internal.encode_to_vec(),
        false => encode_entry(internal),
    });
    if entry.len() > state.limits.request_bytes_max {
        return Err(status(&RequestError::RequestTooLarge));
    }
    // Validation decodes the entry again, so skip it for puts: they have no nesting to check, and
    // they make up nearly all entries.
    if !is_put {
        entry::check(&entry).map_err(|error| status(&error))?;
    }
    Ok(entry)
}

/// Waits until the local store reflects everything that was committed before this call (ReadIndex).
pub(super) async fn read_index(event_loop: &EventLoop) -> Result<(), Status> {
    match event_loop.request(Request::ReadIndex).await {
        Ok(Response::ReadReady) => Ok(()),
        Ok(_) => Err(mismatch()),
        Err(error) => {
            let metrics = &event_loop.state().metrics;
            let counter = match error {
                RequestError::Timeout => &metrics.read_indexes_slow,
                _ => &metrics.read_indexes_failed,
            };
            counter.increment();
            Err(status(&error))
        }
    }
}
