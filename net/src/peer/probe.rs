//! Periodic health probe that checks whether a peer is up, and measures the round-trip time and the
//! clock drift.
//!
//! Each probe also opens a new connection. The open ones outlive a change to a certificate, a DNS
//! record or a firewall, so they do not show whether the next reconnect will succeed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::client::PeerClient;
use super::endpoint::Endpoint;
use super::limits::PROBE_INTERVAL;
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
    let peer = format!("{:x}", status.member().0);
    let mut next_warning = Instant::now();
    loop {
        let (started, sent) = (Instant::now(), Timestamp::now());
        if let Some(endpoint) = picker.pick() {
            let health = fetch(&shared.client, &endpoint).await.ok();
            let round_trip = started.elapsed();
            status.record_probe(health.is_some().then_some(round_trip));
            let offset = health.and_then(|it| clock_offset(sent, &it.now, Timestamp::now()));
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
            let reconnected = timeout_at(started + PROBE_INTERVAL, reconnect(&shared, &picker))
                .await
                .unwrap_or_else(|_| Err("timed out".to_owned()));
            if let Err(reason) = &reconnected
                && offset.is_some()
                && status.probe_summary().connect_error.as_ref() != Some(reason)
            {
                warn!(peer, reason, "failed to dial peer that is still connected");
            }
            status.record_history(
                started.elapsed(),
                reconnected.err(),
                offset.map(|it| it.as_secs_f64()),
            );
        }
        sleep_until(started + PROBE_INTERVAL).await;
    }
}

/// Probes the peer over new connections, at all of its URLs at once. One response is enough.
async fn reconnect(shared: &Shared, picker: &EndpointPicker) -> Result<(), String> {
    let endpoints = picker.all();
    if endpoints.is_empty() {
        return Ok(());
    }
    // A new client has an empty pool, and dropping it closes its connections.
    let client = PeerClient::with_connector(&shared.connector);
    let attempts = endpoints.iter().map(|it| Box::pin(fetch(&client, it)));
    select_ok(attempts).await.map(drop)
}

async fn fetch(client: &PeerClient, endpoint: &Endpoint) -> Result<Health, String> {
    let response = client.get(endpoint, PATH).await;
    let response = response.map_err(|error| error.to_string())?;
    let health = serde_json::from_slice::<Health>(&response.body).ok();
    let health = health.filter(|it| it.ok);
    health.ok_or_else(|| "the response is not that of a member".to_owned())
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
