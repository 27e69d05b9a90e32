//! The way of a request into the log and of a read past it.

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

/// Puts a request through the log in the name of its caller. `fill` sets the one request in it.
pub(super) async fn propose(
    caller: &Caller,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<Response, Status> {
    let ticket = caller.event_loop().take_ticket();
    propose_with_ticket(ticket, caller, fill).await
}

/// The same under a ticket drawn before.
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

/// Puts a request through the log without waiting for what becomes of it.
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

/// The log entry of a request. Not part of the future, which would hold the large message for its whole life.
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
    // A put is flat, and what nearly all entries are: only for others the look costs nothing that counts.
    if !is_put {
        entry::check(&entry).map_err(|error| status(&error))?;
    }
    Ok(entry)
}

/// Waits until a read of the view sees everything that was committed when this was called.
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
