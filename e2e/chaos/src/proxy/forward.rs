//! Forwards one HTTP request and its response, message by message.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http::{HeaderMap, Request, Response, StatusCode, Version};
use http_body::{Body as _, Frame};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty, Full, Limited, StreamBody};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_net::grpc::deadline;
use tokio::net::UnixStream;
use tokio::sync::OnceCell;

use super::wire::{Codec, MESSAGE_BYTES_MAX, Method};
use crate::injector::Injector;
use crate::schedule::Message;
use crate::state::{Block, Link, lock};
use crate::trace::exchange::{Exchange, Received, Sent};
use crate::trace::{self, Reply, Time, Trace, WatchEnd};

type Error = Box<dyn std::error::Error + Send + Sync>;
type Body = UnsyncBoxBody<Bytes, Error>;

/// The member's side of one client connection.
#[derive(Debug)]
pub(super) struct Upstream {
    injector: Arc<Injector>,
    link: Link,
    /// A connection to the member that no request has used yet.
    unused: Mutex<Option<UnixStream>>,
    http2: OnceCell<http2::SendRequest<Body>>,
}

/// One HTTP request in progress.
struct Call {
    upstream: Arc<Upstream>,
    codec: Codec,
    exchange: Mutex<Exchange>,
}

/// Records the end of a call when the client's side of it is dropped.
struct ClientSide(Arc<Call>);

/// Reads a streaming body one message at a time.
struct Messages {
    body: Body,
    buffer: BytesMut,
}

impl Upstream {
    pub(super) fn new(injector: Arc<Injector>, link: Link, stream: UnixStream) -> Self {
        Self {
            injector,
            link,
            unused: Mutex::new(Some(stream)),
            http2: OnceCell::new(),
        }
    }

    /// Forwards `request`. An error resets the HTTP/2 stream, or closes the HTTP/1 connection.
    pub(super) async fn forward(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Error> {
        let codec = Codec::new(request.uri().path(), request.headers());
        let lacks_deadline = codec.is_grpc && !request.headers().contains_key(deadline::HEADER);
        let client = ClientSide(Arc::new(Call {
            codec,
            exchange: Mutex::new(Exchange::new(self.link.index, lacks_deadline)),
            upstream: self,
        }));
        let upgrade = request.headers().get(http::header::UPGRADE);
        if upgrade.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"websocket")) {
            client.0.tunnel(request).await
        } else if client.0.codec.is_stream() {
            client.stream(request).await
        } else {
            client.unary(request).await
        }
    }

    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, Error> {
        let state = &self.injector.state;
        if state.is_blocked(Block::Admission(self.link.member))
            && let Some(rejection) = reject(&request)
        {
            return Ok(rejection);
        }
        let response = self.send_to_member(request).await?;
        Ok(response.map(boxed))
    }

    async fn send_to_member(&self, request: Request<Body>) -> Result<Response<Incoming>, Error> {
        if request.version() != Version::HTTP_2 {
            let (mut sender, connection) = http1::handshake(self.connect().await?).await?;
            tokio::spawn(connection.with_upgrades());
            return Ok(sender.send_request(request).await?);
        }
        let sender = self.http2.get_or_try_init(async || {
            let handshake = http2::handshake(TokioExecutor::new(), self.connect().await?);
            let (sender, connection) = handshake.await?;
            let broken = self.link.broken.clone();
            tokio::spawn(async move {
                if connection.await.is_err() {
                    broken.cancel();
                }
            });
            Ok::<_, Error>(sender)
        });
        let mut sender = sender.await?.clone();
        if sender.is_closed() {
            self.link.broken.cancel();
        }
        Ok(sender.send_request(request).await?)
    }

    async fn connect(&self) -> io::Result<TokioIo<UnixStream>> {
        let unused = lock(&self.unused).take();
        let socket = self.injector.cluster.client_socket(self.link.member);
        match unused {
            Some(stream) => Ok(TokioIo::new(stream)),
            None => UnixStream::connect(socket).await.map(TokioIo::new),
        }
    }
}

impl ClientSide {
    async fn unary(self, request: Request<Incoming>) -> Result<Response<Body>, Error> {
        let (mut head, body) = request.into_parts();
        let body = Limited::new(body, MESSAGE_BYTES_MAX).collect().await?;
        let mut body = body.to_bytes();
        if let Some(ttl) = self.0.upstream.injector.plan.lease_ttl_max
            && let Some(shortened) = self.0.codec.shorten_lease(&body, ttl)
        {
            head.headers.remove(http::header::CONTENT_LENGTH);
            body = shortened;
        }
        let request = Request::from_parts(head, body);
        let response = match self.0.codec.method {
            // A write that has left the client can commit after the client has given up.
            Method::Put | Method::Delete | Method::Txn => {
                tokio::spawn(self.0.clone().round_trip(request)).await??
            }
            _ => self.0.clone().round_trip(request).await?,
        };
        self.0.pass(None).await?;
        self.0.record(Exchange::on_reply_delivered);
        Ok(response)
    }

