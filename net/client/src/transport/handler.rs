//! A transport that passes messages to a function, without HTTP/2.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use http::{Request, Response};
use tonic::body::Body;
use tonic::codec::EncodeBody;
use tonic::{Status, Streaming};

use super::{BytesCodec, Connection, Endpoint};

/// One gRPC call, as a handler receives it.
#[non_exhaustive]
pub struct Call {
    /// The method, such as `/etcdserverpb.KV/Put`.
    pub path: String,
    /// The auth token.
    pub token: Option<String>,
    /// Whether the call must fail while the member has no leader.
    pub require_leader: bool,
    /// The encoded request messages.
    pub requests: BoxStream<'static, Bytes>,
}

/// The encoded response messages of a call. A unary call yields one message and then ends. The
/// client drops the stream to cancel the call.
pub type Responses = BoxStream<'static, Result<Bytes, Status>>;

impl Endpoint {
    /// Creates an endpoint whose calls `handler` serves. To refuse the connection, the handler
    /// yields [`not_sent`](super::not_sent) as its first item.
    pub fn from_handler(
        name: impl Into<String>,
        handler: impl Fn(Call) -> Responses + Send + Sync + 'static,
    ) -> Self {
        let handler = Handler(Arc::new(handler));
        Self::new(name, move || ready(Ok(handler.clone())))
    }
}

#[derive(Clone)]
struct Handler(Arc<dyn Fn(Call) -> Responses + Send + Sync>);

impl Connection for Handler {
    fn call(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        let (head, body) = request.into_parts();
        let requests = Streaming::new_request(BytesCodec, body, None, Some(usize::MAX));
        let token = head.headers.get("token").and_then(|it| it.to_str().ok());
        let responses = (self.0)(Call {
            path: head.uri.path().to_owned(),
            token: token.map(str::to_owned),
            require_leader: head.headers.contains_key("hasleader"),
            requests: requests.filter_map(|it| ready(it.ok())).boxed(),
        });
        let mut responses = responses.fuse();
        Box::pin(async move {
            // Like a member, send the response headers with the first message.
            let first = responses.next().await.transpose()?;
            let responses = stream::iter(first.map(Ok)).chain(responses);
            let body =
                EncodeBody::new_server(BytesCodec, responses, None, Default::default(), None);
            Ok(Response::new(Body::new(body)))
        })
    }
}
