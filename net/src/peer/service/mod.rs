//! HTTP server for the peer port, which serves requests from other members.
//!
//! ```text
//! POST /raft                    receives one Raft message
//! GET  /raft/stream/KIND/ID     streams Raft messages to member ID; KIND is msgapp or message
//! POST /raft/snapshot           receives a snapshot, and responds once it is stored
//! GET  /raft/probing            health probe
//! GET  /members, /members/hashkv, /version, /downgrade/enabled    queries
//! POST /leases, /leases/internal, /members/promote/ID             forwarded client requests
//! POST /leases/batch            renews several leases; Quorate only
//! POST /members/rejoin          asks for a place in the cluster; Quorate only
//! POST /members/value           requests a copy of a damaged value; Quorate only
//! ```
//!
//! This server only validates requests. It then passes them to the rest of the member, either as
//! [`PeerEvent`]s or by calling [`LocalNode`].
//!
//! Status codes and error messages match etcd's, because etcd peers act on them. In particular, an
//! etcd member exits when it receives 403 or 410. The server therefore returns these codes only if
//! the sender was removed from the cluster, or if a message is addressed to another member.

mod accept;
mod leases;
mod queries;
mod raft;
mod rejoin;
mod responses;

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{Either, Full};
use hyper::body::Body;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::repair::{PeerState, RejoinRequest, ValueCopy, ValueId};
use quorate_core::primitives::types::{LeaseId, MemberId, Revision};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;

use self::accept::{Accepted, Acceptor, serve_http};
pub use self::rejoin::SharedJoiner;
use self::responses::{error_response, full_response, require_method};
use super::client::{PROMOTE_PATH, REJOIN_PATH, VALUE_PATH};
use super::endpoint::Connection;
use super::identity::TokenDigest;
use super::identity::X_CLUSTER_ID;
use super::json::Versions;
use super::limits::CONNECTIONS_MAX;
use super::probe;
use super::renewals::BATCH_PATH;
use super::security::PeerTls;
use super::send_queue::SendQueueBody;
use super::snapshot::IncomingSnapshot;
use super::transport::Transport;
use crate::rt::Listener;

/// The operations of the local member that the peer service depends on.
pub trait LocalNode: Send + Sync + 'static {
    /// Returns whether `member` was removed from the cluster.
    fn is_removed(&self, member: MemberId) -> bool;

    /// Returns this member's view of the member list.
    fn members(&self) -> Vec<pb::Member>;

    /// Returns this member's server, cluster and storage versions.
    fn versions(&self) -> Versions;

    /// Renews a lease, and returns its TTL in seconds. This member must be the leader. Before
    /// renewing, it waits until it has applied all entries that were committed before the call.
    /// This and [`Self::lease_time_to_live`] must time out on their own.
    fn lease_renew(&self, id: LeaseId) -> impl Future<Output = Result<i64, RequestError>> + Send;

    /// Returns the remaining TTL of a lease, and its attached keys if `keys` is set. First waits
    /// until all entries committed before the call have been applied.
    fn lease_time_to_live(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> impl Future<Output = Result<pb::LeaseTimeToLiveResponse, RequestError>> + Send;

    /// Stores an incoming snapshot and passes it to the member. Returns its size in bytes.
    fn receive_snapshot<B>(
        &self,
        message: Message,
        snapshot: IncomingSnapshot<B>,
    ) -> impl Future<Output = Result<u64, String>> + Send
    where
        B: Body<Data = Bytes> + Send + Unpin,
        B::Error: std::fmt::Display;

    /// Handles a request to promote `learner` to a voter. This member must be the leader. `token`
    /// identifies the user who made the request. Returns the updated member list.
    fn promote(
        &self,
        learner: MemberId,
        token: Option<HeaderValue>,
    ) -> impl Future<Output = Result<Vec<pb::Member>, RequestError>> + Send;

    /// Returns the hash of the store at `revision`, where zero means the current revision. The
    /// caller ignores all fields of the response header except `revision`.
    fn hash_kv(
        &self,
        revision: Revision,
    ) -> impl Future<Output = Result<pb::HashKvResponse, RequestError>> + Send;

    /// Performs a linearizable read and returns whether a cluster downgrade is in progress.
    fn downgrade_enabled(&self) -> impl Future<Output = Result<bool, RequestError>> + Send;

    /// Handles the request of a peer that has no usable data. Returns `None` if this member cannot.
    fn rejoin(&self, _request: RejoinRequest) -> impl Future<Output = Option<PeerState>> + Send {
        std::future::ready(None)
    }

    /// Reads a value for a peer whose own copy is damaged.
    fn copy_value(&self, _id: ValueId) -> impl Future<Output = ValueCopy> + Send {
        std::future::ready(ValueCopy::Unavailable)
    }
}

/// The body of a peer response: either a complete buffer or a message stream.
pub type PeerBody = Either<Full<Bytes>, SendQueueBody>;

