//! What the metrics listeners answer while the member still reads its data.
//!
//! `/livez` is true as long as that gets on, so that no probe kills a member that has much to read; all other checks
//! fail and say how far it is. etcd answers nothing at all meanwhile.

use http::StatusCode;
use quorate_daemon::pages::{Answer, error, plain};

use crate::clock::since_first_asked;
use crate::metrics::{CONTENT_TYPE, render_start};
use crate::vitals::{PATIENCE, Vitals};

/// The page at a path.
pub(crate) fn answer(vitals: &Vitals, path: &str) -> Answer {
    let now = since_first_asked();
    let stuck = vitals.start.stuck_for(now);
    let words = match vitals.start.present(now) {
        Some((phase, lasts)) if stuck >= PATIENCE => format!(
            "{} for {} s, without progress for {} s",
            phase.words(),
            lasts.as_secs(),
            stuck.as_secs()
        ),
        Some((phase, lasts)) => format!("{} for {} s", phase.words(), lasts.as_secs()),
        None => "starting".to_owned(),
    };
    match path {
        "/metrics" => {
            let mut answer = plain(render_start(vitals));
            let kind = http::HeaderValue::from_static(CONTENT_TYPE);
            answer
                .headers_mut()
                .insert(http::header::CONTENT_TYPE, kind);
            answer
        }
        "/livez" if stuck < PATIENCE => plain("ok\n".to_owned()),
        "/health" => {
            let body = format!("{{\"health\":\"false\",\"reason\":\"STARTING: {words}\"}}");
            error(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
        _ => error(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!("[-]start failed: {words}\n"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::vitals::Phase;

    fn ask(vitals: &Vitals, path: &str) -> (u16, String) {
        let answer = answer(vitals, path);
        let status = answer.status().as_u16();
        let body = futures_util::FutureExt::now_or_never(answer.into_body().collect());
        let body = body.expect("it is there").expect("it cannot fail");
        let text = String::from_utf8(body.to_bytes().to_vec()).expect("it is text");
        (status, text)
    }

    #[test]
    fn a_member_that_reads_its_data_lives_and_is_not_ready() {
        let vitals = Vitals::default();
        vitals.start.enter(Phase::Log);
        assert_eq!(ask(&vitals, "/livez"), (200, "ok\n".to_owned()));
        let (status, text) = ask(&vitals, "/readyz");
        assert_eq!(status, 503);
        assert!(text.contains("reading the WAL for 0 s"), "{text}");
        let (status, text) = ask(&vitals, "/health");
        assert_eq!(status, 503);
        assert!(text.contains(r#""health":"false""#), "{text}");
        let (status, text) = ask(&vitals, "/metrics");
        assert_eq!(status, 200);
        let phase = r#"quorate_start_phase_seconds{phase="log"}"#;
        assert!(text.contains(phase), "{text}");
    }
}