    async fn stream(self, request: Request<Incoming>) -> Result<Response<Body>, Error> {
        let call = self.0.clone();
        let request = request.map(|body| {
            let state = (Messages::new(boxed(body)), call.clone());
            let frames = stream::try_unfold(state, async |(mut messages, call)| {
                let frame = messages.next(&call.codec).await?;
                if let Some(message) = frame.as_ref().and_then(Frame::data_ref) {
                    call.on_request(message).await?;
                }
                Ok(frame.map(|frame| (frame, (messages, call))))
            });
            StreamBody::new(frames).boxed_unsync()
        });
        let response = call.upstream.send(request).await?;
        call.pass(None).await?;
        if response.body().is_end_stream() {
            call.on_status(response.headers());
            return Ok(response.map(|_| empty()));
        }
        Ok(response.map(|body| {
            let state = (Messages::new(body), self);
            let frames = stream::try_unfold(state, async |(mut messages, client)| {
                let frame = messages.next(&client.0.codec).await;
                client.0.on_response(&frame).await?;
                Ok(frame?.map(|frame| (frame, (messages, client))))
            });
            StreamBody::new(frames).boxed_unsync()
        }))
    }
}

impl Drop for ClientSide {
    fn drop(&mut self) {
        let end = match self.0.upstream.link.broken.is_cancelled() {
            true => WatchEnd::Broken,
            false => WatchEnd::Closed,
        };
        self.0.record(|it, trace, now| it.on_end(trace, now, end));
    }
}

impl Call {
    fn record(&self, change: impl FnOnce(&mut Exchange, &mut Trace, Time)) {
        let state = &self.upstream.injector.state;
        change(&mut lock(&self.exchange), &mut state.trace(), state.now());
    }

    /// Waits while the connection is blackholed or `block` is in effect. Fails if a fault has
    /// broken the connection.
    async fn pass(&self, block: Option<Block>) -> Result<(), Error> {
        let Upstream { injector, link, .. } = &*self.upstream;
        let clients = Block::Clients(link.member);
        let blocks = [clients, block.unwrap_or(clients)];
        injector.state.pass(&blocks).await;
        match link.broken.is_cancelled() {
            true => Err(io::Error::from(io::ErrorKind::ConnectionReset).into()),
            false => Ok(()),
        }
    }

    async fn trigger(&self, message: Message<'_>) {
        let Upstream { injector, link, .. } = &*self.upstream;
        injector.on_message(message, link).await;
    }

    /// Records a message from the client, and returns when it may be forwarded.
    async fn on_request(&self, message: &[u8]) -> Result<Sent, Error> {
        let sent = self.codec.request(message).unwrap_or_else(|| {
            if self.codec.is_stream() {
                return Sent::Ignored;
            }
            self.record(|_, trace, _| trace.has_opaque_reads = true);
            Sent::Request(self.codec.other())
        });
        self.record(|it, trace, now| it.on_sent(trace, now, &sent));
        let mut block = None;
        if let Sent::Request(request) = &sent {
            self.trigger(Message::Request(request)).await;
            if let trace::Request::KeepAlive(_) = request {
                block = Some(Block::KeepAlives);
            } else if !request.writes().is_empty() {
                block = Some(Block::Writes);
            }
        }
        self.pass(block).await?;
        Ok(sent)
    }

    /// Forwards a unary request, and returns the complete response.
    async fn round_trip(self: Arc<Self>, request: Request<Bytes>) -> Result<Response<Body>, Error> {
        let sent = self.on_request(request.body()).await?;
        let (head, body) = self.upstream.send(request.map(full)).await?.into_parts();
        let body = limit(body).collect().await?;
        let trailers = body.trailers().cloned();
        let body = body.to_bytes();
        let error = grpc_error(trailers.as_ref().unwrap_or(&head.headers));
        let reply = match (error, self.codec.response(&body)) {
            (Some(error), _) => Reply::error(&error),
            (_, Received::Reply(it)) if head.status.is_success() || it.error.is_some() => it,
            _ => Reply::error(&format!("HTTP status {}", head.status)),
        };
        let (is_ok, wrote) = (reply.error.is_none(), reply.wrote);
        self.record(|it, trace, now| it.on_reply(trace, now, reply));
        if let Sent::Request(request) = &sent
            && (wrote || is_ok && request.writes().is_empty())
        {
            self.trigger(Message::Success(request)).await;
        }
        let body = match trailers {
            Some(trailers) => {
                let frames = [Frame::data(body), Frame::trailers(trailers)];
                StreamBody::new(stream::iter(frames.map(Ok))).boxed_unsync()
            }
            None => full(body),
        };
        Ok(Response::from_parts(head, body))
    }

