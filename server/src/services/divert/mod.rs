//! Diverts clients to other members while this member cannot serve.
//!
//! A call that needs a quorum is rejected in the way that makes its client library retry:
//!
//! | Client | Rejection | Retries |
//! |---|---|---|
//! | etcd's Go client | `Unavailable` with [`GO_CLIENT_RETRY`] | Up to 100 attempts |
//! | grpc-java | HTTP/2 `REFUSED_STREAM` | One |
//!
//! Clients repeat even writes after these, so **a call must be rejected before any part of it is
//! executed**. gRPC core (Python, C++) and tonic retry neither, so their calls wait as in etcd.
//! `GOAWAY` would not help: the client reconnects, and the port must stay open for `Status`.
//!
//! A watch is never diverted. This member cannot know whether the others have compacted the
//! revision at which it would resume, and the Go client closes its watches for good if the login
//! for a new stream fails.

mod retries;

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{HeaderMap, Request};
use quorate_core::request::{is_read_only, is_serializable};
use quorate_net::grpc::{deadline, metadata};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::read::decode;
use tonic::Status;
use tonic::body::Body;

use self::retries::{Fingerprint, Library, Retries};
use super::Services;
use super::caller::Caller;
use super::unary::{self, Reply, RequestBody};
use crate::clock::stopwatch;
use crate::rpc::{MethodType, Rpc};
use crate::state::ServerState;

/// The Go client takes this message as proof that a write was not sent (`isSafeRetryMutableRPC`).
const GO_CLIENT_RETRY: &str = "there is no connection available";

/// Decides which calls of one connection to divert.
#[derive(Clone, Debug, Default)]
pub(crate) struct Diverter(Arc<Mutex<Retries>>);

impl Diverter {
    /// Returns the client's library if this call must go through [`Self::serve`].
    pub(crate) fn candidate(state: &ServerState, rpc: Rpc, headers: &HeaderMap) -> Option<Library> {
        if !state.availability().diverts_calls() || rpc.method_type() != MethodType::Unary {
            return None;
        }
        library(headers)
    }

    /// Rejects a call, or serves it if it needs no quorum or its client has no alternative.
    pub(crate) async fn serve(
        self,
        services: Arc<Services>,
        rpc: Rpc,
        library: Library,
        mut request: Box<Request<impl RequestBody>>,
    ) -> Reply {
        let state = services.event_loop().state();
        let timeout = metadata::find(request.headers(), deadline::HEADER);
        let timeout = timeout.and_then(|it| deadline::parse(it.to_str().ok()?));
        let deadline = timeout.map_or(Duration::ZERO, |it| stopwatch().saturating_add(it));
        let reject = |message: Bytes| {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((rpc.name(), &message));
            let mut retries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let call = Fingerprint { hash, deadline };
            (needs_quorum(rpc, message) && retries.rejects(stopwatch(), library, call))
                .then_some(())
        };
        let bytes_max = state.limits.receive_bytes_max();
        if let Err(consumed) = unary::read_with(request.body_mut(), bytes_max, reject).await {
            let Ok(response) = services
                .call(request.map(|rest| consumed.prepend_to(rest)))
                .await;
            return Reply::Http(response);
        }
        state.availability().count_diverted();
        match library {
            Library::EtcdGo => {
                Reply::Http(Status::unavailable(GO_CLIENT_RETRY).into_http::<Body>())
            }
            Library::GrpcJava => Reply::Refused,
        }
    }
}

/// Returns whether the client reopens a failed keep-alive stream without reporting an error to the
/// application.
pub(super) fn reopens_streams(headers: &HeaderMap) -> bool {
    library(headers) == Some(Library::EtcdGo)
}

/// Completes once a pending lease renewal should move to another member. A renewal needs only a
/// path to the leader, so it can succeed on a member that cannot serve other calls.
pub(super) async fn renewal_stuck(state: &ServerState) {
    let availability = state.availability();
    loop {
        availability.wait_for_serving(false).await;
        // A quarter of an election timeout covers two round trips to a leader. Without a leader,
        // the wait only paces the Go client's `KeepAliveOnce`, which retries without backoff.
        let fraction = if state.leader().is_some() { 4 } else { 20 };
        let delay = state.limits.election_timeout() / fraction;
        let recovered = tokio::time::timeout(delay, availability.wait_for_serving(true));
        if recovered.await.is_err() {
            return;
        }
    }
}

/// Completes if this member is slow to apply the caller's login. Another member has issued the
/// token, so that member is ahead and can serve the caller.
pub(super) async fn login_missing(caller: &Caller) {
    tokio::time::sleep(caller.state().limits.election_timeout() / 4).await;
    if caller.identity().now_or_never().is_some() {
        std::future::pending().await
    }
}

/// Returns the error that makes the Go client reopen a stream.
pub(super) fn end_stream(state: &ServerState) -> Status {
    state.availability().count_diverted();
    Status::unavailable(GO_CLIENT_RETRY)
}

fn library(headers: &HeaderMap) -> Option<Library> {
    let agent = metadata::find(headers, "user-agent")?.to_str().ok()?;
    if agent.contains("grpc-go/") && metadata::find(headers, "client-api-version").is_some() {
        return Some(Library::EtcdGo);
    }
    agent.contains("grpc-java-").then_some(Library::GrpcJava)
}

/// Returns whether a unary call needs a quorum, and can be served by any member.
fn needs_quorum(rpc: Rpc, message: Bytes) -> bool {
    match rpc {
        Rpc::Range => decode(message).is_ok_and(|it: pb::RangeRequest| !it.serializable),
        Rpc::Txn => decode(message)
            .is_ok_and(|it: pb::TxnRequest| !(is_read_only(&it) && is_serializable(&it))),
        Rpc::MemberList => decode(message).is_ok_and(|it: pb::MemberListRequest| it.linearizable),
        Rpc::Status
        | Rpc::Defragment
        | Rpc::Hash
        | Rpc::HashKv
        | Rpc::MoveLeader
        | Rpc::LeaseLeases
        | Rpc::PrefixLoad
        | Rpc::PrefixSpace
        | Rpc::HealthCheck
        | Rpc::HealthList => false,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::availability::Availability;
    use quorate_testkit::requests::as_go_client;

    use super::*;

    #[test]
    fn leader_diverts_calls_while_it_yields_but_still_reports_that_it_serves() {
        let state = crate::event_loop::tests::state(Default::default());
        let go = as_go_client(tonic::Request::new(()));
        for is_yielding in [false, true, false] {
            let mut availability = Availability::default();
            availability.is_yielding = is_yielding;
            state.availability().publish(availability);
            let library = Diverter::candidate(&state, Rpc::Put, go.metadata().as_ref());
            assert_eq!(library.is_some(), is_yielding);
            assert!(state.availability().can_serve());
        }
    }
}
