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
//! No library retries a server-streaming call, such as `RangeStream`, so it waits too.
//!
//! A watch is never diverted. This member cannot know whether the others have compacted the
//! revision at which it would resume, and the Go client closes its watches for good if the login
//! for a new stream fails.

use http::HeaderMap;
use quorate_core::decisions::clients::{GO_CLIENT_RETRY, KeepAliveStream, Library};
use quorate_core::primitives::types::MemberId;
use quorate_net::grpc::metadata;
use quorate_net::peer::Transport;
use tokio::time::Instant;
use tonic::Status;

use super::caller::Caller;
use crate::state::ServerState;

/// Returns whether the client reopens a failed keep-alive stream without reporting an error to the
/// application.
pub(crate) fn reopens_streams(headers: &HeaderMap) -> bool {
    library(headers) == Some(Library::EtcdGo)
}

/// Completes once a pending lease renewal on `stream` should move to another member.
///
/// The Go client logs in again for a new stream, which can block on a member that cannot commit.
/// A session with a token therefore stays if this member reaches every possible next leader.
pub(crate) async fn renewal_stuck(caller: &Caller, stream: KeepAliveStream) {
    let state = caller.state();
    let (availability, election) = (state.availability(), state.limits.election_timeout());
    if !stream.may_move(state.leader() == Some(state.member)) {
        return std::future::pending().await;
    }
    loop {
        availability.wait_for_serving(false).await;
        let (since, needs_login) = (
            Instant::now(),
            stream.is_session && caller.token().is_some(),
        );
        let pinged = caller.event_loop().peers().filter(|_| needs_login);
        pinged.inspect(|peers| peers.ping_peers());
        let delay = stream.move_delay(state.leader().is_some(), election);
        let recovered = tokio::time::timeout(delay, availability.wait_for_serving(true));
        if recovered.await.is_err() && !pinged.is_some_and(|it| reaches_voters(state, it, since)) {
            return;
        }
    }
}

/// Returns whether all other voters have responded to a ping `since` then.
fn reaches_voters(state: &ServerState, peers: &Transport, since: Instant) -> bool {
    let status = state.status();
    let voters = status.members.iter().filter(|it| !it.is_learner);
    voters
        .map(|it| MemberId(it.id))
        .all(|it| it == state.member || peers.has_responded_since(it, since))
}

/// Completes if this member is slow to apply the caller's login. Another member has issued the
/// token, so that member is ahead and can serve the caller.
pub(crate) async fn login_missing(caller: &Caller) {
    tokio::time::sleep(caller.state().limits.election_timeout() / 4).await;
    if !caller.awaits_login() {
        std::future::pending().await
    }
}

/// Returns the error that makes the Go client reopen a stream.
pub(crate) fn end_stream(state: &ServerState) -> Status {
    state.availability().count_diverted();
    Status::unavailable(GO_CLIENT_RETRY)
}

pub(crate) fn library(headers: &HeaderMap) -> Option<Library> {
    let agent = metadata::find(headers, "user-agent")?.to_str().ok()?;
    if agent.contains("grpc-go/") && metadata::find(headers, "client-api-version").is_some() {
        return Some(Library::EtcdGo);
    }
    agent.contains("grpc-java-").then_some(Library::GrpcJava)
}
