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

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::HeaderMap;
use quorate_core::error::RequestError;
use quorate_net::grpc::metadata;
use tonic::Status;

use super::caller::Caller;
use super::status;
use crate::state::ServerState;

/// The Go client takes this message as proof that a write was not sent (`isSafeRetryMutableRPC`).
pub(crate) const GO_CLIENT_RETRY: &str = "there is no connection available";

/// A client library that can safely repeat a write on another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Library {
    /// etcd's Go client, which retries many times.
    EtcdGo,
    /// grpc-java, which retries once.
    GrpcJava,
}

/// Returns whether the client reopens a failed keep-alive stream without reporting an error to the
/// application.
pub(crate) fn reopens_streams(headers: &HeaderMap) -> bool {
    library(headers) == Some(Library::EtcdGo)
}

/// Runs a step of a server-streaming call, but fails if it is stuck on a member that cannot serve.
/// No library retries such a call, so only a quick error lets its caller try another member.
pub(crate) async fn unless_stuck<T>(
    state: &ServerState,
    step: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    tokio::select! {
        biased;
        result = step => result,
        () = stuck(state) => {
            state.availability().count_diverted();
            Err(status(&RequestError::NoLeader))
        }
    }
}

/// Completes once a pending lease renewal should move to another member. A renewal needs only a
/// path to the leader, so it can succeed on a member that cannot serve other calls.
///
/// The renewal stays while `connection` may be waiting for a lock. Its watch does not move, so a
/// client that kept its lease would get the lock without knowing, and block the whole queue.
pub(crate) async fn renewal_stuck(
    caller: &Caller,
    connection: Option<u64>,
    history: &RenewalHistory,
) {
    let awaits_lock = |it| {
        caller
            .event_loop()
            .watches(|watches| watches.may_await_lock(it))
    };
    stuck(caller.state()).await;
    while connection.is_some_and(awaits_lock) && !history.may_survive_on_etcd(caller.state()) {
        tokio::time::sleep(caller.state().limits.election_timeout()).await;
        stuck(caller.state()).await;
    }
}

/// The renewals that a keep-alive stream has completed.
#[derive(Debug)]
pub(crate) struct RenewalHistory {
    /// Whether this member was the leader at the last renewal, or else when the stream opened.
    was_leader: AtomicBool,
    /// The longest TTL in seconds, or 0 before the first renewal.
    ttl_max: AtomicU64,
}

impl RenewalHistory {
    pub(crate) fn new(state: &ServerState) -> Self {
        Self {
            was_leader: AtomicBool::new(state.leader() == Some(state.member)),
            ttl_max: AtomicU64::new(0),
        }
    }

    pub(crate) fn record(&self, state: &ServerState, ttl: i64) {
        let is_leader = state.leader() == Some(state.member);
        self.was_leader.store(is_leader, Relaxed);
        self.ttl_max.fetch_max(ttl.max(0).unsigned_abs(), Relaxed);
    }

    /// Returns whether etcd could keep a lease of this stream. Its leader renews leases until it
    /// steps down, so they can outlast the `no leader` error that moves their stream. A renewal
    /// here needs a quorum, so it must move sooner to keep those leases.
    fn may_survive_on_etcd(&self, state: &ServerState) -> bool {
        let ttl = Duration::from_secs(self.ttl_max.load(Relaxed));
        // A stream that has just moved can return before this member steps down.
        self.was_leader.load(Relaxed) && (ttl.is_zero() || ttl > state.limits.leader_loss)
    }
}

/// Completes once the member has been unable to serve for a moment.
async fn stuck(state: &ServerState) {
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
