//! A gRPC channel whose response streams fail when the client abandons their member. A stream from
//! a frozen member would otherwise look like an idle one.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use http::{Request, Response};
use http_body::Frame;
use tokio::sync::futures::OwnedNotified;
use tonic::Status;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};

use super::fault::abandoned_status;
use super::pool::Pool;
use crate::transport::{BytesCodec, Connection};

/// A gRPC channel to one member. Its response streams fail with `Unavailable` if that member stops
/// serving while another endpoint is healthy.
#[derive(Clone, Debug)]
pub struct MemberChannel {
    pub(super) connection: Arc<dyn Connection>,
    pub(super) pool: Arc<Pool>,
    pub(super) index: usize,
    /// A probe does not count as use of the endpoint, and has no response size limit.
    pub(super) is_probe: bool,
}

impl MemberChannel {
    /// Returns the position of the member's endpoint.
    pub fn index(&self) -> usize {
        self.index
    }

    /// Returns the transport's connection.
    pub fn connection(&self) -> &dyn Connection {
        &*self.connection
    }

    /// Makes a response body from this member fail when the member is abandoned.
    pub fn monitor(self, body: Body) -> Body {
        Body::new(MonitoredBody {
            body,
            abandoned: Box::pin(self.pool.slots[self.index].abandoned()),
            pool: self.pool,
            index: self.index,
        })
    }

    /// Boxed, because the retry loop would otherwise hold and move several copies of a large future.
    pub(super) fn unary(
        self,
        path: &'static str,
        request: tonic::Request<Bytes>,
    ) -> BoxFuture<'static, Result<Bytes, Status>> {
        let path = PathAndQuery::from_static(path);
        Box::pin(async move {
            let response = self.grpc().unary(request, path, BytesCodec).await?;
            Ok(response.into_inner())
        })
    }

    pub(super) fn streaming(
        self,
        path: &'static str,
        requests: tonic::Request<impl Stream<Item = Bytes> + Send + 'static>,
    ) -> BoxFuture<'static, Result<tonic::Streaming<Bytes>, Status>> {
        let path = PathAndQuery::from_static(path);
        Box::pin(async move {
            let response = self.grpc().streaming(requests, path, BytesCodec).await?;
            Ok(response.into_inner())
        })
    }

    fn grpc(self) -> Grpc<Self> {
        let limit = match self.is_probe {
            true => usize::MAX,
            false => self.pool.config.response_bytes_max,
        };
        Grpc::new(self).max_decoding_message_size(limit)
    }
}

impl GrpcService<Body> for MemberChannel {
    type ResponseBody = Body;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let response = self.connection.call(request);
        if self.is_probe {
            return response;
        }
        let channel = self.clone();
        Box::pin(async move { Ok(response.await?.map(|body| channel.monitor(body))) })
    }
}

struct MonitoredBody {
    body: Body,
    abandoned: Pin<Box<OwnedNotified>>,
    pool: Arc<Pool>,
    index: usize,
}

impl http_body::Body for MonitoredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            ready!(self.abandoned.as_mut().poll(context));
            let endpoint = &self.pool.endpoints[self.index];
            return Poll::Ready(Some(Err(abandoned_status(endpoint))));
        };
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            let received_bytes = &self.pool.slots[self.index].received_bytes;
            received_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
