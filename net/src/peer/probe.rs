//! Periodic health probe that checks whether a peer is up and measures the round-trip time.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use super::client::call;
use super::limits::{PROBE_INTERVAL, RESPONSE_BYTES_MAX};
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
    let since_epoch = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let health = Health {
        ok: true,
        now: rfc3339(since_epoch.as_secs(), since_epoch.subsec_nanos()),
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
            let (headers, body) = (HeaderMap::new(), Bytes::new());
            let response = call(
                shared.http(),
                Method::GET,
                endpoint.uri(PATH),
                headers,
                body,
                RESPONSE_BYTES_MAX,
            )
            .await;
            let healthy = response.is_ok_and(|response| {
                response.status == StatusCode::OK
                    && serde_json::from_slice::<Health>(&response.body)
                        .is_ok_and(|health| health.ok)
            });
            status.record_probe(healthy.then(|| started.elapsed()));
        }
        sleep_until(started + PROBE_INTERVAL).await;
    }
}

/// Formats a Unix time as RFC 3339, which Go can parse: `2006-01-02T15:04:05.000000000Z`.
fn rfc3339(seconds: u64, nanoseconds: u32) -> String {
    let (days, second_of_day) = (seconds / 86_400, seconds % 86_400);
    let (hour, minute, second) = (
        second_of_day / 3600,
        second_of_day / 60 % 60,
        second_of_day % 60,
    );
    // Count days from March 1 of year 0, so that a leap day is the last day of its year. The
    // calendar repeats every 400 years (an era).
    let days = days + 719_468;
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 {
        month_from_march + 3
    } else {
        month_from_march - 9
    };
    let year = era * 400 + year_of_era + u64::from(month <= 2);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{nanoseconds:09}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_as_rfc3339() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00.000000000Z"),
            (951_782_399, "2000-02-28T23:59:59.000000000Z"),
            (951_782_400, "2000-02-29T00:00:00.000000000Z"),
            (1_700_000_000, "2023-11-14T22:13:20.000000000Z"),
            (4_107_542_400, "2100-03-01T00:00:00.000000000Z"),
        ] {
            assert_eq!(rfc3339(seconds, 0), text);
        }
    }
}
