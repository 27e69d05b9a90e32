//! The RPC handlers, by gRPC service.

mod auth;
pub(super) mod cluster;
mod concurrency;
pub(super) mod diagnostics;
mod downgrade;
pub(super) mod health;
pub(super) mod kv;
mod lease;
mod maintenance;
mod range_stream;
pub(super) mod snapshot;
pub(super) mod snapshot_queue;
pub(super) mod snapshot_writer;
mod watch;
mod watch_body;
mod watch_encoding;
mod watch_end;
mod watch_memory;

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use quorate_net::grpc::MessageCodec;
use quorate_proto::read::Fields;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::server::Grpc;

use super::pipeline::caller::Caller;
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;
use crate::state::ServerState;

/// The handler for all gRPC services. It implements each service's generated trait, and each of
/// those implementations is in its own submodule.
#[derive(Debug)]
pub(super) struct Api {
    pub(super) event_loop: EventLoop,
}

impl Api {
    fn state(&self) -> &Arc<ServerState> {
        self.event_loop.state()
    }

    /// Extracts the caller's credentials from a request, without checking them.
    fn caller<T>(&self, request: &tonic::Request<T>) -> Caller {
        let headers = request.metadata().as_ref();
        Caller::from_parts(&self.event_loop, headers, request.extensions())
    }

    /// Checks that the sender of `request` may invoke `rpc`, and returns the sender's credentials.
    async fn authorize<T>(&self, request: &tonic::Request<T>, rpc: Rpc) -> Result<Caller, Status> {
        let caller = self.caller(request);
        caller.authorize(rpc).await?;
        Ok(caller)
    }
}

/// The future of the service handler that produces a response.
pub(super) type HandlerFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;

pub(super) fn reject(error: Status) -> HandlerFuture {
    Box::pin(std::future::ready(Ok(error.into_http())))
}

/// Serves a unary method that has no generated stub.
fn serve_without_stub<Q, A, F>(
    state: &ServerState,
    request: Request<Body>,
    handler: impl FnMut(tonic::Request<Q>) -> F + Send + 'static,
) -> HandlerFuture
where
    Q: Fields + 'static,
    A: prost::Message + 'static,
    F: Future<Output = Result<tonic::Response<A>, Status>> + Send + 'static,
{
    serve_with_codec(MessageCodec::default(), state, request, handler)
}

fn serve_with_codec<C, F>(
    codec: C,
    state: &ServerState,
    request: Request<Body>,
    handler: impl FnMut(tonic::Request<C::Decode>) -> F + Send + 'static,
) -> HandlerFuture
where
    C: Codec + Send + 'static,
    F: Future<Output = Result<tonic::Response<C::Encode>, Status>> + Send + 'static,
{
    let handler = tower::service_fn(handler);
    let mut server = Grpc::new(codec)
        .max_decoding_message_size(state.limits.receive_bytes_max())
        .accept_compressed(Gzip)
        .send_compressed(Gzip);
    Box::pin(async move { Ok(server.unary(handler, request).await) })
}