    /// Returns when the next part of a response stream may be forwarded, and records it.
    async fn on_response(&self, frame: &Result<Option<Frame<Bytes>>, Error>) -> Result<(), Error> {
        let frame = frame.as_ref().ok().and_then(Option::as_ref);
        let message = frame.and_then(Frame::data_ref);
        let received = message.map(|message| self.codec.response(message));
        if let Some(Received::Watch(response)) = &received
            && !response.events.is_empty()
        {
            self.trigger(Message::Events(response)).await;
        }
        self.pass(None).await?;
        match (received, frame.and_then(Frame::trailers_ref)) {
            (Some(received), _) => {
                self.record(|it, trace, now| it.on_delivered(trace, now, received));
            }
            (None, Some(trailers)) => self.on_status(trailers),
            (None, None) => self.record(|it, trace, now| it.on_end(trace, now, WatchEnd::Broken)),
        }
        Ok(())
    }

    /// Records that the member ended a stream with the gRPC status in `headers`.
    fn on_status(&self, headers: &HeaderMap) {
        let error = grpc_error(headers).unwrap_or_else(|| "the stream ended".to_owned());
        self.record(|it, trace, now| it.on_error(trace, now, &error));
    }

    /// Forwards a WebSocket without decoding it. Only faults of whole members affect it.
    async fn tunnel(&self, mut request: Request<Incoming>) -> Result<Response<Body>, Error> {
        self.record(|_, trace, _| trace.has_opaque_reads = true);
        let (client, request) = (hyper::upgrade::on(&mut request), request.map(|_| empty()));
        let mut response = self.upstream.send(request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let member = hyper::upgrade::on(&mut response);
            tokio::spawn(async move {
                if let (Ok(client), Ok(member)) = tokio::join!(client, member) {
                    let (mut client, mut member) = (TokioIo::new(client), TokioIo::new(member));
                    let _ = tokio::io::copy_bidirectional(&mut client, &mut member).await;
                }
            });
        }
        Ok(response)
    }
}

impl Messages {
    fn new(body: Body) -> Self {
        let buffer = BytesMut::new();
        Self { body, buffer }
    }

    /// Returns the next message, or the trailers.
    async fn next(&mut self, codec: &Codec) -> Result<Option<Frame<Bytes>>, Error> {
        loop {
            if let Some(message) = codec.split(&mut self.buffer) {
                return Ok(Some(Frame::data(message)));
            }
            if self.buffer.len() > MESSAGE_BYTES_MAX {
                return Err("a message exceeds the proxy's size limit".into());
            }
            let Some(frame) = self.body.frame().await.transpose()? else {
                let rest = self.buffer.split().freeze();
                return Ok((!rest.is_empty()).then(|| Frame::data(rest)));
            };
            match frame.into_data() {
                Ok(data) => self.buffer.extend_from_slice(&data),
                Err(trailers) => return Ok(Some(trailers)),
            }
        }
    }
}

/// Returns the response of an overloaded member, or `None` for a status or health request. The proxy
/// has to produce it, because a member rejects only the client that overloads it.
fn reject(request: &Request<Body>) -> Option<Response<Body>> {
    let error = quorate_core::primitives::error::RequestError::RequestTooManyRequests;
    let (code, message) = (error.code() as i32, error.message());
    let path = request.uri().path();
    if path.to_ascii_lowercase().ends_with("maintenance/status") {
        return None;
    }
    if Codec::new(path, request.headers()).is_grpc {
        let status = tonic::Status::new(code.into(), message);
        return Some(status.into_http().map(|()| empty()));
    }
    let error = serde_json::json!({"code": code, "message": message});
    let response = Response::builder()
        .status(StatusCode::INTERNAL_SERVER_ERROR)
        .header(http::header::CONTENT_TYPE, "application/json");
    let response = response.body(full(error.to_string().into()));
    response.ok().filter(|_| path.starts_with("/v3"))
}

fn grpc_error(headers: &HeaderMap) -> Option<String> {
    let status = tonic::Status::from_header_map(headers)?;
    (status.code() != tonic::Code::Ok).then(|| status.message().to_owned())
}

fn limit(body: Body) -> Body {
    Limited::new(body, MESSAGE_BYTES_MAX).boxed_unsync()
}

fn boxed(body: Incoming) -> Body {
    body.map_err(Error::from).boxed_unsync()
}

fn full(bytes: Bytes) -> Body {
    Full::new(bytes).map_err(Error::from).boxed_unsync()
}

fn empty() -> Body {
    Empty::new().map_err(Error::from).boxed_unsync()
}
