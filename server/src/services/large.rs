//! Large answers are encoded beside the thread that gives them, one after the other.
//!
//! A range over everything is megabytes that are copied into one message; on that thread its other connections
//! would wait for that.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::stream;
use http::Response;
use http_body::{Body as _, Frame};
use http_body_util::StreamBody;
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use crate::clients::at_its_cost;
use crate::event_loop::EventLoop;
use crate::event_loop::turn::{self, Place};

/// Answers of more bytes are encoded on another thread.
const INLINE_BYTES_MAX: usize = 256 * 1024;
/// Answers of more rows are large without being measured: that would take time, too.
const MEASURED_ROWS_MAX: usize = 4096;

/// Compressed answers of more bytes: to compress costs many times what it costs to encode.
const COMPRESSED_INLINE_BYTES_MAX: usize = 16 * 1024;

/// An answer that may be large.
#[derive(Clone, Debug)]
struct Mark {
    /// Whether it is so even if it is not compressed.
    is_large: bool,
    /// If it was read in turn.
    turn: Option<Arc<Place>>,
}

/// An answer of some rows, which is marked if it may be large. It may have its turn already.
pub(super) fn respond<M: Message>(
    message: M,
    rows: usize,
    turn: Option<Place>,
) -> tonic::Response<M> {
    let bytes = if rows > MEASURED_ROWS_MAX {
        usize::MAX
    } else {
        message.encoded_len()
    };
    let mut response = tonic::Response::new(message);
    if bytes > COMPRESSED_INLINE_BYTES_MAX {
        let is_large = bytes > INLINE_BYTES_MAX;
        let turn = turn.map(Arc::new);
        response.extensions_mut().insert(Mark { is_large, turn });
    }
    response
}

/// What is known of an answer that is large. It is so once.
pub(super) fn take_mark(response: &mut Response<Body>) -> Option<Large> {
    let mark = response.extensions_mut().remove::<Mark>()?;
    let is_large = mark.is_large || response.headers().contains_key("grpc-encoding");
    is_large.then_some(Large(mark.turn))
}

/// The turn of a large answer, if it has it already.
#[derive(Debug)]
pub(super) struct Large(Option<Arc<Place>>);

/// The same answer with a body that is there already.
pub(super) async fn encode(
    event_loop: EventLoop,
    response: Response<Body>,
    Large(turn): Large,
) -> Result<Response<Body>, Infallible> {
    let turn = match turn {
        Some(turn) => turn,
        None => Arc::new(turn::of_encoding(&event_loop).await),
    };
    let (head, body) = response.into_parts();
    let encoded = tokio::task::spawn_blocking(at_its_cost(move || {
        let _turn = turn;
        frames(body)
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

/// All of a body that waits for nothing.
fn frames(body: Body) -> Vec<Result<Frame<Bytes>, Status>> {
    let mut body = pin!(body);
    let mut frames = Vec::new();
    let mut context = Context::from_waker(Waker::noop());
    loop {
        match body.as_mut().poll_frame(&mut context) {
            Poll::Ready(Some(frame)) => frames.push(frame),
            Poll::Ready(None) => return frames,
            Poll::Pending => unreachable!("a message that is there is encoded at once"),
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
    fn large_answers_are_told_once() {
        for (bytes, rows, plain, compressed) in [
            (1_000, 1, false, false),
            (100_000, 1, false, true),
            (300_000, 1, true, true),
            (1_000, 5_000, true, true),
        ] {
            let marks = respond(range(bytes), rows, None).into_parts().2;
            for (is_compressed, is_large) in [(false, plain), (true, compressed)] {
                let mut answer = Response::new(Body::default());
                *answer.extensions_mut() = marks.clone();
                if is_compressed {
                    let gzip = http::HeaderValue::from_static("gzip");
                    answer.headers_mut().insert("grpc-encoding", gzip);
                }
                assert_eq!(
                    take_mark(&mut answer).is_some(),
                    is_large,
                    "{bytes} bytes, {rows} rows"
                );
                assert!(take_mark(&mut answer).is_none());
            }
        }
    }

    #[tokio::test]
    async fn frames_of_a_body_are_all_of_it() {
        let pieces = ["one", "two"]
            .map(|piece| Ok::<_, Status>(Frame::data(Bytes::from_static(piece.as_bytes()))));
        let body = Body::new(StreamBody::new(stream::iter(pieces)));
        let again = Body::new(StreamBody::new(stream::iter(frames(body))));
        let collected = again.collect().await.expect("nothing fails");
        assert_eq!(collected.to_bytes(), "onetwo");
    }
}
