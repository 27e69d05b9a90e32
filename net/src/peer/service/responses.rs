//! Builds HTTP responses in the formats of Go's HTTP server and etcd's handlers.

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use http_body_util::{Either, Full};

use super::PeerBody;
use crate::peer::client::JSON;

/// Returns a 405 response if the request does not use `method`.
pub(super) fn require_method(method: &Method, parts: &Parts) -> Option<Response<PeerBody>> {
    if parts.method == method {
        return None;
    }
    let mut response = error_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(
        ALLOW,
        HeaderValue::from_str(method.as_str()).expect("a method name is a valid header value"),
    );
    Some(response)
}

/// Returns a plain-text error response in the format of Go's `http.Error`.
pub(super) fn error_response(status: StatusCode, message: &str) -> Response<PeerBody> {
    let body = format!("{message}\n").into_bytes();
    let mut response = full_response(status, "text/plain; charset=utf-8", body);
    response
        .headers_mut()
        .insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns a 403 response in etcd's JSON error format.
pub(super) fn forbidden(message: &str) -> Response<PeerBody> {
    let body = serde_json::json!({ "message": message }).to_string();
    full_response(StatusCode::FORBIDDEN, JSON, body.into_bytes())
}

/// Returns a 200 response with a JSON body.
pub(super) fn json_response(body: Vec<u8>) -> Response<PeerBody> {
    full_response(StatusCode::OK, JSON, body)
}

/// Returns a response without a body.
pub(super) fn empty_response(status: StatusCode) -> Response<PeerBody> {
    let mut response = Response::new(Either::Left(Full::default()));
    *response.status_mut() = status;
    response
}

/// Returns a response with the given content type and body.
pub(super) fn full_response(
    status: StatusCode,
    content_type: &'static str,
    body: Vec<u8>,
) -> Response<PeerBody> {
    let mut response = Response::new(Either::Left(Full::new(Bytes::from(body))));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
