//! The calls that nearly all load consists of, without the generated stubs: one plain message in, one out.
//!
//! The stubs treat every call as a stream, with its buffers and layers of futures. Here the same functions of the service
//! are called directly. Whatever else a body turns out to hold goes to the stubs after all, with the bytes that were read:
//! they alone refuse messages, so that there is one set of rules and texts.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use prost::Message;
use quorate_net::grpc::messages::{FRAME_HEADER_BYTES, frame_header};
use quorate_proto::read::{Fields, decode};
use tonic::Status;
use tonic::body::Body;
use tower::Service as _;

use super::Services;
use super::caller::Caller;
use super::framing::{prefix, trailers};

/// Answers a call of the KV service that is neither compressed nor traced.
pub(super) async fn answer<Q, A, F>(
    services: Arc<Services>,
    mut request: Box<Request<Body>>,
    serve: impl FnOnce(Caller, Q) -> F,
) -> Result<Response<Body>, Infallible>
where
    Q: Fields,
    A: Message + Unpin + 'static,
    F: Future<Output = Result<tonic::Response<A>, Status>>,
{
    let event_loop = &services.event_loop;
    let bytes_max = event_loop.state().limits.receive_bytes_max();
    let Some(message) = read(request.body_mut(), bytes_max).await else {
        let by_stubs = services.kv.clone().call(*request);
        return by_stubs.await;
    };
    let caller = Caller::of_parts(event_loop, request.headers(), request.extensions());
    drop(request);
    Ok(serve(caller, message)
        .await
        .map_or_else(Status::into_http, respond))
}

/// The message, if the body is exactly one, plain and not too long. Otherwise the body is left as if nothing had been read.
async fn read<Q: Fields>(body: &mut Body, bytes_max: usize) -> Option<Q> {
    // A copy: a view would keep the connection's whole buffer for as long as the call waits.
    let mut framed = Vec::new();
    let (has_ended, unusual) = loop {
        match body.frame().await.map(|frame| frame.map(Frame::into_data)) {
            None => break (true, None),
            Some(Ok(Ok(data))) => framed.extend_from_slice(&data),
            Some(Ok(Err(trailers))) => break (false, Some(Ok(trailers))),
            Some(Err(broken)) => break (false, Some(Err(broken))),
        }
        if let Some((is_compressed, len)) = frame_header(&framed)
            && (is_compressed || len > bytes_max || framed.len() - FRAME_HEADER_BYTES > len)
        {
            break (false, None);
        }
    };
    let framed = Bytes::from(framed);
    if has_ended
        && frame_header(&framed).is_some_and(|(_, len)| framed.len() - FRAME_HEADER_BYTES == len)
        && let Ok(message) = decode(framed.slice(FRAME_HEADER_BYTES..))
    {
        return Some(message);
    }
    let taken = [Ok(Frame::data(framed))].into_iter().chain(unusual);
    let rest = if has_ended {
        Body::empty()
    } else {
        std::mem::take(body)
    };
    *body = Body::new(StreamBody::new(
        stream::iter(taken).chain(BodyStream::new(rest)),
    ));
    None
}

fn respond<A: Message + Unpin + 'static>(answer: tonic::Response<A>) -> Response<Body> {
    let (metadata, message, marks) = answer.into_parts();
    let mut response = Response::new(Body::new(Single::Message(message)));
    *response.extensions_mut() = marks;
    *response.headers_mut() = metadata.into_headers();
    let grpc = const { HeaderValue::from_static("application/grpc") };
    response.headers_mut().insert(CONTENT_TYPE, grpc);
    response
}

/// A body of one message, by what comes next. It is encoded when it is read: a large one is read on another thread.
enum Single<A> {
    Message(A),
    Trailers,
    End,
}

impl<A: Message + Unpin> http_body::Body for Single<A> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let (frame, next) = match &*self {
            Self::Message(message) => match encode(message) {
                Ok(framed) => (Frame::data(framed), Self::Trailers),
                Err(refused) => (trailers(Some(&refused)), Self::End),
            },
            Self::Trailers => (trailers(None), Self::End),
            Self::End => return Poll::Ready(None),
        };
        *self = next;
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::End)
    }
}

