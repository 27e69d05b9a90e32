//! Small pages for plain HTTP, as Go's library writes them.

#[cfg(not(madsim))]
pub mod profiles;
pub mod query;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use http_body_util::Full;

/// What goes back.
pub type Answer = Response<Full<Bytes>>;

const TEXT: &str = "text/plain; charset=utf-8";

/// A plain text with a newline, as Go's library writes errors.
pub fn error(code: StatusCode, text: &str) -> Answer {
    let mut answer = plain(format!("{text}\n"));
    *answer.status_mut() = code;
    answer.headers_mut().insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    answer
}

/// A plain text.
pub fn plain(text: String) -> Answer {
    let mut answer = Response::new(Full::from(text));
    answer
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(TEXT));
    answer
}
