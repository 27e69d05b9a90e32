//! Encodes large gRPC responses on the blocking thread pool.
//!
//! A range over all keys copies megabytes into one message. Doing that on the IO thread would stall
//! its other connections.

use std::convert::Infallible;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::stream;
use http::Response;
use http_body::{Body as _, Frame};
use http_body_util::StreamBody;
use prost::Message;
use quorate_net::rt::tunable;
use tonic::Status;
use tonic::body::Body;

use crate::admission::accounting::charge_to_current_client;
use crate::admission::holder::Holder;
use crate::admission::{Charge, Gate, Permit};

/// The maximum size of an uncompressed response that is encoded on the IO thread.
const INLINE_BYTES_MAX: usize = 256 * 1024;
/// The encoded size of a response is computed only if it has at most this many key-value pairs. A
/// response with more pairs is assumed to be large, because computing its size would itself be
/// slow.
const MEASURED_ROWS_MAX: usize = 4096;

/// The maximum size of a response that is compressed on the IO thread. This limit is lower than
/// `INLINE_BYTES_MAX`, because compression costs many times more than encoding.
const COMPRESSED_INLINE_BYTES_MAX: usize = 16 * 1024;

/// A marker for a response that may be too large to encode on the IO thread. The marker is stored
/// in the response's HTTP extensions.
#[derive(Clone, Debug)]
struct SizeMarker {
    /// Whether the response exceeds [`INLINE_BYTES_MAX`]. If so, it is encoded on another thread.
    /// If not, it is encoded on the IO thread, unless it must also be compressed.
    is_large: bool,
}

/// Wraps `message`, which has `rows` key-value pairs, in a response. Attaches a [`SizeMarker`] if
/// the response might be too large to encode on the IO thread.
pub(crate) fn respond<M: Message>(message: M, rows: usize) -> tonic::Response<M> {
    let bytes = if rows > MEASURED_ROWS_MAX {
        usize::MAX
    } else {
        message.encoded_len()
    };
    let mut response = tonic::Response::new(message);
    if bytes > COMPRESSED_INLINE_BYTES_MAX {
        let is_large = bytes > tunable("inline response", INLINE_BYTES_MAX, 20);
        response.extensions_mut().insert(SizeMarker { is_large });
    }
    response
}

/// Keeps `memory` charged until `response` has been sent.
pub(crate) fn charged<M>(
    mut response: tonic::Response<M>,
    memory: Option<Permit>,
) -> tonic::Response<M> {
    if let Some(permit) = memory {
        response.extensions_mut().insert(Charge::new(permit));
    }
    response
}

/// Like [`charged`], for a call that has changed nothing. If it is reclaimed, its client retries.
pub(crate) fn charged_read<M>(
    response: tonic::Response<M>,
    permit: Option<Permit>,
) -> tonic::Response<M> {
    if permit.is_some() {
        Holder::current().set_repeatable();
    }
    charged(response, permit)
}

/// Removes the [`SizeMarker`] of `response`, and returns whether the response must be encoded
/// outside the IO thread: it had a marker, and it is large or will be compressed.
pub(crate) fn take_marker(response: &mut Response<Body>) -> bool {
    let marker = response.extensions_mut().remove::<SizeMarker>();
    marker.is_some_and(|it| it.is_large || response.headers().contains_key("grpc-encoding"))
}

/// Encodes the response body on the blocking thread pool, once `workers` admits it.
pub(crate) async fn encode(
    workers: Gate,
    response: Response<Body>,
) -> Result<Response<Body>, Infallible> {
    // A write has been applied by now, so a full queue must not make it fail.
    let worker = workers.acquire(1).await;
    let (head, body) = response.into_parts();
    let encoded = tokio::task::spawn_blocking(charge_to_current_client(move || {
        let _worker = worker;
        collect_frames(body)
    }));
    let frames = match encoded.await {
        Ok(frames) => frames,
        Err(_) => vec![Err(Status::internal(
            "quorate: encoding of the response was aborted",
        ))],
    };
    let body = StreamBody::new(stream::iter(frames));
    Ok(Response::from_parts(head, Body::new(body)))
}

/// Collects all frames of a body synchronously. The body must never return `Pending`.
fn collect_frames(body: Body) -> Vec<Result<Frame<Bytes>, Status>> {
    let mut body = pin!(body);
    let mut frames = Vec::new();
    let mut context = Context::from_waker(Waker::noop());
    loop {
        match body.as_mut().poll_frame(&mut context) {
            Poll::Ready(Some(frame)) => frames.push(frame),
            Poll::Ready(None) => return frames,
            Poll::Pending => unreachable!("encoding an in-memory message never waits"),
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use quorate_proto::etcdserverpb as pb;

    use super::*;

    fn range(bytes: usize) -> pb::RangeResponse {
        pb::RangeResponse {
            kvs: vec![quorate_proto::mvccpb::KeyValue {
                value: vec![7; bytes].into(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    #[test]
    fn large_response_marker_is_taken_once() {
        for (bytes, rows, plain, compressed) in [
            (1_000, 1, false, false),
            (100_000, 1, false, true),
            (300_000, 1, true, true),
            (1_000, 5_000, true, true),
        ] {
            let extensions = respond(range(bytes), rows).into_parts().2;
            for (is_compressed, is_large) in [(false, plain), (true, compressed)] {
                let mut response = Response::new(Body::default());
                *response.extensions_mut() = extensions.clone();
                if is_compressed {
                    let gzip = http::HeaderValue::from_static("gzip");
                    response.headers_mut().insert("grpc-encoding", gzip);
                }
                assert_eq!(
                    take_marker(&mut response),
                    is_large,
                    "{bytes} bytes, {rows} rows"
                );
                assert!(!take_marker(&mut response));
            }
        }
    }

    #[tokio::test]
    async fn collected_frames_contain_the_whole_body() {
        let chunks = ["one", "two"]
            .map(|chunk| Ok::<_, Status>(Frame::data(Bytes::from_static(chunk.as_bytes()))));
        let body = Body::new(StreamBody::new(stream::iter(chunks)));
        let rebuilt = Body::new(StreamBody::new(stream::iter(collect_frames(body))));
        let collected = rebuilt.collect().await.unwrap();
        assert_eq!(collected.to_bytes(), "onetwo");
    }
}
