//! Small pages for plain HTTP, as Go's library writes them.

#[cfg(not(madsim))]
pub mod profiles;
pub mod query;

pub use crate::compat::http_endpoints::*;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use http_body_util::Full;

/// What goes back.
pub type HttpResponse = Response<Full<Bytes>>;

const TEXT_PLAIN: &str = "text/plain; charset=utf-8";

/// A plain text with a newline, as Go's library writes errors.
pub fn error(code: StatusCode, text: &str) -> HttpResponse {
    let mut response = plain(format!("{text}\n"));
    *response.status_mut() = code;
    response.headers_mut().insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    response
}

/// A plain text.
pub fn plain(text: String) -> HttpResponse {
    let mut response = Response::new(Full::from(text));
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(TEXT_PLAIN));
    response
}
