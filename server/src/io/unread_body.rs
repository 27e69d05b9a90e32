//! Reads the rest of an HTTP/2 request that an endpoint has responded to early.
//!
//! h2 resets a stream whose response ends before its request does. That is valid, but if the reset
//! arrives with the response, curl 7.88 drops the response and its error message.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt as _};
use http::Request;
use http_body::{Body as _, Frame};
use http_body_util::StreamBody;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use super::exchange::RequestBody;
use crate::host::lock;

/// A stream is reset if its request has not ended this long after the response.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps a request's stream open after its endpoint has dropped the body.
pub(super) struct UnreadBody(Arc<Mutex<RequestBody>>);

impl UnreadBody {
    /// Returns the request for the endpoint, and a second handle to its body.
    pub(super) fn split(request: Request<RequestBody>) -> (Request<Body>, Self) {
        let (head, body) = request.into_parts();
        let unread = Self(Arc::new(Mutex::new(body)));
        let body = Body::new(StreamBody::new(unread.frames()));
        (Request::from_parts(head, body), unread)
    }

    /// Reads and drops the rest of the body. Call this method after the response has been sent.
    pub(super) async fn discard(self) {
        let mut frames = self.frames();
        let discard = async { while let Some(Ok(_)) = frames.next().await {} };
        let _ = timeout(DISCARD_TIMEOUT, discard).await;
    }

    fn frames(&self) -> impl Stream<Item = Result<Frame<Bytes>, Status>> + use<> {
        let body = Arc::clone(&self.0);
        stream::poll_fn(move |context| Pin::new(&mut *lock(&body)).poll_frame(context))
    }
}
