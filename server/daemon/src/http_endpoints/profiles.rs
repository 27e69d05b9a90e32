//! The `/debug/pprof/` endpoints, with the paths, headers and formats of Go's `net/http/pprof`.
//!
//! The CPU profile and the command line are supported. Go's other profiles describe the Go runtime,
//! so their endpoints return `501 Not Implemented` with an explanation.

use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Request, Response, StatusCode};
use http_body_util::Full;

use super::query::values;
use super::{HttpResponse, error};
use crate::profile::{self, ProfileError};

/// The path of the index page, and the prefix of all profile paths.
pub(super) const PREFIX: &str = "/debug/pprof/";

/// The duration of a CPU profile if the request has no `seconds` parameter. Go has the same
/// default.
const SECONDS_DEFAULT: u64 = 30;

/// The names of Go's profiles, each with the reason why it is unavailable. The reason is empty for
/// supported profiles.
const PROFILES: [(&str, &str); 11] = [
    ("allocs", "Quorate does not track allocations"),
    (
        "block",
        "blocking is not profiled; see the quorate_consensus_* and quorate_wal_* metrics",
    ),
    ("cmdline", ""),
    (
        "goroutine",
        "Quorate has no goroutines; thread stacks are in the CPU profile",
    ),
    ("goroutineleak", "Quorate has no goroutines"),
    (
        "heap",
        "the heap is not profiled; see the process_resident_memory_bytes metric",
    ),
    ("mutex", "lock contention is not profiled"),
    ("profile", ""),
    ("symbol", "CPU profiles already include function names"),
    ("threadcreate", "thread creation is not profiled"),
    (
        "trace",
        "execution traces are specific to Go; see --enable-distributed-tracing",
    ),
];

/// Returns whether `path` is a pprof endpoint.
pub fn handles_path(path: &str) -> bool {
    path.starts_with(PREFIX) || Some(path) == PREFIX.strip_suffix('/')
}

/// Handles a request whose path satisfies [`handles_path`]. `arguments` is the process's command
/// line, which the `cmdline` endpoint returns.
pub async fn respond<B>(request: &Request<B>, arguments: &[String]) -> HttpResponse {
    let Some(name) = request.uri().path().strip_prefix(PREFIX) else {
        return redirect_to_index();
    };
    match name {
        "" => with_content_type("text/html; charset=utf-8", index()),
        "cmdline" => with_content_type(super::TEXT_PLAIN, arguments.join("\0")),
        "profile" => cpu_profile(request).await,
        name => match PROFILES.iter().find(|(known, _)| *known == name) {
            Some((_, reason)) => error_response(
                StatusCode::NOT_IMPLEMENTED,
                &format!("Profile {name:?} is not available: {reason}"),
            ),
            None => error_response(StatusCode::NOT_FOUND, "Unknown profile"),
        },
    }
}

async fn cpu_profile<B>(request: &Request<B>) -> HttpResponse {
    let seconds = values(request.uri().query(), "seconds")
        .first()
        .and_then(|seconds| seconds.parse().ok())
        .filter(|seconds| *seconds > 0)
        .unwrap_or(SECONDS_DEFAULT);
    match profile::cpu(Duration::from_secs(seconds)).await {
        Ok(bytes) => {
            let mut response = with_content_type("application/octet-stream", bytes);
            response.headers_mut().insert(
                header::CONTENT_DISPOSITION,
                HeaderValue::from_static("attachment; filename=\"profile\""),
            );
            response
        }
        Err(error @ (ProfileError::InUse | ProfileError::Failed(_))) => error_response(
            StatusCode::INTERNAL_SERVER_ERROR,
            &format!("Could not enable CPU profiling: {error}"),
        ),
    }
}

fn index() -> String {
    let rows = PROFILES.iter().map(|(name, reason)| match *reason {
        "" => format!("<tr><td><a href='{name}'>{name}</a></td><td></td></tr>\n"),
        reason => format!("<tr><td>{name}</td><td>{reason}</td></tr>\n"),
    });
    format!(
        "<html>\n<head>\n<title>{PREFIX}</title>\n</head>\n<body>\n{PREFIX}\n<p>Open profile?seconds=30 with \
         <code>go tool pprof</code> to view a CPU profile.</p>\n<table>\n{}</table>\n</body>\n</html>\n",
        rows.collect::<String>()
    )
}

fn redirect_to_index() -> HttpResponse {
    let mut response = with_content_type(
        "text/html; charset=utf-8",
        format!("<a href=\"{PREFIX}\">Temporary Redirect</a>.\n\n"),
    );
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response
        .headers_mut()
        .insert(header::LOCATION, HeaderValue::from_static(PREFIX));
    response
}

fn error_response(code: StatusCode, text: &str) -> HttpResponse {
    let mut response = error(code, text);
    response
        .headers_mut()
        .insert("x-go-pprof", HeaderValue::from_static("1"));
    response
}

fn with_content_type(kind: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut response: HttpResponse = Response::new(Full::new(body.into()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    response
}
