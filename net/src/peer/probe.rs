//! Periodic health probe that checks whether a peer is up and measures the round-trip time.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use super::limits::PROBE_INTERVAL;
use super::picker::EndpointPicker;
use super::status::Status;
use super::transport::Shared;

/// HTTP path of the probe endpoint.
pub(crate) const PATH: &str = "/raft/probing";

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
        now: format!("{:.9}", jiff::Timestamp::now()),
    };
    let mut body = serde_json::to_vec(&health).expect("a probe response always serializes");
    body.push(b'\n');
    body
}

/// Probes the peer every `PROBE_INTERVAL` until the task is aborted.
pub(crate) async fn run(shared: Arc<Shared>, picker: Arc<EndpointPicker>, status: Arc<Status>) {
    loop {
        let started = Instant::now();
        if let Some(endpoint) = picker.pick() {
            let response = shared.client.get(&endpoint, PATH).await;
            let healthy = response.is_ok_and(|response| {
                serde_json::from_slice::<Health>(&response.body).is_ok_and(|health| health.ok)
            });
            status.record_probe(healthy.then(|| started.elapsed()));
        }
        sleep_until(started + PROBE_INTERVAL).await;
    }
}
