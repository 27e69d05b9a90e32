//! A gRPC channel whose response streams fail when the client abandons their member. A stream from
//! a frozen member would otherwise look like an idle one.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Frame;
use tokio::sync::futures::OwnedNotified;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Channel, Error};

use super::Endpoint;
use super::error::abandoned_status;
use super::pool::Pool;

/// A gRPC channel to one member. Its response streams fail with `Unavailable` if that member stops
/// serving while another endpoint is healthy.
#[derive(Clone, Debug)]
pub struct MemberChannel {
    pub(super) channel: Channel,
    pub(super) pool: Arc<Pool>,
    pub(super) index: usize,
}

impl MemberChannel {
    /// Returns the member's endpoint.
    pub fn endpoint(&self) -> &Endpoint {
        &self.pool.config.endpoints[self.index]
    }

    /// Sends requests over `channel`, which must be another connection to the same member.
    #[must_use]
    pub fn with_connection(self, channel: Channel) -> Self {
        Self { channel, ..self }
    }
}

impl tower::Service<Request<Body>> for MemberChannel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let response = self.channel.call(request);
        let (pool, index) = (Arc::clone(&self.pool), self.index);
        Box::pin(async move {
            Ok(response.await?.map(|body| {
                Body::new(MonitoredBody {
                    body,
                    abandoned: Box::pin(pool.slots[index].abandoned()),
                    pool,
                    index,
                })
            }))
        })
    }
}

struct MonitoredBody {
    body: Body,
    abandoned: Pin<Box<OwnedNotified>>,
    pool: Arc<Pool>,
    index: usize,
}

impl hyper::body::Body for MonitoredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            ready!(self.abandoned.as_mut().poll(context));
            let endpoint = &self.pool.config.endpoints[self.index];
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
