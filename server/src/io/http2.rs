//! Serves an HTTP/2 connection: settings, request routing, keepalive pings and shutdown.
//!
//! This uses the `h2` crate directly, because hyper's layers add measurable overhead to small
//! requests.

use std::future::{pending, poll_fn};
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use h2::server::{Builder, SendResponse};
use h2::{Ping, PingPong, Reason, RecvStream};
use http::Request;
use http::header::{CONTENT_TYPE, DATE};
use quorate_net::grpc::deadline::Deadline;
use quorate_net::http2::stream::Http2Stream;
use quorate_net::http2::{self, HeaderBudget};
use quorate_net::rejections::ConnectionLog;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::body::Body;

use super::exchange::{self, RequestBody, Unsent};
use super::stream_limit::StreamLimit;
use super::streams::Streams;
use super::unread_body::UnreadBody;
use super::{ClientIdentity, Traffic, endpoints};
use crate::admission::accounting;
use crate::event_loop::scheduler::{self, Preemptible};
use crate::event_loop::{CoalescingStream, LastRead};
use crate::host::lock;
use crate::rpc::Rpc;
use crate::services::unary::{self, Reply};
use crate::services::{CertificateName, Diverter, Services};
use crate::state::Limits;

/// An effectively infinite timeout that can be added to an `Instant` without overflow.
const FOREVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// Serves a client that has sent the HTTP/2 preface. Returns when the client disconnects. Once
/// `closing` is true, also returns as soon as all of the client's RPCs have finished.
pub(super) async fn serve(
    mut io: CoalescingStream,
    log: ConnectionLog,
    kind: Traffic,
    identity: ClientIdentity,
    services: Arc<Services>,
    mut closing: watch::Receiver<bool>,
) -> Result<(), h2::Error> {
    let event_loop = services.event_loop().clone();
    let limits = &event_loop.state().limits;
    let mut streams = Streams::new(event_loop.clone(), io.enable_teardown());
    let last_read = io.last_read();
    let mut stream_limit = StreamLimit::new(event_loop.state(), log.clone());
    let io = Http2Stream::new(io, log);
    let mut connection = settings(limits).handshake(io).await?;
    let pings = connection
        .ping_pong()
        .expect("`ping_pong` is called only once");
    let mut keepalive_failed = pin!(keepalive(pings, last_read, limits).fuse());
    let mut closing = pin!(closing.wait_for(|closing| *closing).map(drop).fuse());
    let router = Router {
        kind,
        identity,
        services,
        header_budget: HeaderBudget::default(),
        diverter: Diverter::default(),
    };
    let result = poll_fn(|context| {
        if closing.as_mut().poll(context).is_ready() {
            connection.graceful_shutdown();
        }
        if keepalive_failed.as_mut().poll(context).is_ready() {
            connection.abrupt_shutdown(Reason::NO_ERROR);
        }
        let polled = streams.poll(context, |context: &mut Context<'_>| {
            connection.poll_accept(context).map(|next| match next {
                Some(Ok((request, respond))) => {
                    ControlFlow::Continue(router.route(request, respond))
                }
                Some(Err(error)) => ControlFlow::Break(Err(error)),
                None => ControlFlow::Break(Ok(())),
            })
        });
        stream_limit.update(streams.len());
        polled
    })
    .await;
    streams.drop_incrementally().await;
    result
}