fn encode(message: &impl Message) -> Result<Bytes, Status> {
    let len = message.encoded_len();
    let prefix = prefix(len)?;
    let mut framed = Vec::with_capacity(FRAME_HEADER_BYTES + len);
    framed.extend_from_slice(&prefix);
    message.encode_raw(&mut framed);
    Ok(framed.into())
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::super::kv;
    use super::*;
    use crate::event_loop::tests::event_loop;

    /// These bytes in frames of some length.
    fn body(bytes: &[u8], frame_bytes: usize, last: Option<Result<Frame<Bytes>, Status>>) -> Body {
        let frames = bytes.chunks(frame_bytes).map(Bytes::copy_from_slice);
        let frames: Vec<_> = frames.map(Frame::data).map(Ok).chain(last).collect();
        Body::new(StreamBody::new(stream::iter(frames)))
    }

    fn get(key: &'static str) -> pb::RangeRequest {
        pb::RangeRequest {
            key: key.into(),
            serializable: true,
            ..Default::default()
        }
    }

    async fn on_the_wire(response: Response<Body>) -> impl PartialEq + std::fmt::Debug {
        let (head, body) = response.into_parts();
        let body = body.collect().await.expect("answers end with a status");
        (
            head.status,
            head.headers,
            body.trailers().cloned(),
            body.to_bytes(),
        )
    }

    #[tokio::test]
    async fn a_plain_message_is_read_however_it_is_cut() {
        let framed = encode(&get("key")).unwrap();
        for frame_bytes in 1..=framed.len() {
            let mut body = body(&framed, frame_bytes, Some(Ok(Frame::data(Bytes::new()))));
            assert_eq!(read(&mut body, 100).await, Some(get("key")));
        }
    }

    #[tokio::test]
    async fn the_rest_of_a_message_that_is_too_long_is_not_waited_for() {
        let prefix = Frame::data(Bytes::copy_from_slice(&prefix(101).unwrap()));
        let frames = stream::iter([Ok::<_, Status>(prefix)]).chain(stream::pending());
        let mut body = Body::new(StreamBody::new(frames));
        let read = read::<pb::RangeRequest>(&mut body, 100);
        assert_eq!(futures_util::FutureExt::now_or_never(read), Some(None));
    }

    #[tokio::test]
    async fn every_body_is_answered_as_the_stubs_answer_it() {
        let services = Arc::new(Services::new(event_loop()));
        let good = encode(&get("key")).unwrap();
        let mut bodies = vec![
            encode(&get("")).unwrap().to_vec(),
            [&good[..], &good].concat(),
            [&good[..], &[0]].concat(),
            [&[1], &good[1..]].concat(),
            [&[2], &good[1..]].concat(),
            vec![0, 0, 0, 0, 0],
            vec![0, 0, 0, 0, 1, 0xff],
            vec![0, 0xff, 0xff, 0xff, 0xff, 1],
        ];
        bodies.extend((0..=good.len()).map(|end| good[..end].to_vec()));
        let endings: [fn() -> _; 3] = [
            || None,
            || Some(Ok(trailers(None))),
            || Some(Err(Status::unavailable("cut off"))),
        ];
        for bytes in &bodies {
            for (frame_bytes, ending) in [1, 6, 100]
                .into_iter()
                .flat_map(|it| endings.map(|ending| (it, ending)))
            {
                let request = || {
                    let request = Request::post("/etcdserverpb.KV/Range");
                    request.body(body(bytes, frame_bytes, ending())).unwrap()
                };
                let serve = |caller, range| kv::range(caller, range, false);
                let Ok(direct) = answer(Arc::clone(&services), Box::new(request()), serve).await;
                let Ok(by_stubs) = services.kv.clone().call(request()).await;
                assert_eq!(
                    on_the_wire(direct).await,
                    on_the_wire(by_stubs).await,
                    "{bytes:?} by {frame_bytes}"
                );
            }
        }
    }
}
