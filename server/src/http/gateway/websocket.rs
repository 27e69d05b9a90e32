//! WebSocket transport for the JSON gateway.
//!
//! A client upgrades a request such as `GET /v3/watch`, which starts a [`WebSocketSession`] that
//! lasts until either side closes it. The session calls the gateway like any other HTTP request
//! with a streaming body. Each message from the client becomes one line of the request body, and
//! each line of the response body becomes one message to the client.
//!
//! The handshake, the sources of the auth token and the message mapping match etcd's gateway.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::{Bytes, BytesMut};
use futures_util::future::select;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};
use tonic::body::Body;
use tracing::debug;

use super::{Gateway, Services};
use crate::http::respond;

/// The WebSocket protocol version (RFC 6455).
const VERSION: &str = "13";
/// The WebSocket subprotocol that marks an auth token. A client that cannot set headers passes its
/// token in the subprotocol list, as `Bearer, <token>`.
const BEARER: &str = "Bearer";
/// The prefix of the cookie that may carry an auth token.
const COOKIE: &str = "token=";
/// The maximum number of client messages queued for the service before backpressure applies.
const QUEUED_MESSAGES_MAX: usize = 1;

type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// A request extension that passes a new WebSocket session to the task that serves the HTTP
/// connection. [`accept`] stores the session here, and that task takes it and runs it. Only
/// requests on upgradable connections have this extension.
#[derive(Clone, Default)]
pub(crate) struct UpgradeSlot(Arc<Mutex<Option<WebSocketSession>>>);

/// An accepted WebSocket session, which starts once the 101 response has been sent.
pub(crate) struct WebSocketSession {
    upgrade: OnUpgrade,
    gateway: Gateway,
    services: Services,
    /// The method, URI and headers of the request to pass to the JSON gateway. Its body is built
    /// later from the WebSocket messages.
    request_head: Request<()>,
    bytes_max: usize,
}

impl UpgradeSlot {
    /// Takes the session, if a handshake was accepted.
    pub(crate) fn take(&self) -> Option<WebSocketSession> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Returns whether the request is a WebSocket upgrade on a connection that supports upgrades.
pub(in crate::http) fn is_upgrade_request<B>(request: &Request<B>) -> bool {
    let has = |name, expected: &str| {
        let values = request.headers().get_all(name).iter();
        let mut tokens = values
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','));
        tokens.any(|token| token.trim().eq_ignore_ascii_case(expected))
    };
    request.extensions().get::<UpgradeSlot>().is_some()
        && has(header::CONNECTION, "upgrade")
        && has(header::UPGRADE, "websocket")
}

/// Validates a WebSocket handshake request and returns the HTTP response. On success, stores the
/// new session in the request's [`UpgradeSlot`], where the task that serves the connection picks it
/// up.
pub(in crate::http) fn accept(
    gateway: &Gateway,
    services: &Services,
    request: Request<Body>,
    bytes_max: usize,
) -> Response<Body> {
    let request_headers = request.headers();
    let version = request_headers.get(header::SEC_WEBSOCKET_VERSION);
    let key = request_headers.get(header::SEC_WEBSOCKET_KEY).cloned();
    if request.method() != Method::GET {
        return handshake_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    }
    let Some(key) = key.filter(|_| version.is_some_and(|version| version == VERSION)) else {
        return handshake_error(StatusCode::BAD_REQUEST, "Bad Request\n");
    };
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    let accepted = HeaderValue::try_from(derive_accept_key(key.as_bytes()));
    headers.insert(
        header::SEC_WEBSOCKET_ACCEPT,
        accepted.expect("the accept key is base64"),
    );
    let protocol = request_headers.get(header::SEC_WEBSOCKET_PROTOCOL);
    if protocol.is_some_and(|protocol| protocol.as_bytes().starts_with(BEARER.as_bytes())) {
        let name = HeaderValue::from_static(BEARER);
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, name);
    }
    let mut call = Request::new(());
    *call.method_mut() = Method::POST;
    *call.uri_mut() = request.uri().clone();
    if let Some(authorization) = authorization(request_headers) {
        call.headers_mut()
            .insert(header::AUTHORIZATION, authorization);
    }
    let slot = request.extensions().get::<UpgradeSlot>().cloned();
    let session = WebSocketSession {
        upgrade: hyper::upgrade::on(request),
        gateway: gateway.clone(),
        services: services.clone(),
        request_head: call,
        bytes_max,
    };
    let slot = slot.expect("is_upgrade_request checked that the request has an UpgradeSlot");
    *slot.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(session);
    response
}

