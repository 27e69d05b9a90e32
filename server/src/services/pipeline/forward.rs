//! Forwards leader-only requests (lease renewal, lease TTL and learner promotion) to the leader's
//! peer port, or handles them locally if this member is the leader.
//!
//! A request never waits for a former leader: it moves to the new leader as soon as one is known.

use std::sync::Arc;

use http::{HeaderValue, StatusCode};
use quorate_core::decisions::timeouts;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{LeaseId, MemberId};
use quorate_core::protocol::interface::{Request, Response};
use quorate_net::peer::{CallError, Transport};
use quorate_proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::mismatch_error;
use crate::event_loop::EventLoop;
use crate::state::ServerState;

/// Renews a lease and returns its granted TTL, or 0 if the lease is unknown or expired.
pub(crate) async fn renew(event_loop: &EventLoop, id: LeaseId) -> Result<i64, RequestError> {
    let local = || async move {
        match event_loop.request(Request::LeaseRenew(id)).await? {
            Response::LeaseRenewed { ttl } => Ok(ttl),
            _ => Err(mismatch_error()),
        }
    };
    let remote =
        move |peers: Arc<Transport>, leader| async move { peers.lease_renew(leader, id).await };
    match call_leader(event_loop, local, remote, unknown_lease).await {
        Err(RequestError::LeaseNotFound) => Ok(0),
        renewed => renewed,
    }
}

/// Returns the remaining TTL of a lease. The caller must fill in the response header.
pub(crate) async fn time_to_live(
    event_loop: &EventLoop,
    request: &pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, RequestError> {
    let (id, keys) = (LeaseId(request.id), request.keys);
    let local = || async move {
        let node_request = Request::LeaseTimeToLive { id, keys };
        match event_loop.request(node_request).await? {
            Response::LeaseTimeToLive(response) => Ok(response),
            _ => Err(mismatch_error()),
        }
    };
    let remote = move |peers: Arc<Transport>, leader| async move {
        peers.lease_time_to_live(leader, id, keys).await
    };
    let result = call_leader(event_loop, local, remote, unknown_lease).await;
    result.or_else(|error| unknown_lease_to_response(request.id, error))
}

/// Converts a "lease not found" error, which an etcd leader returns to its peers, to the response
/// with TTL -1 that clients expect.
fn unknown_lease_to_response(
    id: i64,
    error: RequestError,
) -> Result<pb::LeaseTimeToLiveResponse, RequestError> {
    match error {
        RequestError::LeaseNotFound => Ok(pb::LeaseTimeToLiveResponse {
            id,
            ttl: -1,
            ..pb::LeaseTimeToLiveResponse::default()
        }),
        error => Err(error),
    }
}

/// Promotes a learner through the leader, because only the leader knows the learner's replication
/// progress.
///
/// Fails with `PermissionDenied` if the leader cannot authorize the caller. A client certificate
/// cannot be forwarded, a leader that has restarted does not know older simple tokens, and older
/// etcd leaders ignore the forwarded token.
pub(crate) async fn promote<F: Future<Output = Result<Vec<pb::Member>, RequestError>>>(
    event_loop: &EventLoop,
    learner: MemberId,
    token: Option<HeaderValue>,
    local: impl Fn() -> F,
) -> F::Output {
    let state = event_loop.state();
    let needs_login = state.guard.rules.is_enabled();
    if needs_login && token.is_none() && state.leader() != Some(state.member) {
        return Err(RequestError::PermissionDenied);
    }
    let remote = |peers: Arc<Transport>, leader| {
        let token = token.clone();
        async move { peers.promote(leader, learner, token).await }
    };
    let permanent_error = |error: &CallError| match error {
        // The peer protocol has no status of its own for rejected credentials.
        CallError::Refused {
            status: StatusCode::INTERNAL_SERVER_ERROR,
            ..
        } if needs_login => Some(RequestError::PermissionDenied),
        _ => promotion_error(error),
    };
    call_leader(event_loop, local, remote, permanent_error).await
}

fn promotion_error(error: &CallError) -> Option<RequestError> {
    match error {
        CallError::NotFound(_) => Some(RequestError::MemberNotFound),
        CallError::Refused { status, text } if *status == StatusCode::PRECONDITION_FAILED => {
            let not_ready = RequestError::LearnerNotReady;
            Some(if text == not_ready.message() {
                not_ready
            } else {
                RequestError::MemberNotLearner
            })
        }
        _ => None,
    }
}

fn unknown_lease(error: &CallError) -> Option<RequestError> {
    matches!(error, CallError::NotFound(_)).then_some(RequestError::LeaseNotFound)
}

/// Calls `local` if this member is the leader, and `remote` otherwise. Retries the call until one
/// of the following happens:
///
/// - The leader responds.
/// - The call fails with an error for which `permanent_error` returns `Some`, because a retry would
///   not help.
/// - The request timeout expires.
async fn call_leader<T, Local, Remote>(
    event_loop: &EventLoop,
    local: impl Fn() -> Local,
    remote: impl Fn(Arc<Transport>, MemberId) -> Remote,
    permanent_error: impl Fn(&CallError) -> Option<RequestError>,
) -> Result<T, RequestError>
where
    Local: Future<Output = Result<T, RequestError>>,
    Remote: Future<Output = Result<T, CallError>>,
{
    let state = event_loop.state();
    let deadline = Instant::now() + state.limits.request_timeout;
    loop {
        match (state.leader(), event_loop.peers()) {
            (Some(leader), _) if leader == state.member => match local().await {
                // These errors are transient, so retry. Either leadership has just changed, or this
                // member is overloaded, for example by a burst of lease renewals.
                Err(
                    RequestError::NotLeader
                    | RequestError::LeaderChanged
                    | RequestError::RequestTooManyRequests,
                ) => {}
                result => return result,
            },
            (Some(leader), Some(peers)) => {
                let result = tokio::select! {
                    biased;
                    result = remote(Arc::clone(peers), leader) => Some(result),
                    () = leader_replaced(state, leader) => None,
                    () = sleep_until(deadline) => None,
                };
                match result {
                    Some(Ok(response)) => return Ok(response),
                    Some(Err(error)) => {
                        if let Some(permanent) = permanent_error(&error) {
                            return Err(permanent);
                        }
                        debug!(
                            leader = leader.0,
                            %error,
                            "cannot forward the request to the leader"
                        );
                    }
                    None => {}
                }
            }
            _ => {}
        }
        if Instant::now() >= deadline {
            return Err(if state.leader().is_none() {
                RequestError::NoLeader
            } else {
                RequestError::Timeout
            });
        }
        sleep(timeouts::FORWARD_RETRY).await;
    }
}

/// Completes once a member other than `leader` is known to lead. Until then, `leader` may still
/// respond.
async fn leader_replaced(state: &ServerState, leader: MemberId) {
    let is_replaced = |current: &Option<MemberId>| current.is_some_and(|current| current != leader);
    // The wait cannot fail, because `state` owns the sender.
    let _ = state.watch_leader().wait_for(is_replaced).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_unknown_to_an_etcd_leader_is_reported_as_expired() {
        // An etcd leader reports an unknown lease on its peer port with HTTP 404.
        let permanent = unknown_lease(&CallError::NotFound("lease not found".to_owned())).unwrap();
        let response = unknown_lease_to_response(7, permanent).unwrap();
        assert_eq!(
            (response.id, response.ttl, response.granted_ttl),
            (7, -1, 0)
        );
        let late = unknown_lease_to_response(7, RequestError::Timeout);
        assert_eq!(late, Err(RequestError::Timeout));
    }
}
