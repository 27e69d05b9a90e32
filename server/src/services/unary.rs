//! Fast path for `Range`, `Put` and `Txn`, which make up nearly all load. It bypasses tonic's
//! generated stubs.
//!
//! The stubs treat every call as a stream, which adds buffers and layers of futures. This module
//! calls the same service functions directly. Any body other than a single valid, uncompressed
//! message falls back to the stubs, together with the bytes already read. Only the stubs reject
//! messages, so the validation rules and error texts exist once.

use std::future::{poll_fn, ready};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response};
use http_body::{Body as HttpBody, Frame};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use prost::Message;
use quorate_net::grpc::messages::{FRAME_HEADER_BYTES, frame_header};
use quorate_net::grpc::{compression, metadata};
use quorate_proto::read::Fields;
use tonic::Status;
use tonic::body::Body;

use super::handlers::{HandlerFuture, kv, reject};
use super::pipeline::budget::Form;
use super::pipeline::caller::Caller;
use super::pipeline::framing::{prefix, trailers};
use super::pipeline::txn_decoding;
use super::{ResponseFuture, Services};
use crate::rpc::Rpc;
use crate::state::Limits;

/// The body of a gRPC request.
pub(crate) trait RequestBody:
    HttpBody<Data = Bytes, Error = Status> + Send + Unpin + 'static
{
}

impl<B: HttpBody<Data = Bytes, Error = Status> + Send + Unpin + 'static> RequestBody for B {}

/// The result of a `Range`, `Put` or `Txn` call on the fast path, which bypasses tonic's generated
/// server code.
#[derive(Debug)]
pub(crate) enum Reply {
    /// A successful response: one encoded message, including its gRPC frame header.
    Message(Bytes),
    /// A full HTTP response. Errors and large responses take this form, as do the responses from
    /// tonic's generated server code.
    Http(Response<Body>),
    /// A reset with `REFUSED_STREAM`, which guarantees that the call was not executed.
    Refused,
}

/// Handles a `Range` call on the fast path, which bypasses tonic's generated stubs.
pub(crate) fn range(
    services: Arc<Services>,
    request: Box<Request<impl RequestBody>>,
) -> impl Future<Output = Reply> + Send {
    let serve = |caller, range| kv::range(caller, range, Form::Streamed);
    serve_unary(services, Rpc::Range, request, decode_message, serve)
}

/// Handles `Put` on the fast path, which bypasses tonic's generated stubs.
pub(crate) fn put(
    services: Arc<Services>,
    request: Box<Request<impl RequestBody>>,
) -> impl Future<Output = Reply> + Send {
    serve_unary(services, Rpc::Put, request, decode_message, kv::put)
}

/// Handles `Txn` on the fast path, which bypasses tonic's generated stubs.
pub(crate) fn txn(
    services: Arc<Services>,
    request: Box<Request<impl RequestBody>>,
) -> impl Future<Output = Reply> + Send {
    let serve = |caller, txn| kv::txn(caller, txn, Form::Streamed);
    let decode =
        |message, limits: &Limits| txn_decoding::decode(message, limits.txn_operations_max).ok();
    serve_unary(services, Rpc::Txn, request, decode, serve)
}

fn decode_message<Q: Fields>(message: Bytes, _: &Limits) -> Option<Q> {
    quorate_proto::decode(message).ok()
}

/// Serves a unary KV RPC by calling `serve` directly. The RPC falls back to tonic's generated stubs
/// if it uses compression, is malformed, or was sampled for distributed tracing.
async fn serve_unary<B, Q, A, F>(
    services: Arc<Services>,
    rpc: Rpc,
    mut request: Box<Request<B>>,
    decode: impl FnOnce(Bytes, &Limits) -> Option<Q>,
    serve: impl FnOnce(Caller, Q) -> F,
) -> Reply
where
    B: RequestBody,
    A: Message + Unpin + 'static,
    F: Future<Output = Result<tonic::Response<A>, Status>>,
{
    let (mut call, profile, admitted) = services.admit(Some(rpc), &mut request);
    let state = services.event_loop.state();
    let handler: HandlerFuture = 'slow_path: {
        if let Err(error) = admitted {
            break 'slow_path reject(error);
        }
        if call.is_traced()
            || metadata::find(request.headers(), compression::ACCEPT_ENCODING).is_some()
        {
            break 'slow_path services.route(request.map(Body::new));
        }
        let bytes_max = state.limits.receive_bytes_max();
        let decode = |message| decode(message, &state.limits);
        let message = match read_with(request.body_mut(), bytes_max, decode).await {
            Ok(message) => message,
            Err(consumed) => {
                break 'slow_path services.route(request.map(|rest| consumed.prepend_to(rest)));
            }
        };
        let caller = Caller::from_parts(
            &services.event_loop,
            request.headers(),
            request.extensions(),
        );
        drop(request);
        let mut serving = pin!(serve(caller, message));
        let served =
            poll_fn(|context| call.scope(|| profile.scope(|| serving.as_mut().poll(context))))
                .await;
        // Encode the response here only if its `extensions()` map is empty. A handler adds an
        // extension to mark a response that must be encoded on another thread or in chunks.
        // `ResponseFuture` below handles those responses.
        if let Ok(reply) = &served
            && reply.extensions().is_empty()
            && let Ok(framed) = encode(reply.get_ref())
        {
            call.end_with(&state.metrics, 0);
            return Reply::Message(framed);
        }
        Box::pin(ready(Ok(served.map_or_else(Status::into_http, respond))))
    };
    let future = ResponseFuture {
        services,
        call,
        profile,
        handler,
    };
    let Ok(response) = future.await;
    Reply::Http(response)
}

