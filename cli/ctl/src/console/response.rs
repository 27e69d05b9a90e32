//! HTTP responses of the console: JSON, streamed newline-delimited JSON (NDJSON), and errors.

use std::convert::Infallible;

use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use hyper::{Response, StatusCode, header};
use quorate_net::client::ClientError;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Number of chunks that a streamed body buffers before it applies backpressure to the sender.
const BUFFERED_CHUNKS_MAX: usize = 8;

/// A complete or streamed response body. An error in the stream aborts the response.
pub(crate) type Body = BoxBody<Bytes, std::io::Error>;

/// A failed request's HTTP status and error message.
#[derive(Debug)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
        }
    }

    /// Creates a 400 Bad Request error.
    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Creates a 409 Conflict error, for data that changed after the browser read it.
    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, error.to_string())
    }
}

impl From<StreamClosed> for ApiError {
    fn from(_: StreamClosed) -> Self {
        Self::bad_request("the browser closed the connection")
    }
}

/// Returns a body that consists of `bytes`.
pub(crate) fn full_body(bytes: impl Into<Bytes>) -> Body {
    let never = |never: Infallible| match never {};
    Full::new(bytes.into()).map_err(never).boxed()
}

/// Returns a response with `value` as its JSON body.
pub(crate) fn json(value: &impl Serialize) -> Response<Body> {
    let text = serde_json::to_vec(value).expect("API responses are serializable as JSON");
    with_content_type("application/json", full_body(text))
}

/// Converts an error to a response with the body `{"error": message}`, which the browser app
/// expects.
pub(crate) fn error_response(error: &ApiError) -> Response<Body> {
    let mut response = json(&serde_json::json!({ "error": error.message }));
    *response.status_mut() = error.status;
    response
}

/// Returns a response with the given body and `Content-Type`.
pub(crate) fn with_content_type(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let content_type = header::HeaderValue::from_static(content_type);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

/// The sending half of a streamed response body.
#[derive(Clone, Debug)]
pub(crate) struct BodySender(mpsc::Sender<Result<Frame<Bytes>, std::io::Error>>);

/// The error returned when a streamed response has ended early, usually because the browser
/// disconnected.
#[derive(Debug)]
pub(crate) struct StreamClosed;

impl BodySender {
    /// Sends a chunk, waiting if the buffer is full.
    pub(crate) async fn send(&self, bytes: Bytes) -> Result<(), StreamClosed> {
        let sent = self.0.send(Ok(Frame::data(bytes))).await;
        sent.map_err(|_| StreamClosed)
    }

    /// Sends a value as one line of JSON.
    pub(crate) async fn send_line(&self, value: &impl Serialize) -> Result<(), StreamClosed> {
        let mut line = serde_json::to_vec(value).expect("streamed values are serializable as JSON");
        line.push(b'\n');
        self.send(line.into()).await
    }

    /// Aborts the response, so that the browser cannot mistake a truncated body for a complete one.
    pub(crate) async fn abort(&self, error: impl ToString) {
        // Sending fails only if the browser has already disconnected.
        let _ = self
            .0
            .send(Err(std::io::Error::other(error.to_string())))
            .await;
    }
}

/// Creates a streamed body and the sender that a task uses to fill it.
pub(crate) fn stream() -> (BodySender, Body) {
    let (sender, receiver) = mpsc::channel(BUFFERED_CHUNKS_MAX);
    let body = StreamBody::new(ReceiverStream::new(receiver));
    (BodySender(sender), BodyExt::boxed(body))
}

/// Returns a body of the lines that `write` sends. If `write` fails, the last line is
/// `{"error": message}`. `write` is canceled when the browser disconnects.
pub(crate) fn stream_lines<F>(write: impl FnOnce(BodySender) -> F) -> Body
where
    F: Future<Output = Result<(), ApiError>> + Send + 'static,
{
    let (sender, body) = stream();
    let writing = write(sender.clone());
    tokio::spawn(async move {
        tokio::select! {
            () = sender.0.closed() => {}
            result = writing => {
                if let Err(error) = result {
                    // Sending fails only if the browser has already disconnected.
                    let _ = sender.send_line(&serde_json::json!({ "error": error.message })).await;
                }
            }
        }
    });
    body
}
