//! The HTTP endpoints that the metrics listeners serve while the member is still loading its data.
//!
//! `/livez` succeeds as long as loading makes progress, so a liveness probe does not kill a member
//! with a large data set. The other checks fail and report the current startup phase. etcd does not
//! respond at all during startup.

use http::StatusCode;
use quorate_daemon::http_endpoints::{HttpResponse, error, plain};

use super::respond;
use crate::host::clock::stopwatch;
use crate::telemetry::metrics::{CONTENT_TYPE, render_start};
use crate::vitals::{STARTUP_STALL_TIMEOUT, Vitals};

/// Returns the response for `path` during startup.
pub(crate) fn handle(vitals: &Vitals, path: &str) -> HttpResponse {
    let now = stopwatch();
    let stalled_for = vitals.start.stuck_for(now);
    let progress = match vitals.start.current_phase(now) {
        Some((phase, elapsed)) if stalled_for >= STARTUP_STALL_TIMEOUT => format!(
            "{} for {} s, without progress for {} s",
            phase.description(),
            elapsed.as_secs(),
            stalled_for.as_secs()
        ),
        Some((phase, elapsed)) => format!("{} for {} s", phase.description(), elapsed.as_secs()),
        None => "starting".to_owned(),
    };
    match path {
        "/metrics" => respond(CONTENT_TYPE, render_start(vitals)),
        "/livez" if stalled_for < STARTUP_STALL_TIMEOUT => plain("ok\n".to_owned()),
        "/health" => {
            let body = format!("{{\"health\":\"false\",\"reason\":\"STARTING: {progress}\"}}");
            error(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
        _ => error(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!("[-]start failed: {progress}\n"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::vitals::Phase;

    fn get(vitals: &Vitals, path: &str) -> (u16, String) {
        let response = handle(vitals, path);
        let status = response.status().as_u16();
        let body = futures_util::FutureExt::now_or_never(response.into_body().collect());
        let body = body.unwrap().unwrap();
        let text = String::from_utf8(body.to_bytes().to_vec()).unwrap();
        (status, text)
    }

    #[test]
    fn starting_member_is_live_but_not_ready() {
        let vitals = Vitals::default();
        vitals.start.enter(Phase::Log);
        assert_eq!(get(&vitals, "/livez"), (200, "ok\n".to_owned()));
        let (status, text) = get(&vitals, "/readyz");
        assert_eq!(status, 503);
        assert!(text.contains("reading the WAL for 0 s"), "{text}");
        let (status, text) = get(&vitals, "/health");
        assert_eq!(status, 503);
        assert!(text.contains(r#""health":"false""#), "{text}");
        let (status, text) = get(&vitals, "/metrics");
        assert_eq!(status, 200);
        let phase = r#"quorate_start_phase_seconds{phase="log"}"#;
        assert!(text.contains(phase), "{text}");
    }
}