/// Frames that have already been read from a request body. If the fast path for unary RPCs cannot
/// handle the body, it passes these frames on to tonic's generated stubs.
pub(super) struct ConsumedFrames {
    frames: Vec<Result<Frame<Bytes>, Status>>,
    has_ended: bool,
}

impl ConsumedFrames {
    /// Reconstructs the original body by prepending the consumed frames to `rest`.
    pub(super) fn prepend_to(self, rest: impl RequestBody) -> Body {
        let rest = match self.has_ended {
            true => Body::empty(),
            false => Body::new(rest),
        };
        let frames = stream::iter(self.frames).chain(BodyStream::new(rest));
        Body::new(StreamBody::new(frames))
    }
}

/// Reads a request body, and passes its encoded message to `take`, which may decline it. The body
/// must consist of exactly one uncompressed message of at most `bytes_max` bytes. Otherwise, returns
/// `Err` with the frames that have already been read.
pub(super) async fn read_with<Q>(
    body: &mut impl RequestBody,
    bytes_max: usize,
    take: impl FnOnce(Bytes) -> Option<Q>,
) -> Result<Q, ConsumedFrames> {
    // Copy each frame's data into this buffer. Keeping a slice of the frame would pin the
    // connection's whole read buffer for the duration of the call.
    let mut framed = Vec::new();
    let (has_ended, last_frame) = loop {
        match body.frame().await.map(|frame| frame.map(Frame::into_data)) {
            None => break (true, None),
            Some(Ok(Ok(data))) => framed.extend_from_slice(&data),
            Some(Ok(Err(trailers))) => break (false, Some(Ok(trailers))),
            Some(Err(error)) => break (false, Some(Err(error))),
        }
        if let Some((is_compressed, len)) = frame_header(&framed)
            && (is_compressed || len > bytes_max || framed.len() - FRAME_HEADER_BYTES > len)
        {
            break (false, None);
        }
        if body.is_end_stream() {
            break (true, None);
        }
    };
    let framed = Bytes::from(framed);
    if has_ended
        && frame_header(&framed).is_some_and(|(_, len)| framed.len() - FRAME_HEADER_BYTES == len)
        && let Some(message) = take(framed.slice(FRAME_HEADER_BYTES..))
    {
        return Ok(message);
    }
    let frames = [Ok(Frame::data(framed))]
        .into_iter()
        .chain(last_frame)
        .collect();
    Err(ConsumedFrames { frames, has_ended })
}

fn respond<A: Message + Unpin + 'static>(reply: tonic::Response<A>) -> Response<Body> {
    let (metadata, message, extensions) = reply.into_parts();
    let mut response = Response::new(Body::new(UnaryBody::Message(message)));
    *response.extensions_mut() = extensions;
    *response.headers_mut() = metadata.into_headers();
    let grpc = const { HeaderValue::from_static("application/grpc") };
    response.headers_mut().insert(CONTENT_TYPE, grpc);
    response
}

/// The response body of a unary call: one message, then the trailers. Each variant names the frame
/// to send next. The message is not encoded until the body is polled, which allows another thread
/// to encode a large message.
enum UnaryBody<A> {
    Message(A),
    Trailers,
    End,
}

impl<A: Message + Unpin> HttpBody for UnaryBody<A> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let (frame, next) = match &*self {
            Self::Message(message) => match encode(message) {
                Ok(framed) => (Frame::data(framed), Self::Trailers),
                Err(error) => (Frame::trailers(trailers(Some(&error))), Self::End),
            },
            Self::Trailers => (Frame::trailers(trailers(None)), Self::End),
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

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;
    use crate::event_loop::tests::event_loop;

    /// Returns a body that yields `bytes` in frames of `frame_bytes` bytes, followed by `last`.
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

    async fn wire_format(response: Response<Body>) -> impl PartialEq + std::fmt::Debug {
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap();
        let trailers = body.trailers().cloned();
        (head.status, head.headers, trailers, body.to_bytes())
    }

    #[tokio::test]
    async fn message_is_read_across_any_frame_boundaries() {
        let framed = encode(&get("key")).unwrap();
        for frame_bytes in 1..=framed.len() {
            let mut body = body(&framed, frame_bytes, Some(Ok(Frame::data(Bytes::new()))));
            let message = read_with(&mut body, 100, Some).await.ok();
            assert_eq!(message, Some(framed.slice(FRAME_HEADER_BYTES..)));
        }
    }

    #[tokio::test]
    async fn oversized_message_falls_back_without_waiting_for_its_body() {
        let prefix = Frame::data(Bytes::copy_from_slice(&prefix(101).unwrap()));
        let frames = stream::iter([Ok::<_, Status>(prefix)]).chain(stream::pending());
        let mut body = Body::new(StreamBody::new(frames));
        let result = read_with(&mut body, 100, Some);
        let result = futures_util::FutureExt::now_or_never(result);
        assert!(matches!(result, Some(Err(_))));
    }

    #[tokio::test]
    async fn fast_path_matches_the_stubs_for_every_body() {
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
            || Some(Ok(Frame::trailers(trailers(None)))),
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
                let direct = match range(Arc::clone(&services), Box::new(request())).await {
                    Reply::Http(response) => response,
                    Reply::Refused => panic!("the call was refused"),
                    Reply::Message(framed) => {
                        let ok = Frame::trailers(trailers(None));
                        let body = body(&framed, framed.len(), Some(Ok(ok)));
                        let head = Response::builder().header(CONTENT_TYPE, "application/grpc");
                        head.body(body).unwrap()
                    }
                };
                let Ok(via_stubs) = services.call(request()).await;
                assert_eq!(
                    wire_format(direct).await,
                    wire_format(via_stubs).await,
                    "{bytes:?} in frames of {frame_bytes} bytes"
                );
            }
        }
    }
}
