//! The gRPC services of etcd's client API.
//!
//! A service decodes a request, passes it to the node (this member's Raft state machine) or reads
//! the store, and encodes the response. All storage logic is in `quorate_core`. [`Services::call`]
//! routes calls to tonic's generated stubs and applies the checks common to all calls:
//! metadata validation and learner restrictions.

mod admission;
mod api_version;
mod auth;
mod budget;
mod call_metrics;
mod caller;
mod cluster;
mod concurrency;
mod diagnostics;
mod divert;
mod diverter;
mod downgrade;
mod forward;
pub(crate) mod framing;
mod health;
mod incremental;
mod kv;
mod large;
mod leader_watch;
mod lease;
mod maintenance;
mod propose;
mod quota;
mod range_stream;
mod request_stats;
mod required_auth;
mod snapshot;
mod snapshot_writer;
pub(crate) mod unary;
mod value_check;
mod watch;
mod watch_body;
mod watch_memory;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::{Request, Response};
use quorate_core::error::RequestError;
use quorate_core::internal::CoreError;
use quorate_net::grpc::etcdserverpb::auth_server::AuthServer;
use quorate_net::grpc::etcdserverpb::cluster_server::ClusterServer;
use quorate_net::grpc::etcdserverpb::kv_server::KvServer;
use quorate_net::grpc::etcdserverpb::lease_server::LeaseServer;
use quorate_net::grpc::etcdserverpb::maintenance_server::MaintenanceServer;
use quorate_net::grpc::etcdserverpb::watch_server::WatchServer;
use quorate_net::grpc::health::health_server::HealthServer;
use quorate_net::grpc::v3electionpb::election_server::ElectionServer;
use quorate_net::grpc::v3lockpb::lock_server::LockServer;
use quorate_net::grpc::{MessageCodec, compression};
use quorate_proto::read::Fields;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::server::Grpc;
use tonic::{Code, Status};
use tower::Service as _;

use self::api_version::ClientProfile;
use self::call_metrics::CallTracker;
use self::caller::Caller;
pub(crate) use self::caller::CertificateName;
pub(crate) use self::cluster::promote_forwarded;
pub(crate) use self::diverter::Diverter;
pub(crate) use self::kv::compact_internal;
pub(crate) use self::required_auth::initialize_auth;
pub(crate) use self::snapshot::start_snapshot;
pub(crate) use self::snapshot_writer::{SnapshotChunk, SnapshotReceiver, StreamedSnapshot};
use crate::admission::Charge;
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;
use crate::state::ServerState;

/// The gRPC services of one IO thread. Each thread's event loop has its own instance.
#[derive(Debug)]
pub(crate) struct Services {
    event_loop: EventLoop,
    kv: KvServer<Api>,
    watch: WatchServer<Api>,
    lease: LeaseServer<Api>,
    cluster: ClusterServer<Api>,
    maintenance: MaintenanceServer<Api>,
    auth: AuthServer<Api>,
    lock: LockServer<Api>,
    election: ElectionServer<Api>,
    health: HealthServer<Api>,
}

impl Services {
    /// Creates the services for one event loop.
    pub(crate) fn new(event_loop: EventLoop) -> Self {
        let receive_max = event_loop.state().limits.receive_bytes_max();
        let api = Arc::new(Api {
            event_loop: event_loop.clone(),
        });
        // A macro is needed because tonic's generated servers have the same builder methods but
        // share no trait for them.
        macro_rules! server {
            ($server:ident) => {
                $server::from_arc(Arc::clone(&api))
                    .max_decoding_message_size(receive_max)
                    .accept_compressed(Gzip)
                    .send_compressed(Gzip)
            };
        }
        Self {
            event_loop,
            kv: server!(KvServer),
            watch: server!(WatchServer),
            lease: server!(LeaseServer),
            cluster: server!(ClusterServer),
            maintenance: server!(MaintenanceServer),
            auth: server!(AuthServer),
            lock: server!(LockServer),
            election: server!(ElectionServer),
            health: server!(HealthServer),
        }
    }

    /// Returns the event loop through which these services send requests to the Raft state machine.
    pub(crate) fn event_loop(&self) -> &EventLoop {
        &self.event_loop
    }

    /// Runs the admission checks for one gRPC call, dispatches the call to its service, and returns
    /// the future of its response.
    pub(crate) fn call(self: &Arc<Self>, mut request: Request<Body>) -> ResponseFuture {
        let rpc = Rpc::from_path(request.uri().path());
        let (call, profile, admitted) = self.admit(rpc, &mut request);
        let handler = match admitted {
            Ok(()) if rpc == Some(Rpc::HealthList) => {
                health::list(self.event_loop.state(), request)
            }
            Ok(()) => self.route(request),
            Err(error) => reject(error),
        };
        ResponseFuture {
            services: Arc::clone(self),
            call,
            profile,
            handler,
        }
    }

