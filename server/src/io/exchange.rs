//! Serves one HTTP/2 stream: reads the request body and sends the response under flow control.
//!
//! The handler is canceled if the client resets the stream, the connection closes or the gRPC
//! deadline passes. The stream is reset if its client stalls while others need what it holds.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderValue, Response};
use http_body::{Body as _, Frame};
use quorate_net::grpc::deadline::{self, Deadline};
use tonic::Status;
use tonic::body::Body;

use crate::admission::holder::{Holder, PeerWait, Reclaimed, Scope};
use crate::services::framing::trailers;
use crate::services::unary::Reply;

/// h2 keeps the buffer that it is writing even after a reset. A frame above this size is therefore
/// copied in pieces, so that a reset frees it.
const WHOLE_FRAME_BYTES_MAX: usize = 2 << 20;
const PIECE_BYTES: usize = 256 << 10;

/// Response data that reports its progress to the call's holder.
#[derive(Debug)]
pub(super) struct Unsent(Bytes, Option<PeerWait>);

impl Buf for Unsent {
    fn remaining(&self) -> usize {
        self.0.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.0
    }

    fn advance(&mut self, count: usize) {
        self.0.advance(count);
        self.1.iter().for_each(PeerWait::on_progress);
    }
}

/// An HTTP/2 request body that releases flow-control capacity as it is read.
#[derive(Debug)]
pub(super) struct RequestBody(RecvStream);

impl RequestBody {
    pub(super) fn new(stream: RecvStream) -> Self {
        Self(stream)
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match ready!(self.0.poll_data(context)) {
            Some(data) => data.map(|data| {
                // This fails only if more flow-control capacity is released than was received,
                // which cannot happen here.
                let _ = self.0.flow_control().release_capacity(data.len());
                Some(Frame::data(data))
            }),
            None => ready!(self.0.poll_trailers(context)).map(|it| it.map(Frame::trailers)),
        };
        Poll::Ready(frame.map_err(Status::from).transpose())
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}

/// Runs `handler` and sends its response.
///
/// `handler` is a closure that creates the future. If the future itself were the argument, this
/// async function's state would hold it twice: once as the argument and once as the pinned local
/// variable.
pub(super) async fn run<F: Future<Output = Reply>>(
    mut respond: SendResponse<Unsent>,
    mut deadline: Deadline,
    handler: impl FnOnce() -> F,
) {
    let exceeded = || Some(Reply::Http(deadline::exceeded().into_http()));
    let mut scope = Scope::default();
    let reply = if deadline.has_passed() {
        exceeded()
    } else {
        let mut handling = pin!(handler());
        poll_fn(
            |context| match scope.enter(|| handling.as_mut().poll(context)) {
                Poll::Ready(reply) => Poll::Ready(Some(reply)),
                Poll::Pending if respond.poll_reset(context).is_ready() => Poll::Ready(None),
                Poll::Pending => deadline.poll_passed(context).map(|()| exceeded()),
            },
        )
        .await
    };
    // A send error means that the client is no longer waiting for the response.
    let _ = match reply {
        None => return,
        Some(Reply::Refused) => return respond.send_reset(Reason::REFUSED_STREAM),
        Some(Reply::Message(framed)) => send_message(&mut respond, framed),
        Some(Reply::Http(response)) => {
            // Box this large future. Otherwise it would enlarge the enclosing future, which every
            // unary call uses.
            let sending = Box::pin(send_body(&mut respond, response, deadline));
            match scope.run(sending).await {
                Ok(sent) => sent,
                Err(reclaimed) => return respond.send_reset(reset_reason(reclaimed)),
            }
        }
    };
}

/// gRPC clients repeat a refused call, so a write must get another error. Trailers would not do: they
/// queue behind the unread data, and Go does not retry a call that they end within a message.
fn reset_reason(reclaimed: Reclaimed) -> Reason {
    match reclaimed.is_repeatable {
        true => Reason::REFUSED_STREAM,
        false => Reason::INTERNAL_ERROR,
    }
}

/// Sends a single gRPC message and its trailers. If flow control blocks the message, h2 buffers it
/// and keeps the stream open.
fn send_message(respond: &mut SendResponse<Unsent>, framed: Bytes) -> Result<(), h2::Error> {
    let mut head = Response::new(());
    let grpc = const { HeaderValue::from_static("application/grpc") };
    *head.headers_mut() = HeaderMap::with_capacity(1);
    head.headers_mut().insert(CONTENT_TYPE, grpc);
    let mut stream = respond.send_response(head, false)?;
    stream.send_data(Unsent(framed, None), false)?;
    stream.send_trailers(trailers(None))
}

/// Sends a response with backpressure, polling its body no faster than the client reads.
async fn send_body(
    respond: &mut SendResponse<Unsent>,
    response: Response<Body>,
    mut deadline: Deadline,
) -> Result<(), h2::Error> {
    let (mut head, body) = response.into_parts();
    let mut body = deadline.limit_body(body);
    // HTTP/2 forbids these connection-specific headers (RFC 9113, section 8.2.2).
    for name in [CONNECTION, TRANSFER_ENCODING, UPGRADE] {
        head.headers.remove(name);
    }
    let is_empty = body.is_end_stream();
    if let Some(len) = body.size_hint().exact().filter(|_| !is_empty) {
        head.headers.entry(CONTENT_LENGTH).or_insert(len.into());
    }
    let mut stream = respond.send_response(Response::from_parts(head, ()), is_empty)?;
    let mut has_ended = is_empty;
    while !has_ended {
        let data = match next_frame(&mut stream, &mut body).await {
            None => Bytes::new(),
            Some(Ok(frame)) if frame.is_data() => frame.into_data().unwrap_or_default(),
            Some(Ok(frame)) => {
                stream.reserve_capacity(0);
                stream.send_trailers(frame.into_trailers().unwrap_or_default())?;
                break;
            }
            Some(Err(_)) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Ok(());
            }
        };
        has_ended = body.is_end_stream();
        if data.len() <= WHOLE_FRAME_BYTES_MAX {
            send_data(&mut stream, data, has_ended, &mut deadline).await?;
            continue;
        }
        let mut pieces = data.chunks(PIECE_BYTES).map(Bytes::copy_from_slice);
        while let Some(piece) = pieces.next() {
            let is_last = has_ended && pieces.len() == 0;
            send_data(&mut stream, piece, is_last, &mut deadline).await?;
        }
    }
    drop(body);
    // The data that h2 has buffered is still charged, so the call must remain reclaimable.
    if let Some(holder) = Holder::existing() {
        poll_fn(|context| holder.poll_drained(context)).await;
    }
    Ok(())
}

