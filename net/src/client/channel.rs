//! Lets callers make their own RPCs, on the member that the client chooses.

use std::any::Any;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::{Request, Response};
use quorate_client::raw;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Channel, Error};

use super::endpoint::Connection;
use super::{Client, ClientError, Config, Endpoint};

impl Client {
    /// Makes an idempotent RPC on behalf of another client, and tries each endpoint at most once.
    /// The caller supplies the credentials and the timeout.
    pub async fn forward_idempotent<T, F>(
        &self,
        mut send: impl FnMut(MemberChannel) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let send = |channel| send(self.adapt(channel));
        Ok(self.raw.forward_idempotent(send).await?)
    }

    /// Makes an RPC that cannot be repeated, on a healthy member if there is one. The caller
    /// supplies the credentials and the timeout.
    pub async fn forward_once<T, F>(
        &self,
        send: impl FnOnce(MemberChannel) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let send = |channel| send(self.adapt(channel));
        Ok(self.raw.forward_once(send).await?)
    }

    pub(super) fn adapt(&self, raw: raw::MemberChannel) -> MemberChannel {
        let connection = (raw.connection() as &dyn Any).downcast_ref::<Connection>();
        let connection = connection.expect("the adapter supplies every transport");
        MemberChannel {
            channel: connection.channel.clone(),
            raw,
            config: Arc::clone(&self.config),
        }
    }
}

/// A gRPC channel to one member. Its response streams fail with `Unavailable` if that member stops
/// serving while another endpoint is healthy.
#[derive(Clone, Debug)]
pub struct MemberChannel {
    pub(super) channel: Channel,
    pub(super) raw: raw::MemberChannel,
    config: Arc<Config>,
}

impl MemberChannel {
    /// Returns the member's endpoint.
    pub fn endpoint(&self) -> &Endpoint {
        &self.config.endpoints[self.raw.index()]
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
        let (response, raw) = (self.channel.call(request), self.raw.clone());
        Box::pin(async move { Ok(response.await?.map(|body| raw.monitor(body))) })
    }
}