fn settings(limits: &Limits) -> Builder {
    let mut builder = Builder::new();
    builder
        .max_pending_accept_reset_streams(http2::CANCELLED_CALLS_MAX)
        .max_local_error_reset_streams(Some(http2::STREAM_ERRORS_MAX))
        .max_header_list_size(http2::HEADER_BYTES_MAX)
        .initial_window_size(http2::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(http2::CONNECTION_WINDOW_BYTES);
    if let Some(streams_max) = limits.streams_max() {
        builder.max_concurrent_streams(streams_max);
    }
    builder
}

/// Pings the client whenever it has been idle for the keepalive interval, or a gate asks whether it
/// is alive. Returns only if a ping times out.
async fn keepalive(mut pings: PingPong, last_read: LastRead, limits: &Limits) {
    let probe = accounting::current_probe();
    let [interval, ping_timeout] = [limits.keepalive_interval, limits.keepalive_timeout]
        .map(|it| it.unwrap_or(FOREVER).min(FOREVER));
    loop {
        let last = last_read.get();
        let idle_in = interval.saturating_sub(last.elapsed());
        let limit = match timeout(idle_in, probe.requested.notified()).await {
            // A probe must not close the connection sooner than a keepalive would.
            Ok(()) => interval + ping_timeout,
            Err(_) if last_read.get() > last => continue,
            Err(_) => ping_timeout,
        };
        let sent = Instant::now();
        match timeout(limit, pings.ping(Ping::opaque())).await {
            Ok(Ok(_)) => *lock(&probe.confirmed) = Some(sent),
            // The connection has failed. Wait forever, because returning would signal a ping
            // timeout. The code that polls the connection reports the actual error.
            Ok(Err(_)) => return pending().await,
            Err(_) => return,
        }
    }
}

/// Routes the requests of one connection to their handlers.
struct Router {
    kind: Traffic,
    identity: ClientIdentity,
    services: Arc<Services>,
    header_budget: HeaderBudget,
    diverter: Diverter,
}

impl Router {
    /// Returns the future that serves `request`: a gRPC service for gRPC, and an HTTP endpoint
    /// otherwise.
    fn route(&self, request: Request<RecvStream>, respond: SendResponse<Unsent>) -> Preemptible {
        // Box the request so that moving it is cheap. It is moved several times.
        let mut request = Box::new(request.map(RequestBody::new));
        accounting::count_request(request.headers());
        scheduler::count_call(self.services.event_loop());
        let content = request.headers().get(CONTENT_TYPE);
        let is_grpc = content.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
        if !self.header_budget.admit(&mut request) {
            let reject = move || async move { Reply::Http(http2::refuse_headers(is_grpc)) };
            return self.run(respond, Deadline::default(), reject);
        }
        let services = Arc::clone(&self.services);
        if !is_grpc || !matches!(self.kind, Traffic::GrpcAndHttp | Traffic::Grpc) {
            let (kind, identity) = (self.kind, self.identity.clone());
            let (request, unread) = UnreadBody::split(*request);
            let handler = move || serve_http(kind, identity, services, request);
            return scheduler::preemptible(self.services.event_loop().clone(), async move {
                exchange::run(respond, Deadline::default(), handler).await;
                unread.discard().await;
            });
        }
        let deadline = match Deadline::of_call(request.headers()) {
            Ok(deadline) => deadline,
            Err(malformed) => {
                let reject = move || async move { Reply::Http(malformed.into_response()) };
                return self.run(respond, Deadline::default(), reject);
            }
        };
        if let Some(user) = &self.identity.user {
            let name = CertificateName(Arc::clone(user));
            request.extensions_mut().insert(name);
        }
        let rpc = Rpc::from_path(request.uri().path());
        let state = self.services.event_loop().state();
        if let Some(rpc) = rpc
            && let Some(library) = Diverter::candidate(state, rpc, request.headers())
        {
            let diverter = self.diverter.clone();
            let handler = move || diverter.serve(services, rpc, library, request);
            return self.run(respond, deadline, handler);
        }
        match rpc {
            Some(Rpc::Range) => self.run(respond, deadline, || unary::range(services, request)),
            Some(Rpc::Put) => self.run(respond, deadline, || unary::put(services, request)),
            Some(Rpc::Txn) => self.run(respond, deadline, || unary::txn(services, request)),
            _ => self.run(respond, deadline, move || {
                let handling = services.call(request.map(Body::new));
                handling.map(|Ok(response)| Reply::Http(response))
            }),
        }
    }

    fn run<F: Future<Output = Reply> + Send + 'static>(
        &self,
        respond: SendResponse<Unsent>,
        deadline: Deadline,
        handler: impl FnOnce() -> F + Send + 'static,
    ) -> Preemptible {
        let event_loop = self.services.event_loop().clone();
        scheduler::preemptible(event_loop, exchange::run(respond, deadline, handler))
    }
}

/// Serves an HTTP endpoint over HTTP/2, and adds the `Date` header that hyper adds over HTTP/1.
async fn serve_http(
    kind: Traffic,
    identity: ClientIdentity,
    services: Arc<Services>,
    request: Request<Body>,
) -> Reply {
    let mut response = endpoints::serve(kind, &identity, &services, request).await;
    let now = httpdate::fmt_http_date(SystemTime::now());
    let now = now.try_into().expect("a date is ASCII");
    response.headers_mut().insert(DATE, now);
    Reply::Http(response)
}