/// Builds an `Authorization` header for WebSocket clients that cannot set headers. The token comes
/// from the `token` cookie or the `Bearer` subprotocol. As in etcd, nothing else from the WebSocket
/// upgrade request is forwarded to the call.
fn authorization(request_headers: &HeaderMap) -> Option<HeaderValue> {
    let text = |name: HeaderName| request_headers.get(name)?.to_str().ok();
    let mut cookies = text(header::COOKIE).unwrap_or("").split(';');
    if let Some(token) = cookies.find_map(|cookie| cookie.trim().strip_prefix(COOKIE)) {
        return HeaderValue::try_from(format!("{BEARER} {token}")).ok();
    }
    let protocol = text(header::SEC_WEBSOCKET_PROTOCOL)?;
    let token = protocol
        .split_once("Bearer,")
        .map(|(_, token)| token.trim());
    // If the `Sec-WebSocket-Protocol` header does not contain `Bearer,`, use an empty token. An
    // empty token matches no user.
    let value = token.map_or(String::new(), |token| format!("{BEARER} {token}"));
    HeaderValue::try_from(value).ok()
}

fn handshake_error(code: StatusCode, text: &'static str) -> Response<Body> {
    let mut response = respond("text/plain; charset=utf-8", text).map(Body::new);
    *response.status_mut() = code;
    let headers = response.headers_mut();
    let version = HeaderValue::from_static(VERSION);
    headers.insert(header::SEC_WEBSOCKET_VERSION, version);
    let sniff = HeaderValue::from_static("nosniff");
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, sniff);
    response
}

impl WebSocketSession {
    /// Forwards messages in both directions until the client disconnects or the call ends.
    pub(crate) async fn run(self) {
        let upgraded = match self.upgrade.await {
            Ok(upgraded) => upgraded,
            Err(error) => {
                debug!(error = %error, "websocket upgrade failed");
                return;
            }
        };
        let config = WebSocketConfig::default()
            .max_message_size(Some(self.bytes_max))
            .max_frame_size(Some(self.bytes_max));
        let io = TokioIo::new(upgraded);
        let socket = WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await;
        let (mut sink, source) = socket.split();
        let (lines, body) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let is_client_streaming = self
            .gateway
            .streams_requests(self.request_head.uri().path());
        let body = ReceiverStream::new(body).map(|line| Ok::<_, Infallible>(Frame::data(line)));
        let call = self.request_head.map(|()| Body::new(StreamBody::new(body)));
        let responding = async {
            let response = self.gateway.handle(&self.services, call, self.bytes_max);
            forward_responses(&mut sink, response.await.into_body()).await;
        };
        select(
            pin!(forward_requests(source, lines, is_client_streaming)),
            pin!(responding),
        )
        .await;
    }
}

/// Forwards the client's messages to the request body, one line each. Unless the method is
/// client-streaming, the body ends after the first message.
async fn forward_requests(
    mut source: SplitStream<Socket>,
    lines: mpsc::Sender<Bytes>,
    is_client_streaming: bool,
) {
    let mut lines = Some(lines);
    while let Some(Ok(message)) = source.next().await {
        let payload = match message {
            Message::Text(text) => Bytes::from(text),
            Message::Binary(bytes) => bytes,
            // tungstenite replies to ping and close frames itself.
            _ => continue,
        };
        let Some(sender) = &lines else { continue };
        let mut line = BytesMut::from(payload);
        line.extend_from_slice(b"\n");
        if sender.send(line.freeze()).await.is_err() || !is_client_streaming {
            lines = None;
        }
    }
}

/// Sends each line of the response body as a WebSocket message, then closes the WebSocket.
async fn forward_responses(sink: &mut SplitSink<Socket, Message>, mut body: Body) {
    let mut buffer = BytesMut::new();
    while let Some(Ok(frame)) = body.frame().await {
        let Ok(chunk) = frame.into_data() else { break };
        buffer.extend_from_slice(&chunk);
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let mut line = buffer.split_to(end + 1);
            line.truncate(end);
            if send_line(sink, line).await.is_err() {
                return;
            }
        }
    }
    if buffer.is_empty() || send_line(sink, buffer).await.is_ok() {
        let _ = sink.close().await;
    }
}

async fn send_line(sink: &mut SplitSink<Socket, Message>, line: BytesMut) -> Result<(), ()> {
    let text = Utf8Bytes::try_from(line.freeze()).map_err(drop)?;
    sink.send(Message::Text(text)).await.map_err(drop)
}
