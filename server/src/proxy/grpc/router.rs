//! Accepts client connections, terminates TLS, and routes each request to a gRPC service or an HTTP
//! endpoint.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use quorate_net::grpc::deadline::{self, Deadline};
use quorate_net::grpc::etcdserverpb::auth_client::AuthClient;
use quorate_net::grpc::etcdserverpb::kv_server::KvServer;
use quorate_net::grpc::etcdserverpb::lease_server::LeaseServer;
use quorate_net::grpc::etcdserverpb::watch_server::WatchServer;
use quorate_net::grpc::messages::FRAME_HEADER_BYTES;
use quorate_net::grpc::v3electionpb::election_server::ElectionServer;
use quorate_net::grpc::v3lockpb::lock_server::LockServer;
use quorate_net::grpc::{MessageCodec, compression, txn};
use quorate_net::half_close::HalfClose;
use quorate_net::http2::{self, HeaderBudget};
use quorate_net::rejections::{ConnectionLog, HTTP1_HEADERS_MAX, RejectionLog};
use quorate_net::rt::{ConnectionLimit, Executor, Listener, Stream, Timer};
use quorate_net::tls::ServerTls;
use quorate_proto::etcdserverpb as pb;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::server::Grpc;
use tower::Service as _;
use tracing::debug;

use super::cluster::ProxyRegistry;
use super::concurrency::ConcurrencyProxy;
use super::http_endpoints::HttpEndpoints;
use super::kv::KvProxy;
use super::lease::LeaseProxy;
use super::logging::MessageLogger;
use super::monotonic_reads::MonotonicReads;
use super::upstream::Upstream;
use super::watch::WatchProxy;
use super::{REQUEST_BYTES_MAX, preface};

/// The forwarded methods of the Auth service that cannot change who may read a cached response.
const AUTH_READS: [&str; 5] = ["AuthStatus", "UserGet", "UserList", "RoleGet", "RoleList"];

/// The proxy's gRPC services, HTTP endpoints and HTTP/2 settings, shared by all connections.
#[derive(Debug)]
pub(super) struct ProxyServices {
    pub(super) kv: KvServer<KvProxy>,
    pub(super) txn: Arc<KvProxy>,
    pub(super) watch: WatchServer<WatchProxy>,
    pub(super) lease: LeaseServer<LeaseProxy>,
    pub(super) lock: LockServer<ConcurrencyProxy>,
    pub(super) election: ElectionServer<ConcurrencyProxy>,
    pub(super) members: ProxyRegistry,
    pub(super) upstream: Upstream,
    pub(super) monotonic: Option<Arc<MonotonicReads>>,
    /// The message logger, if `--experimental-enable-grpc-logging` is set.
    pub(super) logging: Option<MessageLogger>,
    pub(super) http: HttpEndpoints,
    pub(super) streams_max: Option<u32>,
    pub(super) keepalive_interval: Option<Duration>,
    pub(super) keepalive_timeout: Duration,
}

/// Accepts and serves connections forever. Unless `with_grpc` is set, only the health and metrics
/// endpoints are served.
pub(super) async fn serve(
    services: Arc<ProxyServices>,
    listener: Listener,
    limit: ConnectionLimit,
    tls: Option<ServerTls>,
    with_grpc: bool,
) {
    let rejections = RejectionLog::for_clients();
    loop {
        let (stream, remote, permit) = limit.accept(&listener).await;
        let log = rejections.of(remote);
        let remote = remote.address().expect("the proxy listens on TCP only");
        let (services, tls) = (Arc::clone(&services), tls.clone());
        tokio::spawn(async move {
            handle_connection(services, stream, remote, &log, tls, with_grpc).await;
            drop(permit);
        });
    }
}

async fn handle_connection(
    services: Arc<ProxyServices>,
    stream: Stream,
    remote: SocketAddr,
    log: &ConnectionLog,
    tls: Option<ServerTls>,
    with_grpc: bool,
) {
    let _ = stream.set_nodelay(true);
    let served = match tls {
        None => serve_connection(services, stream, remote, log, with_grpc).await,
        Some(tls) => match tls.accept(stream, Some(remote.ip())).await {
            Ok(accepted) => {
                serve_connection(services, accepted.stream, remote, log, with_grpc).await
            }
            Err(error) => {
                // A TCP health check disconnects without a handshake.
                if error.kind() == io::ErrorKind::InvalidData {
                    log.reject_connection(&error);
                }
                Err(error.into())
            }
        },
    };
    if let Err(error) = served {
        debug!(%remote, error, "client connection closed with an error");
        if let Some(error) = error.downcast_ref() {
            log.on_http1_error(error);
        }
    }
}