/// Serves the HTTP requests on the peer port.
#[derive(Debug)]
pub struct Service<N> {
    transport: Arc<Transport>,
    node: Arc<N>,
    connections_max: usize,
    token: Option<TokenDigest>,
}

impl<N: LocalNode> Service<N> {
    /// Creates a service that delivers Raft messages through `transport` and other requests to
    /// `node`.
    pub fn new(transport: Arc<Transport>, node: Arc<N>) -> Self {
        Self {
            transport,
            node,
            connections_max: CONNECTIONS_MAX,
            token: None,
        }
    }

    /// Limits the open connections of each listener. The default is [`CONNECTIONS_MAX`].
    #[must_use]
    pub fn with_connections_max(self, connections_max: usize) -> Self {
        Self {
            connections_max,
            ..self
        }
    }

    /// Reports this member's `--initial-cluster-token` along with the member list.
    #[must_use]
    pub fn with_token(self, token: TokenDigest) -> Self {
        let token = Some(token);
        Self { token, ..self }
    }

    /// Serves plaintext connections until `stop` completes, then closes them all.
    pub async fn serve(
        self: Arc<Self>,
        listener: impl Into<Listener>,
        stop: impl Future<Output = ()>,
    ) {
        self.accept_loop(listener.into(), None, stop).await;
    }

    /// Like [`Service::serve`], but with TLS.
    pub async fn serve_tls(
        self: Arc<Self>,
        listener: impl Into<Listener>,
        tls: PeerTls,
        stop: impl Future<Output = ()>,
    ) {
        self.accept_loop(listener.into(), Some(tls), stop).await;
    }

    async fn accept_loop(
        self: Arc<Self>,
        listener: Listener,
        tls: Option<PeerTls>,
        stop: impl Future<Output = ()>,
    ) {
        let acceptor = Acceptor {
            listener,
            tls,
            handshakes: self.transport.runtimes().connections.clone(),
            connections_max: self.connections_max,
            write_timeout: self.transport.config().write_timeout,
        };
        let serve = move |connection, accepted| {
            Arc::clone(&self).serve_accepted(connection, Some(accepted))
        };
        tokio::select! {
            () = stop => {}
            () = acceptor.run(serve) => {}
        }
    }

    /// Serves one connection until it closes.
    pub async fn serve_connection(self: Arc<Self>, connection: Connection) {
        self.serve_accepted(connection, None).await;
    }

    async fn serve_accepted(self: Arc<Self>, connection: Connection, accepted: Option<Accepted>) {
        let streams = self.transport.runtimes().streams.clone();
        // The connection may end on the streams' thread, which must not drop the local node.
        let service = Arc::downgrade(&self);
        let handle = move |request| {
            let service = service.upgrade();
            async move {
                match service {
                    Some(service) => service.handle(request).await,
                    None => error_response(StatusCode::SERVICE_UNAVAILABLE, "server stopped"),
                }
            }
        };
        serve_http(connection, accepted, streams, handle).await;
    }

    /// Routes one request to its handler and returns the response.
    pub async fn handle<B>(&self, request: Request<B>) -> Response<PeerBody>
    where
        B: Body<Data = Bytes> + Send + Unpin,
        B::Error: std::fmt::Display,
    {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path();
        match path {
            "/raft" => self.raft(&parts, body).await,
            "/raft/snapshot" => self.snapshot(&parts, body).await,
            probe::PATH => full_response(
                StatusCode::OK,
                "text/plain; charset=utf-8",
                probe::response_body(),
            ),
            "/members" => require_method(&Method::GET, &parts)
                .unwrap_or_else(|| self.with_cluster_id(self.members())),
            "/members/hashkv" => self.hash_kv(&parts, body).await,
            REJOIN_PATH => self.rejoin(&parts, body).await,
            VALUE_PATH => self.copy_value(&parts, body).await,
            "/version" => require_method(&Method::GET, &parts).unwrap_or_else(|| self.version()),
            "/downgrade/enabled" => self.downgrade_enabled(&parts).await,
            "/leases" | "/leases/internal" | BATCH_PATH => self.lease(&parts, body).await,
            _ if path.starts_with(PROMOTE_PATH) => self.promote(&parts).await,
            _ if path.starts_with("/raft/stream/") => self.stream(&parts),
            _ => error_response(StatusCode::NOT_FOUND, "404 page not found"),
        }
    }

    /// Returns an error response with the cluster ID header.
    fn error(&self, status: StatusCode, message: &str) -> Response<PeerBody> {
        self.with_cluster_id(error_response(status, message))
    }

    /// Adds the cluster ID header to `response`.
    fn with_cluster_id(&self, mut response: Response<PeerBody>) -> Response<PeerBody> {
        response
            .headers_mut()
            .insert(&X_CLUSTER_ID, self.transport.identity().cluster_header());
        response
    }
}