    /// Starts the metrics and trace span for a new call, detects the client's API version, and
    /// checks whether this member can serve the call now. The call must be rejected if the returned
    /// result is an error.
    fn admit<B>(
        &self,
        rpc: Option<Rpc>,
        request: &mut Request<B>,
    ) -> (CallTracker, ClientProfile, Result<(), Status>) {
        let state = self.event_loop.state();
        let call = CallTracker::begin(
            &state.metrics,
            state.spans.as_ref(),
            state.limits.slow_unary,
            rpc,
            request.uri().path(),
            request.headers(),
        );
        call.attach_trace(request);
        let profile = ClientProfile::from_headers(rpc, request.headers());
        let admitted = compression::negotiate(request.headers_mut())
            .and_then(|()| admission::admit(&self.event_loop, rpc, request.headers()).or_status())
            .and_then(|()| required_auth::admit(state, rpc));
        (call, profile, admitted)
    }

    /// Dispatches a call to the tonic server for its service. Cloning a server per call is cheap:
    /// it copies an `Arc` and the size limits.
    fn route(&self, request: Request<Body>) -> HandlerFuture {
        let path = request.uri().path().get(1..).unwrap_or_default();
        match path.split_once('/').map_or("", |(service, _)| service) {
            "etcdserverpb.KV" => self.kv.clone().call(request),
            "etcdserverpb.Watch" => self.watch.clone().call(request),
            "etcdserverpb.Lease" => self.lease.clone().call(request),
            "etcdserverpb.Cluster" => self.cluster.clone().call(request),
            "etcdserverpb.Maintenance" => self.maintenance.clone().call(request),
            "etcdserverpb.Auth" => self.auth.clone().call(request),
            "grpc.health.v1.Health" => self.health.clone().call(request),
            "v3lockpb.Lock" => self.lock.clone().call(request),
            "v3electionpb.Election" => self.election.clone().call(request),
            "quorate.Diagnostics" => diagnostics::route(&self.event_loop, request),
            unknown => reject(Status::unimplemented(format!("unknown service {unknown}"))),
        }
    }
}

/// The handler for all gRPC services. It implements each service's generated trait, and each of
/// those implementations is in its own submodule.
#[derive(Debug)]
struct Api {
    event_loop: EventLoop,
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

/// The future of a gRPC call's response. It is kept small because it is moved several times.
pub(crate) struct ResponseFuture {
    services: Arc<Services>,
    call: CallTracker,
    profile: ClientProfile,
    handler: HandlerFuture,
}

/// The future of the service handler that produces a response.
type HandlerFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

fn reject(error: Status) -> HandlerFuture {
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
    let handler = tower::service_fn(handler);
    let mut server = Grpc::new(MessageCodec::default())
        .max_decoding_message_size(state.limits.receive_bytes_max())
        .accept_compressed(Gzip)
        .send_compressed(Gzip);
    Box::pin(async move { Ok(server.unary(handler, request).await) })
}

impl Future for ResponseFuture {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let profile = self.profile;
        let Self { call, handler, .. } = &mut *self;
        let poll = || profile.scope(|| handler.as_mut().poll(context));
        let Ok(mut response) = ready!(call.scope(poll));
        if large::take_marker(&mut response) {
            let workers = self.services.event_loop.state().gates.workers.clone();
            self.handler = Box::pin(large::encode(workers, response));
            return self.poll(context);
        }
        if let Some(body) = incremental::take_body(&mut response) {
            *response.body_mut() = body;
        }
        if let Some(charge) = response.extensions_mut().remove::<Charge>() {
            response = response.map(|body| charge.attach_to_body(body));
        }
        let mut response = profile.wrap_stream(response);
        admission::rewrite_too_large_error(&mut response);
        let Self { services, call, .. } = &mut *self;
        let state = services.event_loop.state();
        call.end(&state.metrics, &mut response);
        Poll::Ready(Ok(response))
    }
}

/// Converts a request error to a gRPC status.
fn status(error: &(impl Clone + Into<CoreError>)) -> Status {
    let error = error.clone().into();
    Status::new(Code::from(error.code() as i32), error.to_string())
}

/// Converts the error of a result to a gRPC status.
trait OrStatus<T> {
    fn or_status(self) -> Result<T, Status>;
}

impl<T, E: Clone + Into<CoreError>> OrStatus<T> for Result<T, E> {
    fn or_status(self) -> Result<T, Status> {
        self.map_err(|error| status(&error))
    }
}

/// The error message for when the Raft state machine returns a response whose type does not match
/// the request. Such a response is a bug, but not one that justifies exiting the process.
const MISMATCH: &str = "quorate: internal error: unexpected response type";

fn mismatch() -> Status {
    Status::internal(MISMATCH)
}

fn mismatch_error() -> RequestError {
    RequestError::Other(MISMATCH.into())
}
