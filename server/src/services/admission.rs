//! Admission control: the checks that run for every gRPC call before its message is decoded.

use http::{HeaderMap, HeaderValue, Response};
use quorate_core::error::RequestError;
use quorate_net::grpc::metadata;
use tonic::body::Body;

use crate::event_loop::EventLoop;
use crate::rpc::{Admission, Rpc};

/// Rejects a call that cannot be served now. The checks run in the same order as in etcd.
pub(super) fn admit(
    event_loop: &EventLoop,
    rpc: Option<Rpc>,
    headers: &HeaderMap,
) -> Result<(), RequestError> {
    if let Some(version) = metadata::find(headers, "client-api-version")
        && std::str::from_utf8(version.as_bytes()).is_err()
    {
        return Err(RequestError::InvalidClientAPIVersion);
    }
    let state = event_loop.state();
    let admission = rpc.map_or(Admission::Voters, Rpc::admission);
    if state.is_learner() && admission == Admission::Voters {
        return Err(RequestError::NotSupportedForLearner);
    }
    if requires_leader(headers) && state.leader().is_none() {
        return Err(RequestError::NoLeader);
    }
    if event_loop.is_overloaded() && admission != Admission::Always {
        return Err(RequestError::RequestTooManyRequests);
    }
    Ok(())
}

/// Returns whether the client set the `hasleader` metadata, which requests an error instead of
/// waiting for a leader.
pub(super) fn requires_leader(headers: &HeaderMap) -> bool {
    metadata::find(headers, "hasleader").is_some_and(|value| value == "true")
}

/// Replaces tonic's error for a message over the receive limit with the code and text that etcd's
/// clients expect.
pub(super) fn rewrite_too_large_error(response: &mut Response<Body>) {
    let headers = response.headers_mut();
    let Some(code) = metadata::find(headers, "grpc-status") else {
        return;
    };
    let original = headers.get("grpc-message");
    let message =
        if code == "11" {
            original.and_then(parse_size_and_limit).map(|(found, limit)| {
            format!("grpc:%20received%20message%20larger%20than%20max%20({found}%20vs.%20{limit})")
        })
        } else if code == "8" {
            original.and_then(parse_decompression_limit).map(|limit| {
            format!(
                "grpc:%20received%20message%20after%20decompression%20larger%20than%20max%20{limit}"
            )
        })
        } else {
            None
        };
    let Some(message) = message else {
        return;
    };
    headers.insert("grpc-status", HeaderValue::from_static("8"));
    headers.insert(
        "grpc-message",
        HeaderValue::try_from(message).expect("the message is ASCII"),
    );
}

/// Parses the message size and the limit from tonic's "message length too large" error.
fn parse_size_and_limit(message: &HeaderValue) -> Option<(u64, u64)> {
    let text = message.to_str().ok()?;
    let text =
        text.strip_prefix("Error,%20decoded%20message%20length%20too%20large:%20found%20")?;
    let (found, rest) = text.split_once("%20bytes")?;
    let limit = rest
        .rsplit_once(':')?
        .1
        .trim_start_matches("%20")
        .trim_end_matches("%20bytes");
    Some((found.parse().ok()?, limit.parse().ok()?))
}

/// Parses the limit from tonic's error for a message that is too large after decompression.
fn parse_decompression_limit(message: &HeaderValue) -> Option<u64> {
    let text = message.to_str().ok()?;
    let text = text.strip_prefix("Error%20decompressing:%20size%20limit,%20of%20")?;
    text.split_once("%20bytes")?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_message_error_matches_etcd() {
        let text = "Error, decoded message length too large: found 2097153 bytes, the limit is: 2097152 bytes";
        let mut response = tonic::Status::out_of_range(text).into_http::<Body>();
        rewrite_too_large_error(&mut response);
        let status = tonic::Status::from_header_map(response.headers()).unwrap();
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert_eq!(
            status.message(),
            "grpc: received message larger than max (2097153 vs. 2097152)"
        );
    }

    #[test]
    fn other_errors_are_unchanged() {
        let mut response =
            tonic::Status::out_of_range("etcdserver: mvcc: required revision has been compacted")
                .into_http::<Body>();
        rewrite_too_large_error(&mut response);
        let status = tonic::Status::from_header_map(response.headers()).unwrap();
        assert_eq!(status.code(), tonic::Code::OutOfRange);
        assert_eq!(
            status.message(),
            "etcdserver: mvcc: required revision has been compacted"
        );
    }
}