async fn serve_connection<S>(
    services: Arc<ProxyServices>,
    stream: S,
    remote: SocketAddr,
    log: &ConnectionLog,
    with_grpc: bool,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let stream = preface::reassemble(stream, log.clone());
    let stream = tokio::time::timeout(preface::TIMEOUT, stream).await??;
    let mut builder = auto::Builder::new(Executor::new());
    builder
        .http1()
        .timer(Timer::new())
        .max_headers(HTTP1_HEADERS_MAX);
    builder
        .http2()
        .timer(Timer::new())
        .max_concurrent_streams(services.streams_max)
        .max_pending_accept_reset_streams(http2::CANCELLED_CALLS_MAX)
        .max_local_error_reset_streams(http2::STREAM_ERRORS_MAX)
        .max_header_list_size(http2::HEADER_BYTES_MAX)
        .initial_stream_window_size(http2::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(http2::CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(services.keepalive_interval)
        .keep_alive_timeout(services.keepalive_timeout);
    let header_budget = HeaderBudget::default();
    let half_close = HalfClose::default();
    let stream = half_close.wrap(stream);
    let service = service_fn(move |mut request| {
        let guard = half_close.guard(&request);
        let services = Arc::clone(&services);
        let is_admitted = header_budget.admit(&mut request);
        async move {
            let _guard = guard;
            if !is_admitted {
                return Ok(http2::refuse_headers(is_grpc(&request)));
            }
            Ok::<_, Infallible>(services.handle(request, remote, with_grpc).await)
        }
    });
    builder
        .serve_connection(TokioIo::new(stream), service)
        .await
}

impl ProxyServices {
    async fn handle(
        &self,
        request: Request<Incoming>,
        remote: SocketAddr,
        with_grpc: bool,
    ) -> Response<Body> {
        if !is_grpc(&request) || !with_grpc {
            #[cfg(not(madsim))]
            if with_grpc && let Some(profile) = self.http.profile(&request).await {
                return profile;
            }
            return self.http.handle(&request).await;
        }
        let deadline = match Deadline::of_call(request.headers()) {
            Ok(deadline) => deadline,
            Err(malformed) => return malformed.into_response(),
        };
        let call = |request| deadline.limit_call(|| self.route_grpc(request));
        let mut request = request.map(Body::new);
        // Remove the `grpc-timeout` header. If it were forwarded, tonic's channel would also
        // enforce the deadline, and would report a different status.
        request.headers_mut().remove(deadline::HEADER);
        let logging = self.logging.as_ref();
        match logging.and_then(|logging| logging.find_call(request.uri().path(), remote)) {
            None => call(request).await,
            Some(logged) => logged.response(call(logged.request(request)).await),
        }
    }

    async fn route_grpc(&self, mut request: Request<Body>) -> Response<Body> {
        if let Err(rejection) = compression::negotiate(request.headers_mut()) {
            return rejection.into_http();
        }
        let path = request.uri().path();
        let service = path.get(1..).and_then(|path| path.split_once('/'));
        let result = match service {
            Some(("etcdserverpb.KV", "Txn")) => return self.serve_txn(request).await,
            Some(("etcdserverpb.KV", _)) => self.kv.clone().call(request).await,
            Some(("etcdserverpb.Watch", _)) => self.watch.clone().call(request).await,
            Some(("etcdserverpb.Lease", _)) => self.lease.clone().call(request).await,
            Some(("v3lockpb.Lock", _)) => self.lock.clone().call(request).await,
            Some(("v3electionpb.Election", _)) => self.election.clone().call(request).await,
            Some(("etcdserverpb.Cluster", "MemberList")) => match self.members.list().await {
                Some(Ok(list)) => return member_list_response(&list.into_inner()),
                Some(Err(status)) => return status.into_http(),
                None => return self.upstream.forward(request).await,
            },
            Some(("etcdserverpb.Auth", "Authenticate")) => return self.log_in(request).await,
            Some(("etcdserverpb.Auth", method)) if !AUTH_READS.contains(&method) => {
                let _invalidation = self.http.cache.clear_on_drop();
                return self.upstream.forward(request).await;
            }
            Some((
                "etcdserverpb.Cluster" | "etcdserverpb.Maintenance" | "etcdserverpb.Auth",
                _,
            )) => return self.upstream.forward(request).await,
            unknown => {
                let name = unknown.map_or("", |(service, _)| service);
                return Status::unimplemented(format!("unknown service {name}")).into_http();
            }
        };
        let Ok(response) = result;
        response
    }

    /// Serves a transaction without the generated stub, which would decode all of it at once.
    async fn serve_txn(&self, request: Request<Body>) -> Response<Body> {
        let forward = tower::service_fn(|request| self.txn.forward_txn(request));
        let grpc = Grpc::new(txn::server_codec()).max_decoding_message_size(REQUEST_BYTES_MAX);
        let mut grpc = grpc.accept_compressed(Gzip).send_compressed(Gzip);
        grpc.unary(forward, request).await
    }

    /// Relays a login with failover, because all of its client's calls can be waiting for it.
    async fn log_in(&self, request: Request<Body>) -> Response<Body> {
        let send = |channel, login| async { AuthClient::new(channel).authenticate(login).await };
        let relay = tower::service_fn(|login: tonic::Request<pb::AuthenticateRequest>| {
            self.upstream.relay(true, login, send)
        });
        let grpc = Grpc::new(MessageCodec::default());
        let mut grpc = grpc.accept_compressed(Gzip).send_compressed(Gzip);
        grpc.unary(relay, request).await
    }
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    let content = request.headers().get(http::header::CONTENT_TYPE);
    content.is_some_and(|content| content.as_bytes().starts_with(b"application/grpc"))
}

/// Encodes a `MemberList` response as a complete unary gRPC response, without a tonic service.
fn member_list_response(message: &pb::MemberListResponse) -> Response<Body> {
    use bytes::{BufMut as _, BytesMut};
    use http_body::Frame;
    use prost::Message as _;
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(FRAME_HEADER_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).expect("a member list is smaller than 4 GiB"));
    message.encode_raw(&mut frame);
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
    let frames = [
        Ok::<_, Infallible>(Frame::data(frame.freeze())),
        Ok(Frame::trailers(trailers)),
    ];
    let body = http_body_util::StreamBody::new(tokio_stream::iter(frames));
    let mut response = Response::new(Body::new(body));
    let kind = http::HeaderValue::from_static("application/grpc");
    response
        .headers_mut()
        .insert(http::header::CONTENT_TYPE, kind);
    response
}
