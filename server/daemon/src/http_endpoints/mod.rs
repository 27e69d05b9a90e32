//! Helpers for plain HTTP endpoints, with responses that match Go's `net/http`.

#[cfg(not(madsim))]
pub mod profiles;
pub mod query;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use http_body_util::Full;

/// An HTTP response with a fully buffered body.
pub type HttpResponse = Response<Full<Bytes>>;

const TEXT_PLAIN: &str = "text/plain; charset=utf-8";

/// Returns a plain-text error response with a trailing newline, like Go's `http.Error`.
pub fn error(code: StatusCode, text: &str) -> HttpResponse {
    let mut response = plain(format!("{text}\n"));
    *response.status_mut() = code;
    response.headers_mut().insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    response
}

/// Returns a `200 OK` response with a plain-text body.
pub fn plain(text: String) -> HttpResponse {
    let mut response = Response::new(Full::from(text));
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(TEXT_PLAIN));
    response
}