async fn send_data(
    stream: &mut SendStream<Unsent>,
    data: Bytes,
    is_last: bool,
    deadline: &mut Deadline,
) -> Result<(), h2::Error> {
    let data = Unsent(data, Holder::existing().map(Holder::wait_for_peer));
    if data.has_remaining() {
        wait_for_capacity(stream, deadline).await?;
    }
    stream.send_data(data, is_last)
}

/// Returns the body's next frame, or an error if the client has reset the stream. After the last
/// frame, replaces `body` with an empty one.
async fn next_frame(
    stream: &mut SendStream<Unsent>,
    body: &mut Body,
) -> Option<Result<Frame<Bytes>, Status>> {
    let frame = poll_fn(|context| match stream.poll_reset(context) {
        Poll::Ready(_) => Poll::Ready(Some(Err(Status::cancelled("the stream was reset")))),
        Poll::Pending => Pin::new(&mut *body).poll_frame(context),
    })
    .await;
    if frame.is_none() {
        *body = Body::empty();
    }
    frame
}

/// Waits until HTTP/2 flow control allows `stream` to send at least one byte. Only one byte is
/// reserved, because a larger reservation would withhold the connection's flow control window from
/// other streams.
async fn wait_for_capacity(
    stream: &mut SendStream<Unsent>,
    deadline: &mut Deadline,
) -> Result<(), h2::Error> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        let capacity = poll_fn(|context| {
            if deadline.poll_passed(context).is_ready() {
                // The deadline has passed. Reset the stream instead of sending an error in
                // trailers, which would queue behind the data that the client is not reading.
                stream.send_reset(Reason::CANCEL);
                return Poll::Ready(None);
            }
            stream.poll_capacity(context)
        })
        .await;
        capacity.ok_or(Reason::STREAM_CLOSED)??;
    }
    Ok(())
}
