//! Reads the rest of an HTTP/2 request that an endpoint has rejected early.
//!
//! h2 resets a stream whose response ends before its request does. That is valid, but curl 7.88 then
//! reports the reset, and drops the response with its error message.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::stream;
use http::Request;
use http::header::CONTENT_LENGTH;
use http_body::Body as _;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::time::timeout;
use tonic::body::Body;

use super::exchange::RequestBody;
use crate::host::lock;

/// The longest delay of a response, if its client stops sending.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the result of `serve`, after it has discarded what that has left of the request's body.
pub(super) async fn discard_after<F: Future>(
    request: Request<RequestBody>,
    serve: impl FnOnce(Request<Body>) -> F,
) -> F::Output {
    // Without a length, the client may wait for the response before it ends the request.
    if !request.headers().contains_key(CONTENT_LENGTH) || request.body().is_end_stream() {
        return serve(request.map(Body::new)).await;
    }
    let (head, body) = request.into_parts();
    let body = Arc::new(Mutex::new(body));
    let shared = Arc::clone(&body);
    let frames = stream::poll_fn(move |context| Pin::new(&mut *lock(&shared)).poll_frame(context));
    let request = Request::from_parts(head, Body::new(StreamBody::new(frames)));
    let response = serve(request).await;
    // The response of a streaming call still reads the body.
    if let Some(body) = Arc::into_inner(body) {
        let mut body = body.into_inner().unwrap_or_else(PoisonError::into_inner);
        let discard = async { while let Some(Ok(_)) = body.frame().await {} };
        // After a timeout, the client gets the response and the reset.
        let _ = timeout(DISCARD_TIMEOUT, discard).await;
    }
    response
}
