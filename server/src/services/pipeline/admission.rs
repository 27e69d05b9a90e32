//! The protocol checks that run for every gRPC call before its message is decoded. Load is not among
//! them: a call waits for each resource that it needs (see [`crate::admission`]).

use http::{HeaderMap, HeaderValue, Response};
use quorate_core::decisions::clients;
use quorate_core::primitives::error::RequestError;
use quorate_net::grpc::metadata;
use tonic::body::Body;

use super::divert;
use crate::event_loop::EventLoop;
use crate::rpc::{Admission, Rpc};
use crate::state::ServerState;

/// Rejects a call that cannot be served now. The checks run in the same order as in etcd.
pub(crate) fn admit(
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
    if requires_leader(headers) && state.leader().is_none() && !awaits_leader(state, rpc, headers) {
        return Err(RequestError::NoLeader);
    }
    Ok(())
}

fn awaits_leader(state: &ServerState, rpc: Option<Rpc>, headers: &HeaderMap) -> bool {
    let is_movable = rpc == Some(Rpc::LeaseKeepAlive) && divert::reopens_streams(headers);
    let election = state.limits.election_timeout();
    clients::awaits_leader(&state.availability().get(), is_movable, election)
}

/// Returns whether the client set the `hasleader` metadata. Such a client wants an error, rather
/// than a wait, when the member has no leader.
pub(crate) fn requires_leader(headers: &HeaderMap) -> bool {
    metadata::find(headers, "hasleader").is_some_and(|value| value == "true")
}

/// Replaces tonic's error for a message over the receive limit with the code and text that etcd's
/// clients expect.
pub(crate) fn rewrite_too_large_error(response: &mut Response<Body>) {
    let headers = response.headers_mut();
    let Some(code) = metadata::find(headers, "grpc-status") else {
        return;
    };
    let original = headers.get("grpc-message");
    let message = match code.as_bytes() {
        b"11" => original.and_then(too_large_message),
        b"8" => original.and_then(too_large_decompressed_message),
        _ => None,
    };
    let Some(message) = message else {
        return;
    };
    let message = HeaderValue::try_from(message.replace(' ', "%20"));
    headers.insert("grpc-status", HeaderValue::from_static("8"));
    headers.insert("grpc-message", message.expect("the message is ASCII"));
}

/// Translates tonic's "message length too large" error to the text of grpc-go.
fn too_large_message(original: &HeaderValue) -> Option<String> {
    let text = original.to_str().ok()?.replace("%20", " ");
    let text = text.strip_prefix("Error, decoded message length too large: found ")?;
    let (found, limit) = text.split_once(" bytes, the limit is: ")?;
    let limit = limit.strip_suffix(" bytes")?;
    Some(format!(
        "grpc: received message larger than max ({found} vs. {limit})"
    ))
}

/// Translates tonic's error for a message that is too large after decompression into the text that
/// grpc-go uses.
fn too_large_decompressed_message(original: &HeaderValue) -> Option<String> {
    let text = original.to_str().ok()?.replace("%20", " ");
    let text = text.strip_prefix("Error decompressing: size limit, of ")?;
    let (limit, _) = text.split_once(" bytes")?;
    Some(format!(
        "grpc: received message after decompression larger than max {limit}"
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tonic::{Code, Status};

    use super::*;

    #[test]
    fn call_that_requires_a_leader_waits_only_as_long_as_etcd_might_have_had_one() {
        use quorate_core::decisions::availability::Availability;
        use quorate_core::decisions::availability::Condition::{Healthy, Isolated};

        let state = crate::event_loop::tests::state(Default::default());
        let go = quorate_testkit::requests::as_go_client(tonic::Request::new(()));
        for (rpc, condition, leaderless_ms, expected) in [
            (Rpc::Watch, Healthy, None, false),
            (Rpc::Watch, Healthy, Some(200), true),
            (Rpc::Watch, Healthy, Some(1000), false),
            (Rpc::Watch, Isolated, Some(200), false),
            (Rpc::LeaseKeepAlive, Isolated, Some(2800), true),
            (Rpc::LeaseKeepAlive, Isolated, Some(3000), false),
        ] {
            let mut availability = Availability::default();
            availability.condition = condition;
            availability.leaderless_for = leaderless_ms.map(Duration::from_millis);
            state.availability().publish(availability);
            let waits = awaits_leader(&state, Some(rpc), go.metadata().as_ref());
            assert_eq!(waits, expected, "{rpc:?} {availability:?}");
        }
    }

    fn rewritten(code: Code, message: &str) -> (Code, String) {
        let mut response = Status::new(code, message).into_http::<Body>();
        rewrite_too_large_error(&mut response);
        let status = Status::from_header_map(response.headers()).unwrap();
        (status.code(), status.message().to_owned())
    }

    #[test]
    fn oversized_message_error_matches_etcd() {
        let tonic = "Error, decoded message length too large: found 2097153 bytes, the limit is: \
                     2097152 bytes";
        let etcd = "grpc: received message larger than max (2097153 vs. 2097152)";
        let expected = (Code::ResourceExhausted, etcd.to_owned());
        assert_eq!(rewritten(Code::OutOfRange, tonic), expected);
    }

    #[test]
    fn other_errors_are_unchanged() {
        let message = "etcdserver: mvcc: required revision has been compacted";
        let expected = (Code::OutOfRange, message.to_owned());
        assert_eq!(rewritten(Code::OutOfRange, message), expected);
    }
}
