//! Periodic health probe that checks whether a peer is up, and measures the round-trip time and the
//! clock drift.
//!
//! Each probe also opens a new connection, and checks which member responds on it. The open ones
//! outlive a change to a certificate, a DNS record or a firewall, so they do not show whether the
//! next reconnect will succeed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::{Method, StatusCode};
use http_body_util::Full;
use jiff::{SignedDuration, Timestamp};
use prost::Message as _;
use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::{Message, MessageType};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::warn;

use super::client::{CallError, PeerClient, request};
use super::endpoint::Endpoint;
use super::identity::X_CLUSTER_ID;
use super::limits::{IO_TIMEOUT, PROBE_INTERVAL};
use super::picker::EndpointPicker;
use super::status::Status;
use super::transport::Shared;
use crate::rt::timeout_at;

/// HTTP path of the probe endpoint.
pub(crate) const PATH: &str = "/raft/probing";

/// The threshold and the interval of the clock drift warning, as in etcd.
const DRIFT_MAX: Duration = Duration::from_secs(1);
const DRIFT_WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// JSON body of a probe response.
#[derive(Debug, Serialize, Deserialize)]
struct Health {
    #[serde(rename = "OK")]
    ok: bool,
    #[serde(rename = "Now")]
    now: String,
}

/// The reason why a probe of one URL failed.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    /// Members fail over to the peer's other URLs, so this is harmless if one of them works.
    #[error("{0}")]
    Unavailable(String),
    /// Requests for the peer go to another server, whichever other URLs work.
    #[error("{url} leads to {responder}")]
    WrongServer {
        url: String,
        responder: &'static str,
    },
}

impl ProbeError {
    const NOT_A_MEMBER: &str = "a server that is not a member's peer port";

    fn wrong_server(endpoint: &Endpoint, responder: &'static str) -> Self {
        let url = endpoint.to_string();
        Self::WrongServer { url, responder }
    }

    fn from_call(endpoint: &Endpoint, error: CallError) -> Self {
        match error {
            // A proxy responds with a 5xx status while the peer is down, as does a rejoining peer.
            CallError::Refused { status, .. } if status.is_server_error() => {
                Self::Unavailable(error.to_string())
            }
            CallError::Refused { .. } | CallError::NotFound(_) | CallError::Malformed(_) => {
                Self::wrong_server(endpoint, Self::NOT_A_MEMBER)
            }
            CallError::UnknownMember | CallError::Unreachable(_) | CallError::Timeout(_) => {
                Self::Unavailable(error.to_string())
            }
        }
    }
}

/// Returns the message with which a probe checks that it has reached `peer`.
///
/// A probe response does not name its sender, but every member, including etcd since 3.5.14,
/// rejects a Raft message that is addressed to another one. The right member ignores this message,
/// because its type is valid only within a node. It has no sender, so that it does not count as a
/// sign of life from this member's Raft thread.
pub(super) fn identity_check(peer: MemberId) -> Message {
    Message {
        r#type: MessageType::MsgUnreachable.into(),
        to: peer.0,
        ..Message::default()
    }
}

/// Returns the body of a probe response, with the current time.
pub(crate) fn response_body() -> Vec<u8> {
    let health = Health {
        ok: true,
        now: format!("{:.9}", Timestamp::now()),
    };
    let mut body = serde_json::to_vec(&health).expect("a probe response always serializes");
    body.push(b'\n');
    body
}

/// Probes the peer every `PROBE_INTERVAL` until the task is aborted.
pub(crate) async fn run(shared: Arc<Shared>, picker: Arc<EndpointPicker>, status: Arc<Status>) {
    let member = status.member();
    let peer = format!("{:x}", member.0);
    let mut next_warning = Instant::now();
    let mut is_misrouted = false;
    loop {
        let (started, sent) = (Instant::now(), Timestamp::now());
        if let Some(endpoint) = picker.pick() {
            let mut health = fetch(&shared.client, &endpoint).await.ok();
            let (round_trip, received) = (started.elapsed(), Timestamp::now());
            // The pooled connection leads to the wrong server too, unless it predates the fault.
            if is_misrouted && health.is_some() {
                let verified = verify(&shared, &shared.client, &endpoint, member).await;
                health = health.filter(|_| verified.is_ok());
            }
            status.record_probe(health.is_some().then_some(round_trip));
            let offset = health.and_then(|it| clock_offset(sent, &it.now, received));
            let drift = offset.map_or(Duration::ZERO, |it| it.unsigned_abs());
            if drift > DRIFT_MAX && started >= next_warning {
                next_warning = started + DRIFT_WARNING_INTERVAL;
                warn!(
                    "remote-peer-id" = peer,
                    "clock-drift" = format!("{drift:?}"),
                    rtt = format!("{round_trip:?}"),
                    "prober found high clock drift"
                );
            }
            // The next probe must be on time. It keeps the pooled connection from closing, and
            // forwarded requests need that connection most when no new one can be opened.
            let reconnected = reconnect(&shared, &picker, member, started + PROBE_INTERVAL).await;
            is_misrouted = matches!(reconnected, Err(ProbeError::WrongServer { .. }));
            let (finished, error) = match reconnected {
                Ok(responded) => (responded, None),
                Err(error) => (Instant::now(), Some(error.to_string())),
            };
            if let Some(reason) = &error
                && offset.is_some()
                && status.probe_summary().connect_error.as_ref() != Some(reason)
            {
                warn!(peer, reason, "failed to dial peer that is still connected");
            }
            status.record_history(finished - started, error, offset.map(|it| it.as_secs_f64()));
        }
        sleep_until(started + PROBE_INTERVAL).await;
    }
}

