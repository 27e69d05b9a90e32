//! Periodic health probe that checks whether a peer is up, and measures the round-trip time and the
//! clock drift.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::limits::PROBE_INTERVAL;
use super::picker::EndpointPicker;
use super::status::Status;
use super::transport::Shared;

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
    let mut next_warning = Instant::now();
    loop {
        let (started, sent) = (Instant::now(), Timestamp::now());
        if let Some(endpoint) = picker.pick() {
            let response = shared.client.get(&endpoint, PATH).await;
            let health = response
                .ok()
                .and_then(|response| serde_json::from_slice::<Health>(&response.body).ok())
                .filter(|health| health.ok);
            let round_trip = started.elapsed();
            status.record_probe(health.is_some().then_some(round_trip));
            if let Some(drift) = health.and_then(|it| high_drift(sent, &it.now, Timestamp::now()))
                && started >= next_warning
            {
                next_warning = started + DRIFT_WARNING_INTERVAL;
                warn!(
                    "remote-peer-id" = format!("{:x}", status.member().0),
                    "clock-drift" = format!("{drift:?}"),
                    rtt = format!("{round_trip:?}"),
                    "prober found high clock drift"
                );
            }
        }
        sleep_until(started + PROBE_INTERVAL).await;
    }
}

/// Returns the clock difference if it is too high. The peer read its clock between `sent` and
/// `received`, so only the distance from that interval counts, and latency is not taken for drift.
fn high_drift(sent: Timestamp, peer_time: &str, received: Timestamp) -> Option<Duration> {
    let peer: Timestamp = peer_time.parse().ok()?;
    let drift = sent.duration_since(peer).max(peer.duration_since(received));
    Duration::try_from(drift).ok().filter(|it| *it > DRIFT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_counts_in_both_directions_and_excludes_latency() {
        let [sent, received] = [10, 14].map(|it| Timestamp::from_second(it).unwrap());
        for (peer, seconds) in [
            ("1970-01-01T00:00:07Z", Some(3)),
            ("1970-01-01T00:00:09.5Z", None),
            ("1970-01-01T02:00:12+02:00", None),
            ("1970-01-01T00:00:16Z", Some(2)),
            ("noon", None),
        ] {
            let expected = seconds.map(Duration::from_secs);
            assert_eq!(high_drift(sent, peer, received), expected, "{peer}");
        }
    }
}
