//! The gRPC services of etcd's client API.
//!
//! [`Services::call`] applies the checks common to all calls, and routes each to one of the
//! `handlers`. A handler uses the shared `pipeline` to pass the request to the node or to read the
//! store. All storage logic is in `quorate_core`.

mod diverter;
mod handlers;
#[cfg(test)]
mod memory_tests;
mod pipeline;
pub(crate) mod unary;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::{Request, Response};
use quorate_net::grpc::compression;
use quorate_net::grpc::etcdserverpb::auth_server::AuthServer;
use quorate_net::grpc::etcdserverpb::cluster_server::ClusterServer;
use quorate_net::grpc::etcdserverpb::kv_server::KvServer;
use quorate_net::grpc::etcdserverpb::lease_server::LeaseServer;
use quorate_net::grpc::etcdserverpb::maintenance_server::MaintenanceServer;
use quorate_net::grpc::etcdserverpb::watch_server::WatchServer;
use quorate_net::grpc::health::health_server::HealthServer;
use quorate_net::grpc::v3electionpb::election_server::ElectionServer;
use quorate_net::grpc::v3lockpb::lock_server::LockServer;
use quorate_net::rejections::RejectionLog;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tower::Service as _;

pub(crate) use self::diverter::Diverter;
pub(crate) use self::handlers::cluster::promote_forwarded;
pub(crate) use self::handlers::kv::compact_internal;
pub(crate) use self::handlers::snapshot::start_snapshot;
pub(crate) use self::handlers::snapshot_queue::{SnapshotChunk, SnapshotReceiver};
pub(crate) use self::handlers::snapshot_writer::StreamedSnapshot;
use self::handlers::{Api, HandlerFuture, diagnostics, health, kv, reject};
use self::pipeline::api_version::ClientProfile;
use self::pipeline::call_metrics::CallTracker;
pub(crate) use self::pipeline::caller::CertificateName;
pub(crate) use self::pipeline::framing;
pub(crate) use self::pipeline::required_auth::initialize_auth;
use self::pipeline::{OrStatus as _, admission, incremental, large, required_auth};
use crate::admission::Charge;
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;

/// The gRPC services of one IO thread. Each thread's event loop has its own instance.
#[derive(Debug)]
pub(crate) struct Services {
    event_loop: EventLoop,
    /// Logs the connections and requests that fail before they reach a service.
    pub(crate) rejections: RejectionLog,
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
            rejections: RejectionLog::for_clients(),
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
            "etcdserverpb.KV" if path == "etcdserverpb.KV/Txn" => {
                kv::route_txn(&self.event_loop, request)
            }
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

/// The future of a gRPC call's response. It is kept small because it is moved several times.
pub(crate) struct ResponseFuture {
    services: Arc<Services>,
    call: CallTracker,
    profile: ClientProfile,
    handler: HandlerFuture,
}

impl Drop for ResponseFuture {
    fn drop(&mut self) {
        if self.call.is_unanswered() {
            let metrics = &self.services.event_loop.state().metrics;
            self.call.end_with(metrics, tonic::Code::Cancelled as i32);
        }
    }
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