/// Probes `peer` over new connections, at all of its URLs at once, and returns the time of its
/// first response. One URL must lead to the peer, and none to another server.
///
/// No result aborts the other attempts, because a peer logs an aborted handshake as a rejection.
async fn reconnect(
    shared: &Shared,
    picker: &EndpointPicker,
    peer: MemberId,
    deadline: Instant,
) -> Result<Instant, ProbeError> {
    // A new client has an empty pool, and dropping it closes its connections.
    let client = &PeerClient::with_connector(&shared.connector);
    let attempt = |endpoint| async move {
        fetch(client, &endpoint).await?;
        verify(shared, client, &endpoint, peer).await
    };
    let mut attempts: FuturesUnordered<_> = picker.all().into_iter().map(attempt).collect();
    let (mut responded, mut wrong_server) = (None, None);
    let mut last_error = ProbeError::Unavailable("timed out".to_owned());
    while let Ok(Some(result)) = timeout_at(deadline, attempts.next()).await {
        match result {
            Ok(()) => responded = responded.or(Some(Instant::now())),
            Err(error @ ProbeError::WrongServer { .. }) => wrong_server = Some(error),
            Err(error @ ProbeError::Unavailable(_)) => last_error = error,
        }
    }
    match wrong_server {
        Some(error) => Err(error),
        None => responded.ok_or(last_error),
    }
}

async fn fetch(client: &PeerClient, endpoint: &Endpoint) -> Result<Health, ProbeError> {
    let response = client.get(endpoint, PATH).await;
    let response = response.map_err(|error| ProbeError::from_call(endpoint, error))?;
    let health = serde_json::from_slice::<Health>(&response.body).ok();
    let health = health.filter(|it| it.ok);
    health.ok_or_else(|| ProbeError::wrong_server(endpoint, ProbeError::NOT_A_MEMBER))
}

/// Checks that the server at `endpoint` is the member `peer` of this cluster.
async fn verify(
    shared: &Shared,
    client: &PeerClient,
    endpoint: &Endpoint,
    peer: MemberId,
) -> Result<(), ProbeError> {
    let body = Full::from(identity_check(peer).encode_to_vec());
    let headers = shared.headers.clone();
    let request = request(Method::POST, endpoint.uri("/raft"), headers, body);
    // Only the headers count: etcd rejects the message with status 500, and never ends that body.
    let response = timeout(IO_TIMEOUT, client.http().request(request)).await;
    let response = response
        .map_err(|_| CallError::timed_out())
        .and_then(|it| it.map_err(CallError::unreachable))
        .map_err(|error| ProbeError::from_call(endpoint, error))?;
    let own_cluster = shared.identity.cluster_header();
    let responder = match (response.headers().get(&X_CLUSTER_ID), response.status()) {
        (Some(cluster), _) if *cluster != own_cluster => "a member of another cluster",
        (Some(_), StatusCode::FORBIDDEN | StatusCode::INTERNAL_SERVER_ERROR) => {
            "another member of this cluster"
        }
        (Some(_), StatusCode::NO_CONTENT) => return Ok(()),
        (_, status) => {
            let error = format!("{endpoint} rejects Raft messages with status {status}");
            return Err(ProbeError::Unavailable(error));
        }
    };
    Err(ProbeError::wrong_server(endpoint, responder))
}

/// Returns how far the peer's clock is ahead. The peer read its clock between `sent` and
/// `received`, so only the distance from that interval counts, and latency is not taken for drift.
fn clock_offset(sent: Timestamp, peer_time: &str, received: Timestamp) -> Option<SignedDuration> {
    let peer: Timestamp = peer_time.parse().ok()?;
    Some(peer.duration_since(peer.max(sent).min(received)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_counts_in_both_directions_and_excludes_latency() {
        let [sent, received] = [10, 14].map(|it| Timestamp::from_second(it).unwrap());
        for (peer, seconds) in [
            ("1970-01-01T00:00:07Z", Some(-3)),
            ("1970-01-01T00:00:10.5Z", Some(0)),
            ("1970-01-01T02:00:12+02:00", Some(0)),
            ("1970-01-01T00:00:16Z", Some(2)),
            ("noon", None),
        ] {
            let expected = seconds.map(SignedDuration::from_secs);
            assert_eq!(clock_offset(sent, peer, received), expected, "{peer}");
        }
    }
}
