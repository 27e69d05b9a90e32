//! Answers: JSON, lines of JSON while they come, and refusals.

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

/// Parts of a stream that may wait for the browser.
const BUFFERED_CHUNKS_MAX: usize = 8;

/// A body that is there or that comes; it breaks off when its source does.
pub(crate) type Body = BoxBody<Bytes, std::io::Error>;

/// Why there is no answer.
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

    /// The page asked for something that makes no sense.
    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// What was seen is no longer so.
    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, error.to_string())
    }
}

/// A whole body.
pub(crate) fn full_body(bytes: impl Into<Bytes>) -> Body {
    let never = |never: Infallible| match never {};
    Full::new(bytes.into()).map_err(never).boxed()
}

/// An answer that is there.
pub(crate) fn json(value: &impl Serialize) -> Response<Body> {
    let text = serde_json::to_vec(value).expect("the answers' types have a form in JSON");
    with_content_type("application/json", full_body(text))
}

/// A refusal, in the form that the page expects.
pub(crate) fn error_response(error: &ApiError) -> Response<Body> {
    #[derive(Serialize)]
    struct ErrorBody<'r> {
        error: &'r str,
    }
    let mut response = json(&ErrorBody {
        error: &error.message,
    });
    *response.status_mut() = error.status;
    response
}

/// A body with its type.
pub(crate) fn with_content_type(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let content_type = header::HeaderValue::from_static(content_type);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

/// Where the parts of a stream go.
#[derive(Clone, Debug)]
pub(crate) struct BodySender(mpsc::Sender<Result<Frame<Bytes>, std::io::Error>>);

/// The stream has no reader any more.
#[derive(Debug)]
pub(crate) struct StreamClosed;

impl BodySender {
    /// Waits until the browser has read enough of what was sent before.
    pub(crate) async fn send(&self, bytes: Bytes) -> Result<(), StreamClosed> {
        let sent = self.0.send(Ok(Frame::data(bytes))).await;
        sent.map_err(|_| StreamClosed)
    }

    /// Sends a value as one line.
    pub(crate) async fn send_line(&self, value: &impl Serialize) -> Result<(), StreamClosed> {
        let mut line = serde_json::to_vec(value).expect("the lines' types have a form in JSON");
        line.push(b'\n');
        self.send(line.into()).await
    }

    /// Breaks the stream off, so that a part is not taken for the whole.
    pub(crate) async fn abort(&self, error: impl ToString) {
        // A reader that has gone needs no reason.
        let _ = self
            .0
            .send(Err(std::io::Error::other(error.to_string())))
            .await;
    }

    /// Ends when the stream has no reader any more.
    pub(crate) async fn closed(&self) {
        self.0.closed().await;
    }
}

/// A body whose parts come from a task.
pub(crate) fn stream() -> (BodySender, Body) {
    let (sender, receiver) = mpsc::channel(BUFFERED_CHUNKS_MAX);
    let body = StreamBody::new(ReceiverStream::new(receiver));
    (BodySender(sender), BodyExt::boxed(body))
}
