//! Forwards the gRPC calls of `quoratectl` to a member, and lets a test act around each write.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Channel, Error};
use tower::ServiceExt as _;

use super::World;

/// Serves one `run` of the command. Transactions pass one at a time.
pub(super) async fn serve(
    listener: TcpListener,
    member: Channel,
    world: Arc<Mutex<World>>,
    run: usize,
) {
    while let Ok((stream, _)) = listener.accept().await {
        stream.set_nodelay(true).unwrap();
        let (member, world) = (member.clone(), Arc::clone(&world));
        // The task finishes a transaction even if its client is killed.
        let service = service_fn(move |request| {
            let task = tokio::spawn(forward(request, member.clone(), Arc::clone(&world), run));
            async { task.await.unwrap() }
        });
        let server = http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
    }
}

async fn forward(
    request: Request<Incoming>,
    member: Channel,
    world: Arc<Mutex<World>>,
    run: usize,
) -> Result<Response<Body>, Error> {
    let request = request.map(Body::new);
    if request.uri().path() != "/etcdserverpb.KV/Txn" {
        return member.oneshot(request).await;
    }
    let mut world = world.lock().await;
    if world.run != run || !world.before_write().await {
        return Ok(Status::internal("interrupted").into_http());
    }
    let response = member.oneshot(request).await;
    if !world.after_write().await {
        return Ok(Status::internal("interrupted").into_http());
    }
    response
}
